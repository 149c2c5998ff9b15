"""Serves all watches of a coordinator from one watch stream to etcd and a history of the recent changes.

A watch costs no connection and no queue, because it only remembers where its next change is in the history. If watches
are older than the history, one further stream extends the history backwards for all of them. A watch that is still too
old after that uses a stream of its own until it has caught up.

Invariants:

- The history has every change from `oldest` to `revision`.
- A watch delivers whole revisions, once each and in order, whichever source it reads.
"""

import asyncio
import bisect
import collections
import contextlib
import itertools
import operator
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from coordinator.store import deletions, history, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects


class _Change(NamedTuple):
    revision: int
    events: history.Events
    received_at: float


class SharedWatches:
    """The stream, the history, and the watches that follow them."""

    def __init__(
        self, open_shared: Callable[[int], port.Watch], open_own: Callable[..., port.Watch], clock: effects.Clock
    ) -> None:
        """`open_shared` opens a stream of the whole store from a revision. `open_own` opens a stream, with the
        arguments of `open`.
        """
        self._open_shared = open_shared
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
        self._floor = 0
        """The history cannot be extended to before this revision."""
        self._wanted: set[int] = set()
        """The revisions before the history for which watches are waiting."""
        self._extending: asyncio.Task[None] | None = None
        self._stream = open_shared(0)
        self._task = asyncio.ensure_future(self._follow())

    async def close(self) -> None:
        """End the stream and all watches."""
        tasks = [task for task in (self._task, self._extending) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        self._end()

    def open(self, prefix: bytes, from_revision: int, *, exact: bool = False) -> SharedWatch:
        watch = SharedWatch(self, prefix, from_revision, exact=exact)
        self._watches.setdefault((prefix, exact), set()).add(watch)
        if not exact:
            self._lengths[len(prefix)] += 1
        return watch

    def remove(self, watch: SharedWatch) -> None:
        target = watch.prefix, watch.exact
        self._watches[target].remove(watch)
        if not self._watches[target]:
            del self._watches[target]
        if not watch.exact:
            self._lengths -= collections.Counter((len(watch.prefix),))

    def read(self, prefix: bytes, from_revision: int, *, exact: bool) -> port.Batch:
        """Return the changes to a prefix from a revision that is in the history, or the first part of many."""
        parts, count = [], 0
        first = bisect.bisect_left(self._changes, from_revision, key=operator.attrgetter("revision"))
        for change in self._changes[first:]:
            parts.append(deletions.select(change.events, prefix, exact=exact))
            if (count := count + len(parts[-1])) >= limits.STORE_WATCH_EVENTS:
                return port.Batch(change.revision, deletions.join(parts))
        return port.Batch(self.revision, deletions.join(parts))

    def compact(self, revision: int) -> None:
        """Treat the changes before a revision as unknown."""
        self.oldest, self._floor = max(self.oldest, revision), max(self._floor, revision)

    def extend_to(self, revision: int) -> bool:
        """Start to extend the history back to a revision, and wake the watches when that has succeeded or failed.
        Return False if it is not possible.
        """
        # A stream does not say when it has caught up, so only a change within the history can mark the end.
        if revision < self._floor or self.revision < self.oldest:
            return False
        self._wanted.add(revision)
        if self._extending is None or self._extending.done():
            self._extending = asyncio.ensure_future(self._extend())
        return True

    async def _extend(self) -> None:
        while self.error is None and (wanted := [one for one in self._wanted if self._floor <= one < self.oldest]):
            try:
                await self._fetch_from(min(wanted))
            except errors.NoQuorumError:
                self._floor = self.oldest  # the watches' own streams report the cause
            self._wake_all()
        self._wanted.clear()
        self._wake_all()

    async def _fetch_from(self, first: int) -> None:
        """Prepend the changes from a revision to the history, or raise the floor above that revision."""
        changes: list[_Change] = []
        size_bytes, reached = 0, first - 1
        with contextlib.closing(self._open_shared(first)) as stream:
            while reached < self.oldest - 1:
                batch = await stream.next()
                older = [change for change in self._split(batch) if change.revision < self.oldest]
                changes += older
                size_bytes += sum(history.size(change.events) for change in older)
                if batch.reset is not None:
                    self._floor = max(self._floor, first + 1, batch.oldest)
                elif self._size_bytes + size_bytes > limits.STORE_HISTORY_BYTES:
                    self._floor = max(self._floor, first + 1, min(batch.revision, self.oldest))
                if self._floor > first:
                    return
                reached = batch.revision
        self._changes[:0] = changes
        self._size_bytes += size_bytes
        self.oldest = first

    def _split(self, batch: port.Batch) -> list[_Change]:
        now, by_revision = self._clock.monotonic(), operator.attrgetter("item.mod_revision")
        return [
            _Change(revision, deletions.compress(events), now)
            for revision, events in itertools.groupby(batch.events, by_revision)
        ]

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
        for change in self._split(batch):
            self._changes.append(change)
            self._size_bytes += history.size(change.events)
            for part in deletions.parts_of(change.events):
                for target in self._affected_targets(part):
                    for watch in self._watches.get(target, ()):
                        watch.wake(change.revision)
        self.revision = batch.revision
        self._trim(self._clock.monotonic())

    def _affected_targets(self, events: history.Events) -> list[tuple[bytes, bool]]:
        if type(events) is deletions.Deletions and len(events) > len(self._watches):
            return [(prefix, exact) for prefix, exact in self._watches if events.with_prefix(prefix, exact=exact)]
        changed = [event.item.key for event in events]
        prefixes = {(key[:length], False) for key in changed for length in self._lengths}
        return [*prefixes, *((key, True) for key in changed)]

    def _trim(self, now: float) -> None:
        count = 0
        while count < len(self._changes) - 1 and (
            self._size_bytes > limits.STORE_HISTORY_BYTES
            or now - self._changes[count].received_at > limits.STORE_HISTORY_S
        ):
            self._size_bytes -= history.size(self._changes[count].events)
            self.oldest = max(self.oldest, self._changes[count].revision + 1)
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
            is_behind = not self._needs_reset and self._own is None and 0 < self._pending < shared.oldest
            if not self._pending or not shared.revision or (is_behind and shared.extend_to(self._pending)):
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
