"""Serves all watches of a coordinator from one watch stream to etcd and a history of the recent changes.

A watch costs no connection and no queue, because it only remembers where its next change is in the history. A watch
that is older than the history uses a stream of its own until it has caught up.

Invariants:

- The history has every change from `oldest` to `revision`.
- A watch delivers whole revisions, once each and in order, whichever source it reads.
"""

import asyncio
import bisect
import collections
import itertools
import operator
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from coordinator import effects, errors, limits
from coordinator.store import history, port
from coordinator.store.backends.etcd import watcher


class _Change(NamedTuple):
    revision: int
    events: tuple[port.Event, ...]
    received_at: float


class SharedWatches:
    """The stream, the history, and the watches that follow them."""

    def __init__(self, stream: watcher.EtcdWatch, open_own: Callable[..., port.Watch], clock: effects.Clock) -> None:
        """`stream` watches the whole store. `open_own` opens a stream, with the arguments of `open`."""
        self.open_own = open_own
        self._clock = clock
        self._changes: list[_Change] = []
        self._size_bytes = 0
        self._watches: dict[tuple[bytes, bool], set[SharedWatch]] = {}
        """The watches of each prefix, and of each exact key."""
        self._lengths: collections.Counter[int] = collections.Counter()
        self.oldest = self.revision = 0
        """Both are 0 until the stream has started."""
        self.error: errors.NoQuorumError | None = None
        """Why the stream has ended."""
        self._stream = stream
        self._task = asyncio.ensure_future(self._follow())

    async def close(self) -> None:
        """End the stream and all watches."""
        self._task.cancel()
        await asyncio.wait((self._task,))
        self._end()

    def open(self, prefix: bytes, from_revision: int, *, exact: bool = False) -> "SharedWatch":
        watch = SharedWatch(self, prefix, from_revision, exact=exact)
        self._watches.setdefault((prefix, exact), set()).add(watch)
        if not exact:
            self._lengths[len(prefix)] += 1
        return watch

    def remove(self, watch: "SharedWatch") -> None:
        target = watch.prefix, watch.exact
        self._watches[target].remove(watch)
        if not self._watches[target]:
            del self._watches[target]
        if not watch.exact:
            self._lengths -= collections.Counter((len(watch.prefix),))

    def read(self, prefix: bytes, from_revision: int, *, exact: bool) -> port.Batch:
        """Return the changes to a prefix from a revision that is in the history, or the first part of many."""
        matches = bytes.__eq__ if exact else bytes.startswith
        events: list[port.Event] = []
        first = bisect.bisect_left(self._changes, from_revision, key=operator.attrgetter("revision"))
        for change in self._changes[first:]:
            events += [event for event in change.events if matches(event.item.key, prefix)]
            if len(events) >= limits.STORE_WATCH_EVENTS:
                return port.Batch(change.revision, tuple(events))
        return port.Batch(self.revision, tuple(events))

    def compact(self, revision: int) -> None:
        """Treat the changes before a revision as unknown."""
        self.oldest = max(self.oldest, revision)

    async def _follow(self) -> None:
        try:
            while True:
                self._add(await self._stream.next())
        except errors.NoQuorumError as error:
            self.error = error
        finally:
            self._end()

    def _end(self) -> None:
        self._stream.close()
        self.error = self.error or errors.NoQuorumError("the watch has ended: the store was closed")
        self._wake_all()

    def _wake_all(self) -> None:
        for watch in itertools.chain.from_iterable(self._watches.values()):
            watch.wake(self.revision + 1)

    def _add(self, batch: port.Batch) -> None:
        if batch.reset is not None:
            self._wake_all()
            self._changes, self._size_bytes, self.oldest = [], 0, batch.revision + 1
        now = self._clock.monotonic()
        for revision, events in itertools.groupby(batch.events, operator.attrgetter("item.mod_revision")):
            self._changes.append(change := _Change(revision, tuple(events), now))
            self._size_bytes += history.size(change.events)
            changed = [event.item.key for event in change.events]
            prefixes = {(key[:length], False) for key in changed for length in self._lengths}
            for target in (*prefixes, *((key, True) for key in changed)):
                for watch in self._watches.get(target, ()):
                    watch.wake(revision)
        self.revision = batch.revision
        self._trim(now)

    def _trim(self, now: float) -> None:
        count = 0
        while count < len(self._changes) - 1 and (
            self._size_bytes > limits.STORE_HISTORY_BYTES
            or now - self._changes[count].received_at > limits.STORE_HISTORY_S
        ):
            self._size_bytes -= history.size(self._changes[count].events)
            self.compact(self._changes[count].revision + 1)
            count += 1
        del self._changes[:count]


class SharedWatch:
    """A watch on a key prefix. It implements `port.Watch`, and only one task may use it."""

    __slots__ = ("_closed", "_delivered", "_needs_reset", "_own", "_pending", "_shared", "_woken", "exact", "prefix")

    def __init__(self, shared: SharedWatches, prefix: bytes, from_revision: int, *, exact: bool) -> None:
        self._shared, self.prefix, self.exact = shared, prefix, exact
        self._needs_reset = not from_revision
        self._delivered = max(from_revision - 1, 0)
        self._pending = self._delivered + 1
        """The first revision that may have an undelivered change, or 0 if the history has none."""
        self._own: port.Watch | None = None
        self._woken: asyncio.Future[None] | None = None
        self._closed = False

    @property
    def revision(self) -> int:
        """Return the revision up to which all changes have been delivered."""
        return max(self._delivered, self._pending - 1 if self._pending else self._shared.revision)

    def wake(self, revision: int) -> None:
        """Note that the prefix may have changed at a revision."""
        self._pending = self._pending or max(revision, self._delivered + 1)
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def next(self) -> port.Batch:
        """Wait for the next batch. Raises `NoQuorumError` once the store has closed or its data was replaced."""
        shared = self._shared
        while not self._closed and shared.error is None:
            if self._own is not None and not self._needs_reset:
                self._advance(self._own.revision)
            if not self._pending or not shared.revision:
                self._woken = asyncio.get_running_loop().create_future()
                await self._woken
            elif self._needs_reset or self._pending < shared.oldest:
                return await self._read_own_stream()
            else:
                batch = shared.read(self.prefix, self._pending, exact=self.exact)
                self._advance(batch.revision)
                if self._delivered >= shared.revision:
                    self._pending = 0
                if batch.events:
                    return batch
        error = shared.error or errors.NoQuorumError("the watch has ended: it was closed")
        raise errors.NoQuorumError(error.message, hint=error.hint)

    async def _read_own_stream(self) -> port.Batch:
        first = 0 if self._needs_reset else self._pending
        self._own = self._own or self._shared.open_own(self.prefix, first, exact=self.exact)
        batch = await self._own.next()
        self._needs_reset = False
        self._advance(batch.revision)
        return batch

    def _advance(self, revision: int) -> None:
        self._delivered = max(self.revision, revision)
        self._pending = self._delivered + 1
        if self._pending >= self._shared.oldest:
            self._close_own_stream()

    def _close_own_stream(self) -> None:
        own, self._own = self._own, None
        if own is not None:
            own.close()

    async def __aiter__(self) -> AsyncIterator[port.Batch]:
        while True:
            try:
                yield await self.next()
            except errors.NoQuorumError:
                return

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._shared.remove(self)
            self._close_own_stream()
            self.wake(self.revision + 1)
