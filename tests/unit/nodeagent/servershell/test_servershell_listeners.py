"""Where a ServerShell listens: at once where the document says, and again where that was not possible."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
import pytest

from nodeagent.servershell import events as shell_events
from nodeagent.servershell import listeners
from tests.security import cluster
from tests.support import builders, conditions
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation.protocol import events

pytestmark = pytest.mark.anyio
PATIENCE_S = 20.0
OLD, NEW = "10.0.0.1", "10.0.0.2"


class Listener:
    def __init__(self, world: World, address: str) -> None:
        self._world, self._address = world, address

    async def close(self, reason: str) -> None:
        assert reason
        self._world.happened.append(f"-{self._address}")


class World:
    """Addresses where a test says which are wanted and which are taken."""

    def __init__(self) -> None:
        self.wanted: tuple[str, ...] = ()
        self.taken: set[str] = set()
        self.happened: list[str] = []
        self.problems: list[str] = []
        self.listeners = listeners.Listeners(self.listen, lambda: self.wanted, self.problems.append)

    async def listen(self, address: str) -> Listener:
        if address in self.taken:
            self.happened.append(f"?{address}")
            raise errors.InUseError(f"{address} is taken")
        self.happened.append(f"+{address}")
        return Listener(self, address)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with anyio.create_task_group() as tasks:
            await tasks.start(self.listeners.run)
            yield
            tasks.cancel_scope.cancel()

    async def change(self, *wanted: str) -> list[str]:
        """What follows from other addresses, without any time that passes."""
        self.happened.clear()
        self.wanted = wanted
        self.listeners.notify()
        with anyio.fail_after(PATIENCE_S):
            await anyio.wait_all_tasks_blocked()
        return list(self.happened)

    async def until(self, *last: str) -> None:
        await conditions.eventually(lambda: self.happened[-len(last) :] == list(last))


async def test_a_change_of_the_document_takes_effect_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listeners, "RETRY_S", math.inf)
    world = World()
    async with world.running():
        assert world.happened == []
        assert await world.change(OLD) == [f"+{OLD}"]
        assert await world.change(OLD) == []
        assert await world.change(NEW, OLD) == [f"+{NEW}"], "links to the former address go on"
        assert await world.change(OLD) == [f"-{NEW}"]
        assert await world.change() == [f"-{OLD}"]


async def test_only_the_current_address_is_a_problem_and_only_while_it_is_taken() -> None:
    world = World()
    world.taken = {OLD, NEW}
    async with world.running():
        await world.change(NEW, OLD)
        assert NEW in world.problems[-1]
        world.taken = {OLD}
        await world.change(NEW, OLD)
        assert not world.problems[-1]


async def test_the_present_address_is_tried_again_and_a_former_one_with_the_next_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listeners, "RETRY_S", 0.001)
    world = World()
    world.taken = {OLD, NEW}
    world.wanted = (NEW, OLD)
    async with world.running():
        await world.until(*[f"?{NEW}"] * 3)
        world.taken.clear()
        await world.until(f"+{NEW}")
        assert world.happened.count(f"?{OLD}") == 1
        assert await world.change(NEW) == []
        assert await world.change(NEW, OLD) == [f"+{OLD}"]


def test_the_addresses_are_those_of_the_control_interface() -> None:
    plain = builders.written(builders.document())
    plain["servers"]["n1"] = {
        "interfaces": {"lan": NEW, "wan": "10.9.0.1"},
        "control": "lan",
        "former": {"lan": [OLD]},
    }
    expanded = expansion.expand(builders.document(**plain))
    assert listeners.addresses(expanded, names.ServerName("n1")) == (NEW, OLD)
    assert listeners.addresses(expanded, names.ServerName("n9")) == ()
    assert listeners.addresses(None, names.ServerName("n1")) == ()


def test_the_machine_says_when_its_addresses_may_have_changed() -> None:
    made = cluster.Cluster()
    shell = made.shell()
    other = made.admission("n1", 99, cluster.STATE.PARKED, "")
    (store,) = shell.accept_objects((other.raw,), 2.0)
    assert isinstance(store, events.Store)
    assert shell_events.ContentChanged() in shell.handle(events.StoreResult(store.ticket), 2.0)
    assert shell_events.ContentChanged() not in shell.handle(events.Tick(), 3.0)
