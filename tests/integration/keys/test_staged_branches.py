"""Staged changes with real branches: no wrong value passes its first stage, and no good change goes back."""

import json
import re
import sys

import pytest

from bench.demo import addresses
from tests.support import both_stores, conditions, loaded_commands

pytestmark = [pytest.mark.integration, pytest.mark.system]
PROGRAM = """
import dataclasses, signal, sys, tiercast

@dataclasses.dataclass
class Till:
    printer: str

    def __post_init__(self):
        print("read", self.printer, flush=True)
        if self.printer == "usb9":
            raise ValueError("the printer does not exist")

settings = (tiercast.Local(sys.argv[1]) if sys.argv[1:] else tiercast.Client()).settings("till/", Till)
signal.pause()
"""
KIOSK = 'echo "read $TILL_PRINTER" >> "$0"; [ "$TILL_PRINTER" != lpt9 ] && exec sleep infinity'
STAGES = ("--stages", "label:ring=pilot,30%,rest", "--stage-time", "1s")


def document(world, places, *, has_roles):
    command = ["sh", "-c", KIOSK, str(world.log("kiosk-{server}"))]
    kiosk = {"type": "process", "run_on": "all", "params": {"command": command, "settings": "till/"}}
    branch = {"servers": {"a": {"address": "{var:ip}"}}, **({"roles": {"kiosk": kiosk}} if has_roles else {})}
    sites = {
        one.site: {
            "like": "branch",
            "labels": {"ring": "pilot" if one.site == "b01" else "other"},
            "variables": {"ip": one.address},
        }
        for one in places.values()
    }
    templates = {"branch": branch}
    return {"schema": "tiercast/2", "keys": {"publish": ["till/"]}, "site_templates": templates, "sites": sites}


def apply(world, printer, *options):
    (world.root / "base.yaml").write_text(f"printer: {printer}\n")
    return world.run("kv", "apply", "base.yaml", "till/", "--schema", "till.json", "--yes", *options)


def readers_of(world, printer):
    logs = [file for file in world.log("c1").parent.glob("*.log") if file.name.startswith(("till-", "kiosk-"))]
    return {file.stem.partition("-")[2] for file in logs if f"read {printer}\n" in file.read_text()}


def await_programs(world, count):
    def have_confirmed():
        found = json.loads(world.run("kv", "readers", "till/", "-o", "json").out)
        return found["current"] == count and not found["collecting_s"]

    conditions.until(have_confirmed, f"{count} programs confirm")


def open_chain(world, options, branches, *, has_roles):
    words = ("--name", "c1", "--address", "127.67.0.11", "--site", "central", "--master-domain", "acme")
    assert not world.run("server", "init", *words, *options, "--dir", str(world.directory("c1"))).code
    world.start("c1")
    conditions.until(lambda: not world.run("kv", "usage").code, "the coordinator starts")
    (world.root / "chain.json").write_text(json.dumps(document(world, branches, has_roles=has_roles)))
    (world.root / "till.json").write_text('{"properties": {"printer": {"type": "string"}}}')
    assert not apply(world, "usb1").code
    assert not (ran := world.run("apply", "chain.json", "--yes")).code, ran
    for name in branches:
        assert not world.run("server", "enroll", name, "-o", str(world.root / f"{name}.identity")).code
        world.start(name, world.root / f"{name}.identity")
    for name in branches:
        read = ("kv", "get", "till/printer", "--local", "--dir", str(world.directory(name)))
        conditions.until(lambda read=read: not world.run(*read).code, f"{name} has the folder")
        world.launch(f"till-{name}", [sys.executable, "-c", PROGRAM, str(world.directory(name))])
    world.launch("till-client", [sys.executable, "-c", PROGRAM])


@pytest.mark.parametrize(
    ("store", "count", "has_roles"),
    [
        pytest.param("etcd", 2, False, marks=pytest.mark.etcd),
        pytest.param("raft", 10, True, marks=pytest.mark.soak),
        pytest.param("etcd", 10, True, marks=[pytest.mark.etcd, pytest.mark.soak]),
    ],
)
def test_a_wrong_value_stops_at_the_pilot_and_a_good_one_reaches_everybody(store, count, has_roles):
    branches = {
        f"b{number:02}-a": addresses.ServerAddress(f"b{number:02}-a", f"b{number:02}", f"127.67.{number}.11")
        for number in range(1, count + 1)
    }
    places = {"c1": addresses.ServerAddress("c1", "central", "127.67.0.11"), **branches}
    programs = 1 + count * (1 + has_roles)
    with both_stores.init_options(store) as options, loaded_commands.World(places, command_s=600.0) as world:
        open_chain(world, options, branches, has_roles=has_roles)
        for wrong, program in (("usb9", "by .* on b01-a"), ("lpt9", "by b01-a-kiosk"))[: 1 + has_roles]:
            await_programs(world, programs)
            ran = apply(world, wrong, *STAGES)
            assert (ran.code, readers_of(world, wrong)) == (5, {"b01-a"}), ran
            assert re.search(f"^stage 1 of .: rejected {program}", ran.out, re.MULTILINE), ran

        await_programs(world, programs)
        ran = apply(world, "usb2", *STAGES)
        assert (ran.code, readers_of(world, "usb2")) == (0, {"client", *branches}), ran

        world.cut_power(list(branches))
        ran = apply(world, "usb9")
        assert (ran.code, "(account admin): the printer does not exist" in ran.out) == (5, True), ran
        assert world.run("kv", "get", "till/printer").out == "usb2\n"
