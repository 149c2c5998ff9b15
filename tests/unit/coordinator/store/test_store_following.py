"""Tests that every caller of a follower gets a result or an error, whichever messages are lost."""

import asyncio  # noqa: TID251 the backends are asyncio's
from typing import cast

import pytest

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import (
    client_calls,
    forwarding,
    log,
    member,
    messages,
    pending,
    transport,
)
from coordinator.store.backends.raft.disk import files, journal, recovery, snapshot
from tests.support import conditions, store_disk, store_writer
from tiercast.common import limits
from tiercast_core import names

pytestmark = pytest.mark.anyio
CLUSTER = names.ClusterId("c1")
MEMBERS = ("m", "a", "b")
PUT = commands.Txn(success=(commands.put(b"/k", b"v"),))


class Links:
    """Every frame arrives, or none does."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, messages.Frame]] = []

    def send(self, to: str, frame: messages.Frame) -> None:
        self.sent.append((to, frame))

    def is_connected(self, _other: str) -> bool:
        return True


class Following:
    """A follower of the leader `a`, which the test simulates."""

    def __init__(self) -> None:
        self.disk = store_disk.FakeFiles()
        recovery.create_member(self.disk, journal.Identity(CLUSTER, "m", MEMBERS), store_disk.SeededRandom(1))
        opened = recovery.open_member(cast("files.Files", self.disk), CLUSTER, store_disk.SeededRandom(2))
        self.stops: list[BaseException] = []
        self.clock = store_writer.RealClock()
        self.member = member.Member(opened, self.clock, store_disk.SeededRandom(3), self.stops.append)
        self.links = Links()
        self.route = forwarding.Forwarder(self.member, store_disk.SeededRandom(4))
        self.route.attach(cast("transport.Transport", self.links))

    def receive(self, frame: messages.Frame) -> None:
        self.route.on_frame("a", frame)

    def heartbeat(self) -> None:
        self.receive(messages.AppendEntries(1, log.NOTHING, (), 0, 0))

    async def led(self) -> None:
        async with asyncio.timeout(50):
            while self.member.core.leader != "a":
                self.heartbeat()
                await asyncio.sleep(0.005)

    async def next_sent(self, kind: type[messages.Frame]) -> messages.Frame:
        """Return the first frame of that kind that the follower sends."""
        async with asyncio.timeout(50):
            while True:
                self.heartbeat()
                found = [frame for _to, frame in self.links.sent if isinstance(frame, kind)]
                if found:
                    return found[0]
                await asyncio.sleep(0.005)

    async def expect_unknown_outcome(self, waiting: asyncio.Future[mvcc.Result]) -> None:
        """Wait until the caller gets an unknown outcome, while heartbeats keep the leader unchanged."""
        async with asyncio.timeout(50):
            while not waiting.done():
                self.heartbeat()
                await asyncio.sleep(0.005)
        with pytest.raises(pending.OutcomeUnknownError):
            waiting.result()
        assert self.member.core.leader == "a"

    async def close(self) -> None:
        await self.route.close()
        await self.member.close()


def a_snapshot(index: int) -> bytes:
    header = snapshot.Header(snapshot.FORMAT, CLUSTER, log.Position(index, 1), MEMBERS)
    return b"".join(snapshot.encode(header, mvcc.State(revision=index)))


async def test_response_lost_with_its_connection_leaves_no_caller_waiting() -> None:
    following = Following()
    await following.led()
    waiting = asyncio.ensure_future(following.route.execute(commands.encode(PUT)))
    await following.next_sent(messages.Forward)
    following.route.record_level("a", None)
    await following.expect_unknown_outcome(waiting)
    await following.close()


async def test_a_response_that_is_lost_while_disconnected_leaves_nobody_waiting() -> None:
    following = Following()
    await following.led()
    waiting = asyncio.ensure_future(following.route.execute(commands.encode(PUT)))
    await following.next_sent(messages.Forward)
    following.route.record_level("b", 1)
    following.route.record_level("a", 1)
    await following.expect_unknown_outcome(waiting)
    await following.close()


async def test_a_proposal_that_a_snapshot_covers_gets_an_unknown_outcome() -> None:
    following = Following()
    await following.led()
    waiting = asyncio.ensure_future(following.route.execute(commands.encode(PUT)))
    request = await following.next_sent(messages.Forward)
    assert isinstance(request, messages.Forward)
    following.receive(messages.ForwardResponse(request.ticket, log.Position(5, 1)))
    following.receive(messages.InstallSnapshot(1, log.Position(9, 1), 0, a_snapshot(9), last=True))
    await following.expect_unknown_outcome(waiting)
    await conditions.eventually(lambda: following.member.applied_index >= 9)
    await following.close()


async def test_a_member_that_receives_a_snapshot_reports_its_progress_instead_of_a_missing_majority() -> None:
    following = Following()
    await following.led()
    following.receive(messages.InstallSnapshot(1, log.Position(9, 1), 0, bytes(2**20), False, 4 * 2**20))
    await following.next_sent(messages.InstallResponse)

    def reports_progress() -> bool:
        following.heartbeat()  # on a busy machine, the member may have given up its leader
        return "1.0 of 4.0 MiB" in following.route.read_timeout_error.message

    await conditions.eventually(reports_progress)
    await following.close()


async def test_snapshot_that_does_not_fit_on_the_disk_stops_no_member_and_is_resent() -> None:
    following = Following()
    await following.led()
    data, end = a_snapshot(9), log.Position(9, 1)
    half = len(data) // 2
    following.receive(messages.InstallSnapshot(1, end, 0, data[:half], last=False))
    assert await following.next_sent(messages.InstallResponse) == messages.InstallResponse(1, end, half)
    following.links.sent.clear()
    following.disk.full = True
    following.receive(messages.InstallSnapshot(1, end, half, data[half:], last=True))
    await conditions.eventually(lambda: not any(name.startswith("incoming") for name in following.disk.names()))
    following.disk.full = False
    following.receive(messages.InstallSnapshot(1, end, half, data[half:], last=True))
    assert await following.next_sent(messages.InstallResponse) == messages.InstallResponse(1, end, 0)
    following.receive(messages.InstallSnapshot(1, end, 0, data, last=True))
    await conditions.eventually(lambda: following.member.applied_index >= 9)
    answers = [frame for _to, frame in following.links.sent if isinstance(frame, messages.InstallResponse)]
    assert len(answers) == 1, "a leader that is told of no room sends it all again at once"
    assert following.stops == []
    await following.close()


def test_a_large_entry_that_is_repeated_in_flight_does_not_close_a_slow_connection() -> None:
    outgoing = transport.SendQueue()
    outgoing.open()
    entry = bytes(limits.STORE_TXN_BYTES)
    for _ in range(5):
        outgoing.enqueue(entry, bulk=True, is_retried=True)
    assert outgoing.is_connected
    outgoing.enqueue(b"a heartbeat", bulk=False)
    for _ in range(2):
        outgoing.enqueue(entry, bulk=True)
    assert not outgoing.is_connected, "what is said once is not lost in silence"


class Route:
    """A fake of the member interface that `calls` uses. The test expires sessions and releases responses."""

    slow_s = 0.0

    def __init__(self) -> None:
        self.sessions = 0
        self.forgotten: set[int] = set()
        self.request_ids: list[commands.RequestId] = []
        self.answered: set[int] = set()
        """The sessions whose requests get a response."""

    async def execute(self, data: bytes) -> mvcc.Result:
        command = commands.decode(data)
        if isinstance(command, commands.SessionOpen):
            self.sessions += 1
            return mvcc.Applied(self.sessions)
        assert isinstance(command, commands.Txn)
        assert command.request is not None
        self.request_ids.append(command.request)
        if command.request.session in self.forgotten:
            return mvcc.Rejected("session_unknown")
        while command.request.session not in self.answered:  # noqa: ASYNC110 no time passes
            await asyncio.sleep(0)
        return mvcc.Applied()


async def test_a_pending_request_is_not_settled_by_one_of_an_older_session() -> None:
    route = Route()
    through = client_calls.GroupCalls(cast("forwarding.Forwarder", route), store_writer.RealClock())
    first = asyncio.ensure_future(through.execute(PUT))
    while not route.request_ids:  # noqa: ASYNC110 no time passes
        await asyncio.sleep(0)
    route.forgotten.add(1)
    others = [asyncio.ensure_future(through.execute(PUT)) for _ in range(2)]
    while len([one for one in route.request_ids if one.session == 2]) < 2:  # noqa: ASYNC110 no time passes
        await asyncio.sleep(0)
    route.answered.add(1)
    await first
    others.append(asyncio.ensure_future(through.execute(PUT)))
    while route.request_ids[-1].number < 3:  # noqa: ASYNC110 no time passes
        await asyncio.sleep(0)
    assert route.request_ids[-1] == commands.RequestId(2, 3, 1), "the first of this session has not been answered"
    route.answered.add(2)
    await asyncio.gather(*others)


async def test_a_seal_with_an_unknown_outcome_is_resolved_to_its_revision() -> None:
    class Doubting(Route):
        async def execute(self, data: bytes) -> mvcc.Result:
            if not self.request_ids:
                self.request_ids.append(commands.RequestId(0, 0))
                raise pending.OutcomeUnknownError
            return mvcc.Rejected("sealed")

    through = client_calls.GroupCalls(cast("forwarding.Forwarder", Doubting()), store_writer.RealClock())
    result = await through.execute(commands.Seal(("x",)))
    assert isinstance(result, mvcc.Applied)
