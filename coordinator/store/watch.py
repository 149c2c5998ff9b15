"""Delivers each change in the store to the watchers of the changed key, with bounded queues for slow watchers. This
module does no I/O.

`WatchHub.publish` returns the watchers that have new data, and the caller wakes their tasks. A change to an unrelated
key wakes no watcher (compare hashicorp/consul#9449). Changes that do not fit in a watcher's queue are read from the
change history once the queue is empty.

The change history exists only in this process. After a restart, a watch that asks for changes from before the
loaded snapshot starts with a *reset*. A reset is a batch that contains all current keys of the prefix and reports
that changes were compacted.

Invariants:

- If a watcher applies its batches in order and replaces everything at a reset, it has exactly the prefix's content
  as of the last batch's revision.
- Between two resets, a watcher receives every change.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from coordinator.store import commands, deletions, history, mvcc, port, tree
from tiercast.common import limits

FEW_EVENTS: Final = 256  # for a larger change, it is faster to search its keys for each watched prefix
FEW_PREFIXES: Final = 16  # up to this many, comparing a key with each is faster than looking up its beginnings


class Watcher:
    """One watch and its queue of pending changes. The queue holds only whole transactions."""

    def __init__(self, prefix: bytes, from_revision: int, *, exact: bool = False) -> None:
        self.prefix = prefix
        self.exact = exact
        """Whether only the key that equals the prefix is watched."""
        self.revision = max(from_revision - 1, 0)
        """The revision up to which all changes have been delivered."""
        self._from_revision = from_revision
        self._changes: list[history.Events] = []
        self._count = 0
        """The number of events in the queue."""
        self._size_bytes = 0
        self._behind = 0
        """The first revision that did not fit into the queue, or 0. The changes from that revision on are read from
        the change history.
        """
        self._reset = False

    @property
    def has_pending(self) -> bool:
        return self._reset or bool(self._changes)

    def overflow(self) -> None:
        """Give up on delivering individual changes. The watcher's next batch will be a reset, which contains all
        current keys of its prefix.
        """
        self._changes.clear()
        self._count = self._size_bytes = self._behind = 0
        self._reset = True

    def offer(self, events: Sequence[port.Event], size_bytes: int = 0) -> bool:
        """Add the next change to the queue, and return whether it fitted. `size_bytes` is its size, if that
        is known.
        """
        if self._reset or self._behind or not events or events[0].item.mod_revision < self._from_revision:
            return not self._behind
        size_bytes = size_bytes or history.size(events)
        if self._changes and self._is_full(len(events), size_bytes):
            self._behind = events[0].item.mod_revision
            return False
        self._changes.append(events)
        self._count += len(events)
        self._size_bytes += size_bytes
        return True

    def take_batch(self, state: mvcc.State, past: history.History) -> port.Batch:
        """Remove the watcher's queued changes and return them as a batch. The batch contains every undelivered
        change up to the batch's revision.
        """
        if self._reset:
            self._reset = False
            self.revision = max(self.revision, state.revision)
            result = scan(
                state,
                ScanQuery(self.prefix, between=(self.prefix, self.prefix + b"\0") if self.exact else None),
            )
            return port.Batch(state.revision, reset=result, oldest=past.oldest_complete)
        changes, self._changes, self._count, self._size_bytes = self._changes, [], 0, 0
        events = deletions.join(changes)
        reached = self._behind - 1 if self._behind else state.revision
        self.revision = max(self.revision, reached)
        if self._behind:
            self.catch_up(past, self._behind)
        return port.Batch(reached, events)

    def catch_up(self, past: history.History, revision: int) -> None:
        """Refill the watcher's queue from the change history, starting at `revision`. If some of those changes are
        compacted, the next batch contains all current keys of the prefix instead (a reset).
        """
        self._behind = 0
        changes = past.changes_since(revision, self.prefix)
        if changes is None:
            self.overflow()
            return
        for events in changes:
            if not self.offer(deletions.select(events, self.prefix, exact=True) if self.exact else events):
                return

    def _is_full(self, count: int, size_bytes: int) -> bool:
        return (
            self._count + count > limits.STORE_WATCH_EVENTS or self._size_bytes + size_bytes > limits.STORE_WATCH_BYTES
        )


_Watchers = dict[bytes, dict[Watcher, None]]
_Match = tuple[Iterable[Watcher], Sequence[port.Event]]


class WatchHub:
    """Holds all watches of one store member, and the history of recent changes that lets a watch start at an
    earlier revision.
    """

    def __init__(self, state: mvcc.State) -> None:
        self.history = history.History(state)
        self._by_prefix: _Watchers = {}
        self._by_key: _Watchers = {}
        self._lengths: Counter[int] = Counter()
        """The number of watched prefixes of each length."""
        self._filter: tuple[bytes, ...] = ()
        """Every key that has a watched prefix starts with one of these."""

    def open(self, prefix: bytes, from_revision: int, *, exact: bool = False) -> Watcher:
        """Open a watcher for the changes from `from_revision` on. If that revision is 0 or is older than the change
        history, the watcher's first batch contains all current keys of the prefix (a reset).
        """
        watcher = Watcher(prefix, from_revision, exact=exact)
        if from_revision > 0:
            watcher.catch_up(self.history, from_revision)
        else:
            watcher.overflow()
        if not exact and prefix not in self._by_prefix:
            self._lengths[len(prefix)] += 1
        (self._by_key if exact else self._by_prefix).setdefault(prefix, {})[watcher] = None
        self._update_filter()
        return watcher

    def close(self, watcher: Watcher) -> None:
        """Forget the watcher; closing it twice has no effect."""
        index, length = self._by_key if watcher.exact else self._by_prefix, len(watcher.prefix)
        if watcher not in index.get(watcher.prefix, ()):
            return
        del index[watcher.prefix][watcher]
        if not index[watcher.prefix]:
            del index[watcher.prefix]
            if not watcher.exact:
                self._lengths[length] -= 1
                if not self._lengths[length]:
                    del self._lengths[length]
                self._update_filter()

    def _update_filter(self) -> None:
        self._filter = tuple(self._by_prefix) if len(self._by_prefix) <= FEW_PREFIXES else (b"",)

    def publish(self, state: mvcc.State, events: history.Events, now: float = 0.0) -> list[Watcher]:
        """Deliver one command's changes, and return the watchers to wake. `now` is the monotonic time in seconds."""
        total_bytes = history.size(events)
        self.history.add(state, events, now, total_bytes)
        woken: list[Watcher] = []
        is_large = len(events) > FEW_EVENTS
        for watchers, changes in self._match_many(events) if is_large else self._match_each(events):
            is_most = is_large and 2 * len(changes) > len(events)  # then the total is a close upper bound
            size_bytes = total_bytes if is_most or len(changes) == len(events) else history.size(changes)
            for watcher in watchers:
                watcher.offer(changes, size_bytes)
            woken += watchers
        return woken

    def _match_many(self, events: history.Events) -> Iterable[_Match]:
        if type(events) is deletions.Joined:
            matches: dict[int, tuple[Iterable[Watcher], list[history.Events]]] = {}
            for part in events.parts:
                for watchers, changes in self._match_many(part):
                    matches.setdefault(id(watchers), (watchers, []))[1].append(changes)
            return [(watchers, deletions.join(parts)) for watchers, parts in matches.values()]
        if len(events) > len(self._by_prefix) + len(self._by_key):
            if isinstance(events, deletions.Deletions):
                return self._match_sorted(events, events.keys)
            keys = [event.item.key for event in events]
            if keys == sorted(keys):  # as for the deletion of a prefix
                return self._match_sorted(events, keys)
        return self._match_each(events)

    def _match_each(self, events: history.Events) -> Iterable[_Match]:
        """Return the watchers of each changed key or prefix, with their events."""
        by_prefix, by_key = self._by_prefix, self._by_key
        matches: dict[int, tuple[Iterable[Watcher], list[port.Event]]] = {}
        for event in events:
            key = event.item.key
            if key in by_key:
                matches.setdefault(id(by_key[key]), (by_key[key], []))[1].append(event)
            if key.startswith(self._filter):
                for length in self._lengths:
                    if (watchers := by_prefix.get(key[:length])) and length <= len(key):
                        matches.setdefault(id(watchers), (watchers, []))[1].append(event)
        return matches.values()

    def _match_sorted(self, events: history.Events, keys: Sequence[bytes]) -> Iterator[_Match]:
        for index in (self._by_prefix, self._by_key):
            for prefix, watchers in index.items():
                start = bisect_left(keys, prefix)
                if start < len(keys) and keys[start].startswith(prefix):
                    end = prefix + b"\0" if index is self._by_key else ScanQuery(prefix).bounds[1]
                    if changes := events[start : bisect_left(keys, end)]:
                        yield watchers, changes

    def restart(self, state: mvcc.State) -> list[Watcher]:
        """Reset all watchers after a snapshot has replaced the whole state. Each watcher's next batch contains all
        current keys of its prefix.
        """
        self.history = history.History(state)
        watchers = [watcher for same in (*self._by_prefix.values(), *self._by_key.values()) for watcher in same]
        for watcher in watchers:
            watcher.overflow()
        return watchers


