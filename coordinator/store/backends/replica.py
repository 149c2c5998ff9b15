"""Holds a store member's copy of the state and its watches, and applies committed commands. The caller decides
which commands are committed.

Invariants:

- Commands are applied once each, in log order.
- A watcher is woken only by changes to the keys that it watches.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from typing import Final, Self

from coordinator.store import commands, mvcc, paged_reads, port, tree, watch
from tiercast import errors

_REFUSALS: Final[Mapping[str, type[errors.TiercastError]]] = {
    "lease_gone": errors.NotFoundError,
    "lease_alive": errors.ConflictError,
    "duplicate_key": errors.UsageError,
    "malformed": errors.UsageError,
    "compacted": errors.ConflictError,
    "level": errors.ConflictError,
    "sealed": errors.NoQuorumError,
    "overruled": errors.ConflictError,
    "session_unknown": errors.UnknownOutcomeError,
    "request_forgotten": errors.UnknownOutcomeError,
}


def rejection_error(rejected: mvcc.Rejected) -> errors.TiercastError:
    """Return the error to raise for a rejected command."""
    return _REFUSALS[rejected.code](rejected.detail)


class Replica:
    """Holds one member's state, change history and watches."""

    def __init__(self, state: mvcc.State) -> None:
        self.state = state
        self.hub = watch.WatchHub(state)
        self._paged_reads = paged_reads.PagedReads()
        self._watches: dict[watch.Watcher, LiveWatch] = {}
        self._closed = False

    def apply(self, command: commands.Command | None, now: float = 0.0) -> mvcc.Result:
        """Apply the next committed command. `now` is the monotonic time."""
        state, result = mvcc.apply(self.state, command)
        self.advance(state, result, now)
        return result

    def advance(self, state: mvcc.State, result: mvcc.Result, now: float) -> None:
        """Take over what `mvcc.apply` has returned for the current state and the next committed command."""
        self.state = state
        self._paged_reads.expire(now)
        if isinstance(result, mvcc.Applied):
            for watcher in self.hub.publish(state, result.events, now):
                self._watches[watcher].wake()

    def replace(self, state: mvcc.State) -> None:
        """Replace the whole state with a snapshot's state."""
        self.state = state
        for watcher in self.hub.restart(state):
            self._watches[watcher].wake()

    def scan(self, wanted: watch.ScanQuery, revision: int) -> port.Scan:
        """Read keys from the local state. The caller must ensure linearizability. Raises `ConflictError` if the
        revision is compacted or in the future.
        """
        if revision in (0, self.state.revision):
            return watch.scan(self.state, wanted)
        keys = self._keys_at(revision) if wanted.after else self.hub.history.keys_at(revision)
        if keys is None:
            raise port.unreadable_revision_error(revision, is_future=revision > self.state.revision)
        return watch.scan_keys(keys, revision, wanted)

    def _keys_at(self, revision: int) -> tree.Tree[port.KeyValue] | None:
        if revision == self.state.revision:
            return self.state.keys
        kept = self._paged_reads.keys_at(revision)
        return self.hub.history.keys_at(revision) if kept is None else kept

    def note_page(self, revision: int, *, is_first: bool, is_last: bool) -> None:
        """Implement `port.Paging`."""
        if is_last and not is_first:
            self._paged_reads.release(revision)
        elif not is_last and (keys := self._keys_at(revision)) is not None:
            self._paged_reads.keep(revision, keys, self.state, is_first=is_first)

    def open_watch(self, prefix: bytes, from_revision: int, *, exact: bool = False) -> LiveWatch:
        """Open a watch. The caller must close it."""
        watcher = self.hub.open(prefix, from_revision, exact=exact)
        live = LiveWatch(self, watcher)
        self._watches[watcher] = live
        if watcher.has_pending or self._closed:
            live.wake()
        return live

    def remove_watch(self, watcher: watch.Watcher) -> None:
        self.hub.close(watcher)
        self._watches.pop(watcher, None)

    @property
    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        """Close every watch."""
        self._closed = True
        for live in list(self._watches.values()):
            live.wake()


class LiveWatch:
    """A watch on a key prefix in a member's local state. It implements `port.Watch`, and only one task may use it."""

    def __init__(self, replica: Replica, watcher: watch.Watcher) -> None:
        self._replica = replica
        self._watcher = watcher
        self._woken = asyncio.Event()
        self._closed = False

    @property
    def revision(self) -> int:
        """Return the revision up to which all changes to the prefix have been delivered."""
        return (
            self._watcher.revision
            if self._watcher.has_pending
            else max(self._watcher.revision, self._replica.state.revision)
        )

    def wake(self) -> None:
        self._woken.set()

    async def next(self) -> port.Batch:
        """Wait for the next batch of changes. Raises `NoQuorumError` once the store has closed."""
        while not self._watcher.has_pending:
            if self._closed or self._replica.is_closed:
                raise errors.NoQuorumError("the watch has ended: the store was closed")
            self._woken.clear()
            await self._woken.wait()
        return self._watcher.take_batch(self._replica.state, self._replica.hub.history)

    async def __aiter__(self) -> AsyncIterator[port.Batch]:
        while not self._closed:
            try:
                yield await self.next()
            except errors.NoQuorumError:
                return

    def close(self) -> None:
        self._closed = True
        self._replica.remove_watch(self._watcher)
        self.wake()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()
