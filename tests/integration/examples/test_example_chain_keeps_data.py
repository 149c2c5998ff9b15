"""A branch of `tiercast example chain` is renamed and rebuilt while visitors write to its Redis through the shop."""

import json
import re
import shutil
import threading

import pytest

from bench.demo import addresses, cleanup
from nodeagent.supervision import memory_directory
from tests.integration import command_lines
from tests.integration.examples import chain_branch
from tests.support import conditions, loaded_commands

pytestmark = [
    pytest.mark.root,
    pytest.mark.system,
    pytest.mark.skipif(
        not (shutil.which("redis-server") and shutil.which("/usr/sbin/nginx")), reason="needs Redis and nginx"
    ),
]
PLACES = {**chain_branch.PLACES, "b001-c": addresses.ServerAddress("b001-c", "b001", "127.0.63.13")}
SITE = """
sites:
  NAME:
    like: large-branch
    variables: {net: 127.0.63}
"""
MOVED = "    servers: {a: {roles: [web]}, c: {roles: [db1]}}\n"
ADDED = "    roles: {db3: {like: db}}\n    servers: {c: {roles: [db3]}}\n"
REMOVED = "    roles: {db2: null}\n    servers: {b: {roles: [backup]}}\n"


class Visitors(threading.Thread):
    """Each visit increments a counter, so a lost write shows as a number that is given out again."""

    def __init__(self):
        super().__init__(daemon=True)
        self.numbers, self.done = [], threading.Event()

    def run(self):
        while not self.done.wait(0.05):
            if visit := chain_branch.visit():
                self.numbers.append(visit[0])

    def check(self, step):
        count = len(self.numbers)
        conditions.until(lambda: len(self.numbers) > count + 3, f"the shop serves after: {step}")
        numbers = list(self.numbers)
        assert numbers == sorted(set(numbers)), f"acknowledged writes were lost in: {step}"


class Branch:
    def __init__(self, world):
        self.world, self.visitors = world, Visitors()
        self.run(f"server init --name c1 --address {PLACES['c1'].address} --dir {world.directory('c1')}")
        world.start("c1")
        printed = self.run("example chain")
        self.text = printed[: printed.index("\nsites:")].replace("[python3,", "[/usr/bin/python3,")
        conditions.until(lambda: world.run("status").code == 0, "the API responds")
        for name in list(PLACES)[1:]:
            self.run(f"server enroll {name} -o {name}.identity")
            world.start(name, world.root / f"{name}.identity")
        for line in re.findall(r"(?m)^#   tiercast (.*)", printed)[:-1]:
            self.run(line)

    def run(self, line):
        return command_lines.run(self.world, line)

    def apply(self, site, settings="", options=""):
        (self.world.root / "chain.yaml").write_text(self.text + SITE.replace("NAME", site) + settings)
        return self.run(f"apply chain.yaml --yes --now --wait all {options}")

    def undo(self, revision):
        self.run(f"rollback --to {revision} --yes --now --wait all")

    def status(self):
        return json.loads(self.world.run("status", "-o", "json").out)

    def settle(self, step, group, state="protected"):
        """Wait for the state of the group, check the writes, and return the group's active instance."""
        wanted = [(group, state)] if state else []
        conditions.until(
            lambda: [(one["group"], one["state"]) for one in self.status().get("groups") or ()] == wanted,
            step,
        )
        self.visitors.check(step)
        return next(((one["active"], one["active_server"]) for one in self.status().get("groups") or ()), None)

    @property
    def revision(self):
        return self.status()["version"][1]


@pytest.fixture
def branch():
    with loaded_commands.World(PLACES) as world:
        world.root.chmod(0o711)
        try:
            running = Branch(world)
            yield running
            running.visitors.done.set()
        finally:
            print(world.log_ends(10))
            cleanup.sweep(world.root)
            for name in PLACES:
                memory_directory.remove_all(world.directory(name))


@pytest.mark.timeout(900)
def test_no_acknowledged_write_is_lost_when_the_branch_is_renamed_and_its_database_is_rebuilt(branch):
    branch.apply("b001")
    branch.visitors.start()
    assert branch.settle("the first start", "b001-db") == ("b001-db1", "b001-a")
    branch.run("run backup")
    first, password = branch.revision, branch.run("secret get shop/db/b001")

    branch.apply("harbour")
    assert branch.settle("the rename", "harbour-db") == ("harbour-db1", "b001-a")
    assert branch.run("secret get shop/db/harbour") == password
    assert "succeeded" in branch.run("jobs harbour-backup --history")
    assert "b001-db1" not in branch.run(f"server clean --dir {branch.world.directory('b001-a')}")
    renamed = branch.revision
    branch.apply("harbour")
    assert branch.revision == renamed

    branch.apply("harbour", MOVED)
    assert branch.settle("the move", "harbour-db") == ("harbour-db1", "b001-c")
    branch.undo(renamed)
    assert branch.settle("the move back", "harbour-db") == ("harbour-db1", "b001-a")

    branch.apply("harbour", ADDED)
    branch.run("switchover harbour-db --to harbour-db3 --yes")
    assert branch.settle("the new standby", "harbour-db") == ("harbour-db3", "b001-c")
    branch.undo(renamed)
    assert branch.settle("the undoing of the new standby", "harbour-db") is not None

    if branch.settle("the wait for both standbys", "harbour-db")[0] != "harbour-db2":
        branch.run("switchover harbour-db --yes")
    branch.apply("harbour", REMOVED, "--allow-removals 1")
    branch.settle("the removal of the active instance", "harbour-db", state="")
    branch.undo(renamed)
    assert branch.settle("the undoing of the removal", "harbour-db") == ("harbour-db1", "b001-a")

    branch.undo(first)
    assert branch.settle("the undoing of the rename", "b001-db") == ("b001-db1", "b001-a")
