"""What ServerShell does with a node's directory and processes: in order for one node, and never in the way of links."""

import pathlib
import threading
from collections.abc import Sequence

import anyio
import pytest

from nodeagent.main import run_server
from nodeagent.servershell import events, shell
from nodeagent.supervision import orphans
from tests.integration.servers import lone_agent
from tests.support import conditions
from tiercast.common import clock, settings
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core import effects, names

pytestmark = pytest.mark.integration
NODE = names.NodeName("hello1")
PATIENCE_S = 20.0


class Launcher:
    """Starts nothing, and nothing of it ends."""

    def __init__(self) -> None:
        self.started: list[effects.Command] = []

    def spawn(self, command: effects.Command) -> effects.ProcessId:
        self.started.append(command)
        return effects.ProcessId(len(self.started), 1, "boot")

    def alive(self, process: effects.ProcessId) -> bool:
        return True

    def kill(self, process: effects.ProcessId, signal: int, *, group: bool) -> None:
        raise AssertionError("nobody is to be killed")

    async def wait(self, process: effects.ProcessId) -> effects.Exit:
        await anyio.sleep_forever()
        raise AssertionError


def act(root: pathlib.Path, outputs: Sequence[object], released: threading.Event) -> tuple[Launcher, float]:
    """Let a ServerShell perform these; returns how long its event loop was held up at most."""
    layout = settings.ServerDirectoryLayout(root)
    first = bootstrap.FirstServerOptions(
        name="c1",
        address=lone_agent.ADDRESS,
        site="central",
        master_domain="acme",
        fqdn="acme.example",
    )
    system = clock.SystemClock()
    bootstrap.initialise(layout, first, lone_agent.document(), system, clock.SystemRandom())
    for folder in (layout.run, layout.logs, layout.nodes):
        folder.mkdir(exist_ok=True)
    (layout.nodes / NODE / "last-good").mkdir(parents=True)
    for name in ("last-good/old", "data"):
        (layout.nodes / NODE / name).touch()
    launcher = Launcher()
    gaps: list[float] = []

    async def perform() -> None:
        place = run_server.load_agent_env(layout, None)
        at = shell.AgentEnv(layout, place.identity, place.trust, place.joined, place.ground, launcher)
        one = shell.ServerShell(at, shell.open_cache(layout))
        async with anyio.create_task_group() as one._tasks:
            for output in outputs:
                one._perform(output)
            for _ in range(10):
                before = system.monotonic()
                await anyio.sleep(0.01)
                gaps.append(system.monotonic() - before)
            released.set()
            await conditions.eventually((layout.nodes / NODE / shell.PROCESS_FILE).exists)
            one._tasks.cancel_scope.cancel()
        await one.driver.close("the test ends")

    anyio.run(perform)
    return launcher, max(gaps)


def test_the_search_for_leftover_processes_blocks_nothing(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()

    def slow(_directory: pathlib.Path) -> tuple[effects.ProcessId, ...]:
        assert released.wait(PATIENCE_S)
        return ()

    monkeypatch.setattr(orphans, "kill_all", slow)
    launcher, gap = act(tmp_path / "c1", [events.SpawnNode(NODE, "", b"")], released)
    assert len(launcher.started) == 1
    assert gap < PATIENCE_S / 2


def test_a_node_that_goes_and_comes_back_finds_nothing_of_ours_and_all_that_is_not(
    tmp_path: pathlib.Path,
) -> None:
    outputs = [events.NodeGone(NODE), events.SpawnNode(NODE, "", b"")]
    launcher, _gap = act(tmp_path / "c1", outputs, threading.Event())
    assert len(launcher.started) == 1
    assert not (tmp_path / "c1" / "nodes" / NODE / "last-good").exists()
    assert (tmp_path / "c1" / "nodes" / NODE / "data").exists()
    assert (tmp_path / "c1" / "nodes" / NODE / shell.PROCESS_FILE).exists()
