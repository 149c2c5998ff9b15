"""The guide to settings for branches, with one real branch, and then a recovery from a snapshot, on both stores."""

import contextlib
import json
import re
import shlex

import pytest

import tiercast
from bench.demo import addresses
from tests.support import both_stores, conditions, installation, loaded_commands, manual

pytestmark = [pytest.mark.integration, pytest.mark.system]
TILL = "import msgspec, tiercast; tiercast.Client().settings('till/', msgspec.defstruct('Till', [('tax', int, 0)]))"
PAGE = (manual.DOCS / "how-to" / "settings-for-branches.md").read_text(encoding="utf-8")
PAGE = PAGE.partition("## Try a change")[0]  # the rest needs running programs
BLOCKS = re.findall(r"(.*?)^```(\w+)\n(.*?)^```", PAGE.replace("10.1.", "127.66."), re.MULTILINE | re.DOTALL)
PLACES = {
    "c1": addresses.ServerAddress("c1", "central", "127.66.0.11"),
    "b004-a": addresses.ServerAddress("b004-a", "b004", "127.66.4.11"),
}


def follow(world, blocks):
    """Save each file and run each command, whose output must contain the lines that the page shows."""
    for text, kind, block in blocks:
        if kind in {"yaml", "json"}:
            if "Remove `tax`" in text:
                (world.root / "base.yaml").write_text((world.root / "base.yaml").read_text().replace("tax: 19\n", ""))
            with (world.root / re.findall(r"`([\w.]+\.(?:yaml|json))`", text)[-1]).open("a") as file:
                file.write(block)
            continue
        for command, shown in re.findall(r"^(?:\$ )?tiercast (.*)\n((?:(?!\$ |tiercast ).*\n)*)", block, re.MULTILINE):
            words = [str(world.root / one) if one.endswith((".yaml", ".json")) else one for one in shlex.split(command)]
            ran = run(world, *words)
            assert bool(ran.code) == shown.startswith("error"), ran
            assert set(shown.splitlines()) <= set((ran.out + ran.stderr).splitlines()), ran.out + ran.stderr


def run(world, *words):
    """Repeat a command while the coordinator is starting, or is computing the values of a new site."""

    def attempt():
        ran = world.run(*words)
        return None if "still being computed" in ran.stderr else [ran]

    return conditions.until(attempt, " ".join(words))[0]


def tax(world):
    with contextlib.suppress(tiercast.UnreachableError, tiercast.UsageError):
        return tiercast.Local(world.directory("b004-a")).get("till/tax").text
    return None


@pytest.mark.parametrize("store", ["raft", pytest.param("etcd", marks=[pytest.mark.etcd, pytest.mark.extended])])
def test_the_guide_leads_to_a_new_branch_whose_values_survive_a_recovery(store):
    with both_stores.init_options(store) as options, loaded_commands.World(PLACES) as world:
        head_office = ("--dir", str(world.directory("c1")))
        words = ("--name", "c1", "--address", PLACES["c1"].address, "--site", "central", "--master-domain", "acme")
        assert not world.run("server", "init", *words, *options, *head_office).code
        world.start("c1")
        conditions.until(lambda: not world.run("kv", "usage").code, "the coordinator starts")
        follow(world, BLOCKS[:-2])

        ran = world.run("kv", "exec", "till/", "--", "printenv", "TILL_TILLS")
        assert (ran.out, ran.stderr.count("note: this is the base")) == ("2\n", 1), ran
        at_branch = ("env", "TIERCAST_SITE=b001", installation.command(), "kv", "exec", "till/", "--", "true")
        ran = world.run("kv", "exec", "till/", "--", *map(str, at_branch))
        assert (ran.code, "--local" in ran.stderr, "--base" in ran.stderr) == (64, True, True), ran

        identity = world.root / "identity"
        assert not world.run("server", "enroll", "b004-a", "-o", str(identity)).code
        world.start("b004-a", identity)
        read = ("kv", "get", "till/tax", "--local", "--dir", str(world.directory("b004-a")))
        conditions.until(lambda: "no valid values for /kv/till/" in world.run(*read).stderr, "the read fails")

        def problems():
            return [
                one
                for one in json.loads(world.run("status", "-o", "json").out)["problems"]
                if one["kind"] == "settings"
            ]

        assert "b004" in conditions.until(problems, "a problem opens")[0]["cause"]
        follow(world, BLOCKS[-2:])
        conditions.until(lambda: tax(world) == "21" and not problems(), "the branch gets its values")

        on_server = ("env", f"TIERCAST_DIR={world.directory('b004-a')}", installation.command(), "python", "-c", TILL)
        ran = world.run("kv", "exec", "till/", "--", *map(str, on_server))
        assert (ran.code, "site b004 has its own value for till/tax" in ran.stderr) == (1, True), ran

        fixed = world.run("kv", "put", "till/tax", "4", "--site", "b004", "--wait", "-o", "json")
        assert (fixed.code, json.loads(fixed.out)["readers"]["servers"], tax(world)) == (0, 1, "4"), fixed
        assert (world.run("kv", "del", "till/tax", "--site", "b004", "--wait").code, tax(world)) == (0, "21")

        snapshot = str(world.root / "snapshot")
        assert not world.run("store", "snapshot", "-o", snapshot, *head_office).code
        (world.root / "sites.yaml").write_text((world.root / "sites.yaml").read_text().replace("21", "22"))
        follow(world, [("", "sh", "tiercast kv apply base.yaml till/ --sites sites.yaml --yes --wait\n")])
        assert tax(world) == "22"
        world.cut_power(["c1"])
        recovered = world.run("store", "recover", "--snapshot", snapshot, "--yes", *head_office)
        assert not recovered.code, recovered
        world.start("c1")
        conditions.until(lambda: tax(world) == "21", "the branch gets the values of the snapshot")
