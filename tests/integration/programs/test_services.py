"""The list of services and the manual's election on real processes, at a branch whose head office is switched off."""

import asyncio
import contextlib
import json
import re
import shlex
import sys

import pytest
import yaml

import tiercast
from bench.demo import addresses
from tests.integration import two_site_cluster
from tests.support import conditions, loaded_commands, manual
from tiercast import aio
from tiercast.connection import portable
from tiercast_cli.console import exits

pytestmark = [pytest.mark.integration, pytest.mark.story, pytest.mark.system]

PAGE = (manual.DOCS / "how-to/service-discovery.md").read_text(encoding="utf-8")
HEAD_OFFICE = "127.0.91.11"
BRANCH = {name: f"127.0.92.{number}" for number, name in enumerate("abc", 11)}
PLACES = {
    "c1": addresses.ServerAddress("c1", "central", HEAD_OFFICE),
    **{f"b001-{name}": addresses.ServerAddress(f"b001-{name}", "b001", BRANCH[name]) for name in BRANCH},
}
SHOP = (
    "import socket, sys\nlistener = socket.create_server((sys.argv[1], int(sys.argv[2])))\nwhile True: "
    "listener.accept()"
)


def document():
    result = yaml.safe_load(re.search(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[1])
    del result["templates"]["scheduler"]["params"]["user"]  # the test need not run as root
    shop = {
        "command": [sys.executable, "-c", SHOP, "{address}", "800{index}"],
        "ready": {"tcp": "800{index}"},
    }
    result["templates"]["shop"] = {"type": "process", "params": shop}
    branch = result["site_templates"]["branch"]
    branch["roles"] |= {
        "shop": {"like": "shop", "count": 2},
        "setup": {"type": "process", "params": {"command": ["true"], "ready": {"done": True}}},
        "spare": {"type": "process", "enabled": False, "params": {"command": ["true"]}},
    }
    branch["structure"]["a"] += ["shop", "setup"]
    branch["structure"]["b"] += ["spare"]
    return result | {"schema": "tiercast/2", "sites": {"b001": {"like": "branch", "servers": BRANCH}}}


def run(world, *words, code=0):
    ran = world.run(*map(str, words))
    assert ran.code == code, (ran, world.log_ends(10))
    return ran.out


def states(services):
    return {service.role.removeprefix("b001-"): service.state for service in services.services}


def is_complete(services):
    return "unknown" not in states(services).values()


def read_complete(read):
    """Return a list for which every server has responded."""
    return conditions.until(lambda: is_complete(listed := read()) and [listed], "every server responds")[0]


@pytest.fixture(scope="module")
def world():
    with loaded_commands.World(PLACES) as world, pytest.MonkeyPatch.context() as patch:
        patch.setenv("TIERCAST_CONTEXT_FILE", str(world.context_file))
        patch.setenv("TIERCAST_DIR", str(world.directory("b001-c")))
        run(world, "server", "init", "--name", "c1", "--address", HEAD_OFFICE, "--dir", world.directory("c1"))
        world.start("c1")
        two_site_cluster.until(lambda: two_site_cluster.mic_answers(world), "the API responds")
        for name in PLACES.keys() - {"c1"}:
            run(world, "server", "enroll", name, "-o", world.root / f"{name}.identity")
            world.start(name, world.root / f"{name}.identity")
        (world.root / "branch.json").write_text(json.dumps(document()))
        run(world, "apply", world.root / "branch.json", "--yes", "--wait", "all")
        two_site_cluster.until(
            lambda: "protected" in (text := world.run("status").out) and "unprotected" not in text,
            lambda: world.run("status"),
        )
        yield world


def test_every_client_and_the_coordinator_list_the_same_services(world):
    listed = read_complete(tiercast.Local().services)
    assert states(listed) == {
        "scheduler-a": "ready", "scheduler-b": "standby", "shop-1": "ready", "shop-2": "ready", "setup": "down",
        "spare": "down",
    }  # fmt: skip
    assert listed.like("shop").ready == tuple(
        tiercast.Service(f"b001-shop-{index}", "shop", "b001-a", BRANCH["a"], 8000 + index, "ready", "b001")
        for index in (1, 2)
    )
    assert read_complete(lambda: asyncio.run(aio.Local().services())) == listed
    assert read_complete(lambda: tiercast.Client().services(site="b001")) == listed
    assert read_complete(lambda: asyncio.run(aio.Client().services("shop"))) == listed.like("shop")
    shops = next(filter(is_complete, portable.Local().watch_services("shop"))).ready
    printed = conditions.until(
        lambda: '"unknown"' not in (text := run(world, "services", "shop", "-o", "json")) and text,
        "every server responds",
    )
    assert [one._asdict() for one in shops] == json.loads(printed)["services"]
    assert tiercast.Local().services("shoop").services == portable.Local().services("shoop").services == ()


def test_the_commands_and_the_python_example_of_the_manual_run(world):
    for line in re.findall(r"(?m)^tiercast (.*)", PAGE):
        local = ("--dir", str(world.directory("b001-c"))) if "--local" in line else ()
        if "--watch" in line:
            watcher = world.begin(*shlex.split(line), *local)
            assert len(json.loads(watcher.stdout.readline())["services"]) == 2
            watcher.terminate()
            watcher.communicate()
        else:
            assert "b001-shop-2" in run(world, *shlex.split(line), *local)
    run(world, "services", "--site", "b001", "--dir", world.directory("b001-c"), code=exits.Exit.USAGE)

    def stop(upstreams):
        if upstreams:  # the first list is empty if the shops' server is slow to respond
            raise InterruptedError(*upstreams)

    with pytest.raises(InterruptedError) as stopped:
        exec(manual.python_examples("how-to/service-discovery.md")[0], {"print": stop})
    assert stopped.value.args == (f"{BRANCH['a']}:8001", f"{BRANCH['a']}:8002")


@pytest.mark.anyio
async def test_an_offline_branch_notices_a_dead_server_and_elects_another_leader(world):
    world.cut_power(["c1"])
    async with asyncio.timeout(120), contextlib.aclosing(aio.Local().watch_services("scheduler")) as lists:
        while not is_complete(listed := await anext(lists)):
            pass
        assert states(listed) == {"scheduler-a": "ready", "scheduler-b": "standby"}
        world.cut_power(["b001-a"])
        # On loopback, a dead server refuses connections like a restarting agent, so its last state is kept for a time.
        while states(listed := await anext(lists))["scheduler-b"] != "ready":
            pass
    assert states(listed) == {"scheduler-a": "unknown", "scheduler-b": "ready"}
    conditions.until(lambda: set(states(tiercast.Local().services("shop")).values()) == {"unknown"}, "no shop is ready")
    log = world.directory("b001-b") / "logs" / "b001-scheduler-b.log"
    two_site_cluster.until(lambda: "leader with fencing number 2" in log.read_text(), log.read_text)