class ScanQuery(msgspec.Struct, frozen=True):
    """A request for the keys that have the prefix and are greater than `after`. It returns at most `limit` keys
    (0: no limit).
    """

    prefix: bytes
    limit: int = 0
    after: bytes = b""
    between: port.KeyRange | None = None

    @property
    def bounds(self) -> port.KeyRange:
        """Return the range of keys that satisfies `prefix`, `after` and `between`."""
        start = max(self.prefix, self.after + b"\0") if self.after else self.prefix
        end = commands.prefix_end(self.prefix) or commands.EVERY_KEY_END
        return (start, end) if self.between is None else (max(start, self.between[0]), min(end, self.between[1]))


def scan(state: mvcc.State, wanted: ScanQuery) -> port.Scan:
    """Scan the current keys."""
    return scan_keys(state.keys, state.revision, wanted)


def scan_keys(keys: tree.Tree[port.KeyValue], revision: int, wanted: ScanQuery) -> port.Scan:
    """Scan `keys`, which are the store's keys as of `revision`."""
    start, end = wanted.bounds
    items, more = mvcc.select(keys, start, end, wanted.limit)
    if wanted.between is None:
        return port.Scan(items, revision, more)
    return port.Scan(items, revision, more, keys.count(start, end) if more else len(items))
