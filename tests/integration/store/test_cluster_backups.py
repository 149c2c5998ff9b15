"""Runs "Test a backup" and "Recover from the loss of a majority" of docs/how-to/run-a-cluster.md on three machines
that were set up without a document.
"""

import json
import re
import shlex
import shutil

import pytest
import yaml

from bench.demo import addresses, cluster
from tests.support import conditions, store_network, store_page

pytestmark = [
    pytest.mark.story,
    pytest.mark.integration,
    pytest.mark.root,
    pytest.mark.extended,
    pytest.mark.timeout(900),
]

MEMBERS, SPARE = ("c1", "c2", "c3"), "spare"
WITHIN_S = 240.0
REFUSED = 4
ARCHIVE = ("hq.tcb", "--passphrase-file", "passphrase.txt")


class Machines:
    def __init__(self, network, world):
        self.network, self.world = network, world
        world.inside = dict(network.inside())
        self._tokens = []

    def run(self, machine, *words, variables=()):
        self.world.inside[""] = (*self.world.inside[machine], "env", *variables)
        return self.world.run(*words)

    def must(self, machine, *words, variables=()):
        ran = self.run(machine, *words, variables=variables)
        assert ran.code == 0, ran
        return ran

    def wait_for(self, text, *words):
        conditions.until(lambda: text in self.run(SPARE, *words).out, lambda: str(self.run(SPARE, *words)), WITHIN_S)

    def type(self, line):
        """Run a line of the page. The machines have no systemd, no terminal and no default directory."""
        line = re.sub(r"10\.1\.0\.1(\d)", lambda match: self.network.hosts[f"c{match[1]}"], line)
        machine, variables, command, file = re.fullmatch(
            r"(?:(\w+)\$)? *(\w+=\S+)? *tiercast (.*?)(?: > (\S+))? *(?:#.*)?", line
        ).groups("")
        words = [self._tokens.pop(0) if word == "TOKEN" else word for word in shlex.split(command) if word != "--now"]
        if words[:2] == ["server", "run"]:
            self.world.start(machine if machine in MEMBERS else "copy")
            return None
        words += ["--dir", str(self.world.directory(machine))] if machine in MEMBERS else []
        words += ["--yes"] if words[0] == "apply" or words[1:2] in (["recover"], ["expel"]) else []
        if variables:  # the copy has just been started
            conditions.until(lambda: not self.run(SPARE, *words, variables=[variables]).code, line, WITHIN_S)
        ran = self.must(machine or SPARE, *words, variables=variables.split())
        self._tokens += re.findall(r"tc1\.\S+", ran.out)
        if file:
            (self.world.root / file).write_text(ran.out)
        if words[:2] == ["server", "stop"]:
            assert self.world.shells.pop(machine if machine in MEMBERS else "copy").wait(WITHIN_S) == 0
        if "--now" in command:
            self.world.start(machine)
            conditions.until(lambda: self._is_connected(machine), f"{machine} connects", WITHIN_S)
        return ran

    def _is_connected(self, server):
        ran = self.run(SPARE, "servers", "-o", "json")
        return ran.code == 0 and any(row["server"] == server and row["linked"] for row in json.loads(ran.out))

    def type_block(self, holding):
        blocks = (store_page.PAGES / "run-a-cluster.md").read_text().split("```")[1::2]
        (block,) = [one for one in blocks if holding in one]
        return [self.type(line) for line in block.strip("\n").splitlines()]


@pytest.fixture(scope="module")
def machines():
    with store_network.Network([*MEMBERS, SPARE]) as network:
        places = {name: addresses.ServerAddress(name, "central", network.hosts[name]) for name in MEMBERS}
        places["copy"] = addresses.ServerAddress("copy", "central", network.hosts[SPARE])
        with cluster.World(places, WITHIN_S) as world:
            machines = Machines(network, world)
            world.inside["copy"] = world.inside[SPARE]
            try:
                machines.type("c1$ tiercast server init --name c1 --address 10.1.0.11 --now")
                machines.type("tiercast token create --server c2,c3")
                for name in MEMBERS[1:]:
                    machines.type(f"{name}$ tiercast server join TOKEN --at 10.1.0.11:7401 --now")
                machines.type("tiercast apply --add-coordinators c2=10.1.0.12,c3=10.1.0.13")
                machines.wait_for("converged: 3/3", "status")
                yield machines
            finally:
                world.cut_power(list(world.shells))


def test_the_export_of_a_backup_equals_the_export_of_the_keys(machines):
    (machines.world.root / "passphrase.txt").write_text("a few words for the archive\n")
    for words in (("app/colour", "yesterday"), ("app/empty", ""), ("app/lock", "x", "--ttl", "1h"), ("apple", "1")):
        machines.must(SPARE, "kv", "put", *words)
    _created, exported = machines.type_block("backup export")
    assert exported.out == machines.must(SPARE, "kv", "export", "app/").out
    assert len(exported.out.splitlines()) == 2
    machines.must(SPARE, "kv", "put", "app/colour", "today")


def test_a_restore_is_refused_while_the_cluster_works(machines):
    ran = machines.run(
        SPARE, "server", "restore", *ARCHIVE, "--yes", "--address", machines.network.hosts[SPARE], "--dir", "restored"
    )
    assert ran.code == REFUSED, ran
    assert not (machines.world.root / "restored").exists()


def test_an_isolated_copy_has_the_old_keys_and_leaves_the_cluster_alone(machines):
    _restored, _started, status, keys, _stopped = machines.type_block("--isolated")
    assert "isolated copy" in status.out
    assert "yesterday" in keys.out
    assert machines.must(SPARE, "kv", "get", "app/colour").out.strip() == "today"
    assert machines.network.hosts[SPARE] not in machines.world.context_file.read_text()


def test_the_cluster_returns_to_three_members_after_the_loss_of_two(machines):
    world = machines.world
    world.cut_power(["c2", "c3"])
    for name in MEMBERS[1:]:
        shutil.rmtree(world.directory(name))
    machines.type_block("store recover")
    machines.wait_for("today", "kv", "get", "app/colour")

    machines.type_block("> three-mics.yaml")
    document = yaml.safe_load((world.root / "three-mics.yaml").read_text())
    for name in MEMBERS[1:]:
        del document["servers"][name]
        for role in document["structure"]["central"].pop(name):
            del document["roles"][role]
    (world.root / "one-mic.yaml").write_text(yaml.safe_dump(document))
    machines.type_block("one-mic.yaml")
    machines.type_block("apply three-mics.yaml")

    machines.wait_for("converged: 3/3", "status")
    world.cut_power(["c1"])
    machines.wait_for("today", "kv", "get", "app/colour")
