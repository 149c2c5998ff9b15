"""Tests when a leader transfers leadership to the member from which its commands come."""

import asyncio  # noqa: TID251 the backends are asyncio's
from typing import cast

import pytest

from coordinator.store import commands
from coordinator.store.backends.raft import forwarding, log, member, messages, pending
from tests.support import store_disk

pytestmark = pytest.mark.anyio
PUT = commands.encode(commands.Txn(success=(commands.put(b"/k", b"v"),)))
ENOUGH = 5


class Leading:
    """A fake leader that accepts every command immediately, and records the target of a leadership transfer."""

    def __init__(self) -> None:
        self.core = self.sender = self
        self.leader_state = object()
        self.handed: list[str] = []
        self._index = self.applied_index = 0

    async def propose(self, data: bytes) -> pending.Proposal:
        self._index += 1
        loop = asyncio.get_running_loop()
        proposal = pending.Proposal(data, loop.create_future(), loop.create_future())
        proposal.accepted.set_result(log.Position(self._index, 1))
        return proposal

    async def barrier(self) -> bool:
        return True

    async def wait_applied(self, _index: int) -> None: ...

    def record_contact(self, _sender: str) -> None: ...

    def record_forwarding(self, _sender: str) -> None: ...

    def transfer_leadership(self, other: str) -> None:
        self.handed.append(other)


async def served(route: forwarding.Forwarder, sender: str, count: int, *, reads: bool = False) -> None:
    for ticket in range(count):
        route.on_frame(sender, messages.ReadIndexRequest(ticket) if reads else messages.Forward(ticket, PUT))
    async with asyncio.timeout(50):
        await asyncio.gather(*route._tasks)


@pytest.fixture
def leading(monkeypatch: pytest.MonkeyPatch) -> tuple[Leading, forwarding.Forwarder]:
    monkeypatch.setattr(forwarding, "TRANSFER_COMMANDS", ENOUGH)
    monkeypatch.setattr(forwarding, "TRANSFER_AFTER_S", 0.0)
    one = Leading()
    return one, forwarding.Forwarder(cast("member.Member", one), store_disk.SeededRandom(1))


async def test_leadership_moves_to_a_member_only_if_it_sent_all_recent_commands(
    leading: tuple[Leading, forwarding.Forwarder],
) -> None:
    one, route = leading
    await served(route, "a", ENOUGH - 1)
    await served(route, "b", 1)
    await served(route, "a", ENOUGH - 1)
    assert one.handed == []
    await served(route, "a", 1)
    assert one.handed == ["a"]


async def test_reads_count_only_for_the_member_that_sends_the_commands(leading):
    one, route = leading
    await served(route, "active", 1)
    await served(route, "standby", ENOUGH, reads=True)
    await served(route, "active", 1)
    assert one.handed == []
    await served(route, "active", ENOUGH, reads=True)
    await served(route, "standby", 1, reads=True)
    await served(route, "active", 1)
    assert one.handed == ["active"]


async def test_command_count_is_reset_by_a_leader_change(
    leading: tuple[Leading, forwarding.Forwarder],
) -> None:
    one, route = leading
    await served(route, "a", ENOUGH)
    assert one.handed == ["a"]
    route.on_leader_changed()  # `a` becomes the leader, but cannot keep leadership, so this member leads again
    await served(route, "a", ENOUGH - 1)
    assert one.handed == ["a"]
    await served(route, "a", 1)
    assert one.handed == ["a", "a"]
