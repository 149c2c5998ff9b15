"""Runs the first commands of docs/how-to/high-availability.md on three machines, and switches off each one in turn."""

import json
import pathlib
import re
import shlex
import subprocess

import pytest

from bench.demo import addresses, cluster
from tests.support import conditions, installation, store_network
from tiercast.connection import contexts

pytestmark = [pytest.mark.story, pytest.mark.integration, pytest.mark.root, pytest.mark.timeout(480)]

GUIDE = pathlib.Path(__file__).parents[3] / "docs/how-to/high-availability.md"
MACHINES, LAPTOP = ("c1", "c2", "c3"), "w1"
WITHIN_S = 120.0
COUNT = """
import asyncio, tiercast, tiercast.aio
client = tiercast.Client(retry=120)
client.put("count", str(int(client.get("count").text) + 1))
print(asyncio.run(tiercast.aio.Client(tiercast.Client(retry=120)).get("count")).text, client.get("count").version)
"""


class Machines:
    def __init__(self, network, world):
        self.network, self.world = network, world
        world.inside = dict(network.inside())

    def run(self, machine, *words):
        self.world.inside[""] = self.world.inside[machine]
        return self.world.run(*words)

    def must(self, machine, *words):
        ran = self.run(machine, *words)
        assert ran.code == 0, ran
        return ran

    def status(self):
        ran = self.run(LAPTOP, "status", "-o", "json")
        return json.loads(ran.out) if ran.code == 0 else None

    def wait_until_whole(self):
        conditions.until(lambda: "converged: 3/3" in self.run(LAPTOP, "status").out, "all servers run", WITHIN_S)


@pytest.fixture(scope="module")
def machines():
    with store_network.Network([*MACHINES, LAPTOP]) as network:
        places = {name: addresses.ServerAddress(name, "central", network.hosts[name]) for name in MACHINES}
        with cluster.World(places, WITHIN_S) as world:
            try:
                yield Machines(network, world)
            finally:
                world.cut_power(list(world.shells))


def test_the_commands_of_the_guide_form_a_cluster(machines):
    """The machines have no systemd, so `server run` replaces `--now`, as the guide says."""
    block = GUIDE.read_text().split("```")[1]
    block = re.sub(r"10\.1\.0\.1(\d)", lambda match: machines.network.hosts[f"c{match[1]}"], block)
    commands = re.findall(r"^(c\d)\$ tiercast (.*)$", block, re.MULTILINE)
    assert [machine for machine, _ in commands] == ["c1", "c1", "c2", "c3", "c1"]
    printed = []
    for machine, line in commands:
        words = shlex.split(line)
        if "TOKEN" in words:
            join = shlex.split(printed.pop(0))
            words[words.index("TOKEN")] = join[3]
            assert ["tiercast", *words] == [*join, "--now"]
        if words[-1] != "--now":
            printed = machines.must(machine, *words).out.splitlines()
            continue
        machines.must(machine, *words[:-1], "--dir", str(machines.world.directory(machine)))
        machines.world.start(machine)
        conditions.until(machines.status, "the API responds", WITHIN_S)

    known = contexts.read(machines.world.context_file).contexts["c1"]
    assert known.servers == tuple(f"https://{machines.network.hosts[name]}:8443" for name in MACHINES)
    assert known.own_servers == known.servers[:1]
    assert "redundancy" not in {problem["kind"] for problem in machines.status()["problems"]}


def test_a_repeated_command_changes_nothing(machines):
    ran = machines.must("c1", "apply", "--add-coordinators", "c2,c3", "--yes")
    assert "unchanged" in ran.out
    machines.must(LAPTOP, "kv", "put", "count", "0")


@pytest.mark.parametrize("lost", MACHINES)
def test_new_clients_read_and_write_without_one_machine(machines, lost):
    machines.wait_until_whole()
    machines.network.unplug(lost)
    machines.world.cut_power([lost])

    count = MACHINES.index(lost) + 1
    python = [*machines.world.inside[LAPTOP], installation.python(), "-c", COUNT]
    environment = {contexts.VARIABLE: str(machines.world.context_file), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    ran = subprocess.run(python, env=environment, capture_output=True, text=True, timeout=2 * WITHIN_S, check=False)
    assert ran.stdout.split() == [str(count), str(count + 1)], ran.stderr
    conditions.until(
        lambda: machines.run(LAPTOP, "kv", "get", "count").out.strip() == str(count), "the CLI reads the key", WITHIN_S
    )

    machines.network.plug(lost)
    machines.world.start(lost)


def test_a_document_without_core_roles_keeps_the_cluster(machines):
    machines.wait_until_whole()
    file = machines.world.root / "short.yaml"
    file.write_text("schema: tiercast/2\n")
    assert json.loads(machines.must(LAPTOP, "plan", str(file), "-o", "json").out)["verdict"] == "unchanged"
