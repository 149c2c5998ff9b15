"""A migration ends with as many steps as its plan had, whatever interrupts the copy of the store."""

from typing import Any

import msgspec
import pytest

from coordinator.mic import service
from coordinator.servers.members import prepare
from tests.support import builders, mic_world
from tiercast.api import base, migration
from tiercast_core.document import model
from tiercast_core.propagation import operations

pytestmark = pytest.mark.anyio


def system(coordinators: int) -> model.Document:
    def change(plain: Any) -> None:
        for order in (2, 3):
            plain["servers"][f"c{order}"] = {"interfaces": {"lan": f"10.1.0.1{order}"}}
            plain["structure"]["central"][f"c{order}"] = [f"mic{order}"] if order <= coordinators else []
            if order <= coordinators:
                plain["roles"][f"mic{order}"] = {"type": "mic", "order": order}

    return builders.modify(change)


class Growth:
    """A migration from one coordinator to three, whose first step copies the store."""

    def __init__(self) -> None:
        self.world, self.servers = mic_world.World(), {"c1": mic_world.FIRST}
        self.served: service.Mic
        self.tree: mic_world.Tree
        self.copy_states: list[bool] = [False]
        """Whether the copies are complete at each of the next checks. The last value stays."""

    async def start_coordinator(self) -> None:
        self.served, self.tree = await self.world.open()
        self.served.ctx.settled = True
        self.tree.answers[operations.STORE.name] = ("", b"")
        self.connect()

    def connect(self) -> None:
        for server in self.servers.values():
            self.tree.connect(server)
            self.tree.ack(server)

    async def pending_reasons(self, *_arguments: object) -> tuple[str, ...]:
        is_complete = self.copy_states.pop(0) if self.copy_states[1:] else self.copy_states[0]
        return () if is_complete else ("c2 is copying the store",)

    async def check(self, *copy_states: bool) -> tuple[int, int]:
        """Let the controller act once, and return how many of how many steps are complete."""
        self.copy_states = list(copy_states)
        await mic_world.reconcile(self.served)
        answer = (await self.world.ask(self.served, base.Verb.MIGRATION))[1]
        view = msgspec.convert(answer, migration.MigrationView)
        return view.done, view.total


@pytest.fixture
async def growth(monkeypatch: pytest.MonkeyPatch) -> Growth:
    one = Growth()
    monkeypatch.setattr(prepare, "_pending_reasons", one.pending_reasons)
    await one.start_coordinator()
    assert (await one.world.apply(one.served, system(1)))[0] == ""
    for name in ("n1", "c2", "c3"):
        one.servers[name] = await one.world.enroll(one.served, name)
    one.connect()
    code, answer = await one.world.apply(one.served, system(3), steps=-1)
    assert code == "", answer
    assert await one.check(False) == (0, 2)
    return one


async def test_a_copy_that_falls_behind_and_completes_again_is_one_step(growth: Growth) -> None:
    assert await growth.check(True) == (1, 2)
    assert await growth.check(False) == (1, 2)
    assert await growth.check(False, False, True) == (1, 2)


async def test_a_copy_that_completes_again_after_a_failover_is_one_step(growth: Growth) -> None:
    assert await growth.check(True) == (1, 2)
    await growth.start_coordinator()
    assert await growth.check(False) == (1, 2)
    assert await growth.check(False, False, True) == (1, 2)


async def test_a_copy_that_completes_during_a_failover_is_counted(growth: Growth) -> None:
    await growth.start_coordinator()
    assert await growth.check(True) == (1, 2)


async def test_a_copy_is_not_complete_because_a_new_member_has_gone_offline(growth: Growth) -> None:
    growth.tree.leave(growth.servers["c2"])
    assert await growth.check(False) == (0, 2)
