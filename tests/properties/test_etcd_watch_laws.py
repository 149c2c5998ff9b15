"""No silent gap: whatever a client of etcd's watches receives, it can resume from there after its connection is lost.

The clients here remember what etcd's own client remembers, over connections that are slow and break at any message.
"""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import anyio
import anyio.lowlevel
import pytest
from aetcd.rpc import rpc_pb2 as rpc

from coordinator.api.etcd import service, watches
from coordinator.auth import accounts
from coordinator.keyspace import quiet_ranges
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands, history
from tests.support import mic_world
from tiercast.common import limits

pytestmark = pytest.mark.anyio
STORIES, CHANGES = 20, 60


class BrokenError(Exception):
    """The connection is gone."""


class Client:
    """Watches over one connection after another."""

    def __init__(self, world: mic_world.World, at: context.RequestContext, source: random.Random) -> None:
        self._world, self._at, self._source = world, at, source
        self.next: dict[int, int] = {}
        self.seen: dict[int, list[int]] = {}
        self.ranges: dict[int, bytes] = {}
        self.left = -1
        """Messages until the connection breaks; below 0 it does not."""
        self.answers: list[Any] = []
        self.changed = anyio.Event()
        self.ask: Any = None

    def watch(self, number: int, prefix: bytes, revision: int = 0) -> None:
        self.ranges[number], self.seen[number] = prefix, []
        self.next[number] = revision

    async def write(self, answer: Any) -> None:
        for _ in range(self._source.randint(0, 6)):
            await anyio.lowlevel.checkpoint()
        if not self.left:
            raise BrokenError
        self.left -= 1
        self.answers.append(answer)
        self._learn(answer)
        self.changed.set()
        self.changed = anyio.Event()

    def _learn(self, answer: Any) -> None:
        numbers = self.next if answer.watch_id == watches.WHOLE_STREAM else (answer.watch_id,)
        for number in numbers:
            revisions = [event.kv.mod_revision for event in answer.events]
            self.seen[number] += revisions
            if revisions:
                self.next[number] = revisions[-1] + 1
            elif not answer.created or not self.next[number]:
                self.next[number] = max(self.next[number], answer.header.revision + 1)

    async def connected(self) -> None:
        """Until the connection breaks."""
        person = await accounts.authenticate(self._world.store, self._world.token.text, self._world.clock.wall(), None)
        self.ask, request = anyio.create_memory_object_stream[Any](1000)
        for number, prefix in self.ranges.items():
            end = commands.prefix_end(prefix) if prefix.endswith(b"/") else b""
            create = rpc.WatchCreateRequest(
                key=prefix, range_end=end, start_revision=self.next[number], watch_id=number, prev_kv=True
            )
            self.ask.send_nowait(rpc.WatchRequest(create_request=create))
        with self.ask, request, suppress(BrokenError):
            try:
                await watches.watch(self._at, context.Caller("admin", "", "", "", person), request, self.write)
            except BaseExceptionGroup as several:
                raise service.first_error(several) from several


@asynccontextmanager
async def opened() -> AsyncIterator[tuple[mic_world.World, context.RequestContext]]:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        yield world, served.ctx


def put(world: mic_world.World, key: bytes) -> int:
    txn = commands.Txn(success=(commands.put(keys.KV + key, b"x"),))
    world.store._apply(txn)
    return world.store._replica.state.revision


async def play(world: mic_world.World, at: context.RequestContext, seed: int) -> None:
    source, place = random.Random(seed), b"s%d/" % seed
    client, wanted = Client(world, at, source), {1: [], 2: []}  # type: ignore[var-annotated]
    first = put(world, place + b"begin")
    client.watch(1, place + b"a/", first + 1)
    client.watch(2, place + b"b", first + 1)

    async def connections() -> None:
        while True:
            client.left = source.randint(0, 12)
            await client.connected()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(connections)
        for _ in range(CHANGES):
            number = source.choice((0, 1, 1, 2))
            revision = put(world, place + (b"c", b"a/%d" % source.randint(0, 3), b"b")[number])
            if number:
                wanted[number].append(revision)
            if source.random() < 0.5 and client.ask is not None:
                with_progress = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())
                with suppress(anyio.ClosedResourceError, anyio.BrokenResourceError):
                    client.ask.send_nowait(with_progress)
            for _ in range(source.randint(0, 8)):
                await anyio.lowlevel.checkpoint()
        with anyio.fail_after(mic_world.DEADLINE_S):
            while any(client.next[number] <= revisions[-1] for number, revisions in wanted.items() if revisions):
                await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    assert client.seen == wanted, seed


