"""The user of programs on a server whose agent runs as root."""

import json
import pathlib
import re

import pytest

from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.integration.command_lines import run

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.system]
ADDRESS = "127.0.157.1"


def restart_agent(world, *words):
    """Start the agent with `env` and these words before its command. Its programs keep running."""
    if agent := world.shells.pop("c1", None):
        agent.terminate()
        agent.wait()
    world.inside["c1"] = ("env", *words)
    world.start("c1")
    two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")


def apply(world, *options, **programs):
    command = ["sh", "-c", "echo started $$ as $(id -un); exec sleep 1000"]
    roles = {
        name: {"type": "process", "params": {"command": command, "ready": {"after": "100ms"}, **params}}
        for name, params in programs.items()
    }
    site = {"type": "master", "servers": {"c1": {"address": ADDRESS, "roles": list(roles)}}}
    path = pathlib.Path(world.root, "system.json")
    path.write_text(json.dumps({"schema": "tiercast/2", "sites": {"central": site}, "roles": roles}))
    return world.run("apply", str(path), "--yes", *options)


def await_starts(world, **users):
    """A program counts as ready after a fixed time, by which it may not have written its line."""

    def read():
        logs = {role: (world.directory("c1") / "logs" / f"{role}.log").read_text() for role in users}
        return {role: re.findall(r"started \d+ as (\w+)", text) for role, text in logs.items()}

    two_site_cluster.until(lambda: read() == users, read)


def test_a_program_runs_as_root_only_if_the_document_or_the_server_says_so():
    with cluster.World({"c1": addresses.ServerAddress("c1", "central", ADDRESS)}) as world:
        world.root.chmod(0o711)
        run(world, f"server init --name c1 --address {ADDRESS} --dir {world.directory('c1')}")
        restart_agent(world, "TIERCAST_DEFAULT_USER=root")
        assert apply(world, old={}).code == 0

        restart_agent(world, "-u", "TIERCAST_DEFAULT_USER")
        two_site_cluster.until(lambda: apply(world, "--dry-run", old={}, new={}).code == 3, "`user` is required")
        assert apply(world, old={}, new={"user": "nobody"}).code == 0
        assert apply(world, old={"user": "root"}, new={"user": "nobody"}).code == 0
        await_starts(world, old=["root"], new=["nobody"])

        restart_agent(world, "TIERCAST_DEFAULT_USER=daemon")
        programs = {"old": {}, "new": {"user": "nobody"}, "third": {}}
        two_site_cluster.until(lambda: apply(world, **programs).code == 0, "`user` is not required")
        await_starts(world, old=["root", "daemon"], third=["daemon"])