async def test_a_client_that_resumes_from_its_last_response_misses_nothing(seed: int) -> None:
    """A progress answer named the present revision while events before it waited: after a reconnect they never came."""
    async with opened() as (world, at):
        for story in range(STORIES):
            await play(world, at, 1000 * seed + story)


async def settled(client: Client, answers: int) -> Any:
    with anyio.fail_after(mic_world.DEADLINE_S):
        while len(client.answers) < answers:
            await client.changed.wait()
    return client.answers[answers - 1]


async def answers(client: Client, count: int) -> list[Any]:
    """The first of a new connection."""
    client.answers.clear()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(client.connected)
        await settled(client, count)
        tasks.cancel_scope.cancel()
    return client.answers


@pytest.fixture
def forgets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some changes are many."""
    monkeypatch.setattr(limits, "STORE_HISTORY_BYTES", 50 * history.EVENT_BYTES)
    monkeypatch.setattr(history, "BLOCK", 8)


@pytest.mark.usefixtures("forgets")
async def test_a_forgotten_watch_names_the_oldest_revision_and_nothing_after_it_is_missed() -> None:
    async with opened() as (world, at):
        client = Client(world, at, random.Random(0))
        revisions = [put(world, b"a/%d" % (number % 5)) for number in range(200)]
        client.watch(1, b"a/", revisions[0])
        _created, cancelled = await answers(client, 2)
        assert cancelled.canceled
        assert cancelled.compact_revision == world.store._replica.hub.history.oldest_complete < revisions[-30]
        client.watch(1, b"a/", cancelled.compact_revision)
        await answers(client, 2)
        assert client.seen[1] == revisions[revisions.index(cancelled.compact_revision) :]


@pytest.mark.usefixtures("forgets")
@pytest.mark.parametrize("watched", [b"lock", b"none", b"group/"])
async def test_an_idle_watch_survives_a_reconnect_however_much_was_forgotten(watched: bytes) -> None:
    """Who waits for a lock waits for the end of a key that does not change; the client knows no newer revision."""
    async with opened() as (world, at):
        client = Client(world, at, random.Random(0))
        begun = put(world, b"lock")
        client.watch(1, watched, begun + 1)
        client.watch(2, b"others", begun + 1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(client.connected)
            await settled(client, 2)
            for _ in range(200):
                put(world, b"others")
            await settled(client, 3)
            tasks.cancel_scope.cancel()
        del client.ranges[2]
        client.answers.clear()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(client.connected)
            await settled(client, 1)
            changed = put(world, watched + b"x" if watched.endswith(b"/") else watched)
            answer = await settled(client, 2)
            assert [event.kv.mod_revision for event in answer.events] == [changed]
            tasks.cancel_scope.cancel()


@pytest.mark.usefixtures("forgets")
async def test_a_watch_of_a_key_that_changed_unseen_is_cancelled() -> None:
    async with opened() as (world, at):
        client = Client(world, at, random.Random(0))
        begun = put(world, b"a")
        put(world, b"a")
        for _ in range(200):
            put(world, b"others")
        for _ in range(3):  # that a watch was cancelled proves nothing to the next one
            client.watch(1, b"a", begun + 1)
            _created, cancelled = await answers(client, 2)
            assert cancelled.canceled
            assert cancelled.compact_revision


def test_quiet_ranges_reach_no_further_than_a_watch_saw() -> None:
    made, wanted = quiet_ranges.QuietRanges(), (b"a", b"b")
    seen = {"first": (10, 20), "second": (15, 40), "third": (60, 70)}
    for name, quiet in seen.items():
        made.begin(wanted, name, lambda quiet=quiet: quiet)  # type: ignore[misc]
    assert [made.unchanged_until(wanted, at) for at in (9, 10, 15, 41, 60, 71)] == [0, 20, 40, 0, 70, 0]
    made.end(wanted, "first")
    made.end(wanted, "second")
    assert [made.unchanged_until(wanted, at) for at in (9, 10, 41, 65)] == [0, 40, 0, 70]
    made.end(wanted, "third")
    assert [made.unchanged_until(wanted, at) for at in (10, 65)] == [0, 70]
    assert made.unchanged_until((b"a", b""), 65) == 0
