"""Keeps the store's recent changes, and can rebuild the keys as they were at any recent revision. This module does
no I/O.

Changes are stored in blocks. Each block also holds the keys as they were before its first change, so an older
revision is rebuilt by replaying part of one block.

Invariants:

- Within the memory limit, the history keeps all changes that are younger than `limits.STORE_HISTORY_S`, and the
  last `STORE_HISTORY_REVISIONS` changes of any age.
- A read at an older revision either returns complete data or is rejected as compacted.
"""

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from coordinator.store import deletions, mvcc, port, tree
from tiercast.common import limits

BLOCK: Final = 128  # changes per block; replaying half of them takes about 0.2 ms
BLOCK_BYTES: Final = limits.STORE_HISTORY_BYTES // 16  # a block with large values holds fewer changes
# Memory per event in addition to its key and value, including the keys of older revisions.
EVENT_BYTES: Final = 850
DELETION_BYTES: Final = 400  # for each key of a large deletion, which has no event objects

Events = Sequence[port.Event]


class _Block:
    """A sequence of consecutive changes to the store, with one change per revision."""

    __slots__ = ("before", "changes", "deletions", "is_full", "keys", "newest_s", "revision", "size_bytes")

    def __init__(self, revision: int, before: tree.Tree[port.KeyValue]) -> None:
        self.revision = revision
        """The store's revision just before the block's first change. The attribute `before` holds the keys as of
        that revision.
        """
        self.before = before
        self.changes: list[Events] = []
        self.keys: tuple[bytes, ...] = ()
        """The keys that the block changed, in sorted order, except those in `deletions`. Both fields are set when the
        block is full.
        """
        self.deletions: list[deletions.Deletions] = []
        self.is_full = False
        self.size_bytes = 0
        self.newest_s = 0.0

    def add(self, events: Events, size_bytes: int, now: float) -> None:
        self.changes.append(events)
        self.size_bytes += size_bytes
        self.newest_s = now
        if len(self.changes) >= BLOCK or self.size_bytes >= BLOCK_BYTES:
            self.is_full = True
            parts = [part for change in self.changes for part in deletions.parts_of(change)]
            self.deletions = [part for part in parts if type(part) is deletions.Deletions]
            others = [part for part in parts if type(part) is not deletions.Deletions]
            self.keys = tuple(sorted([event.item.key for change in others for event in change]))

    def may_have(self, prefix: bytes) -> bool:
        if not self.is_full or any(change.with_prefix(prefix) for change in self.deletions):
            return True
        position = bisect_left(self.keys, prefix)
        return position < len(self.keys) and self.keys[position].startswith(prefix)


class History:
    """One member's record of the recent changes to the store. The record starts empty when the process starts, and
    whenever the member loads a snapshot.
    """

    def __init__(self, state: mvcc.State) -> None:
        self._blocks = [_Block(state.revision, state.keys)]
        self._revision = state.revision
        self._compacted = state.compacted
        self._size_bytes = 0
        self._last = (state.revision, state.keys)
        """The last revision that was rebuilt, and its keys. They are cached because the next read usually asks for
        the following revision.
        """

    @property
    def oldest_readable(self) -> int:
        """Return the oldest revision whose keys can still be read."""
        return max(self._blocks[0].revision, self._compacted)

    @property
    def oldest_complete(self) -> int:
        """Return the oldest revision from which all changes are known."""
        return max(self._blocks[0].revision + 1, self._compacted)

    def add(self, state: mvcc.State, events: Events, now: float, size_bytes: int = 0) -> None:
        """Add the changes of one command, if any. `now` is the monotonic time in seconds, and `size_bytes` is the
        size of the changes, if that is known.
        """
        self._compacted = state.compacted
        if events:
            block, size_bytes = self._blocks[-1], size_bytes or size(events)
            block.add(events, size_bytes, now)
            self._size_bytes += size_bytes
            self._revision = state.revision
            if block.is_full:
                self._blocks.append(_Block(state.revision, state.keys))
        while len(self._blocks) > 1 and self._is_over_limit(now):
            self._size_bytes -= self._blocks.pop(0).size_bytes
            if self._last[0] < (first := self._blocks[0]).revision:  # it would keep overwritten values in memory
                self._last = first.revision, first.before

    def prepend(self, earlier: History) -> None:
        """Take over the changes of an earlier history, if that history ends exactly where this one begins."""
        revision, blocks = earlier._revision, earlier._blocks
        if revision == self._blocks[0].revision:
            self._blocks[:0] = blocks
            self._size_bytes += sum(block.size_bytes for block in blocks)

    def keys_at(self, revision: int) -> tree.Tree[port.KeyValue] | None:
        """Return the keys as of `revision`, or None if that revision is compacted or in the future."""
        if not self.oldest_readable <= revision <= self._revision:
            return None
        block = self._blocks[self._block_index(revision)]
        position, keys = self._last if block.revision <= self._last[0] <= revision else (block.revision, block.before)
        changes = block.changes[position - block.revision : revision - block.revision]
        for events in itertools.chain.from_iterable(map(deletions.parts_of, changes)):
            if isinstance(events, deletions.Deletions):
                keys = keys.remove_all(events.keys)
                continue
            for event in events:
                item = event.item
                keys = keys.remove(item.key) if event.deleted else keys.put(item.key, item)
        self._last = revision, keys
        return keys

    def changes_since(self, revision: int, prefix: bytes) -> Iterator[Events] | None:
        """Return the changes to keys with this prefix at or after `revision`, as one sequence per revision. Return
        None if some of those changes were compacted.
        """
        return None if revision < self.oldest_complete else self._changes_since(revision, prefix)

    def _changes_since(self, revision: int, prefix: bytes) -> Iterator[Events]:
        first = self._block_index(revision - 1)
        for number in range(first, len(self._blocks)):
            block = self._blocks[number]
            if not block.may_have(prefix):
                continue
            for events in block.changes[max(revision - 1 - block.revision, 0) :]:
                if result := deletions.select(events, prefix):
                    yield result

    def _block_index(self, revision: int) -> int:
        """Return the index of the history block that contains the first change made after `revision`."""
        return max(bisect_right(self._blocks, revision, key=lambda block: block.revision) - 1, 0)

    def _is_over_limit(self, now: float) -> bool:
        first = self._blocks[0]
        has_enough_revisions = self._revision - self._blocks[1].revision >= limits.STORE_HISTORY_REVISIONS
        return (
            self._size_bytes > limits.STORE_HISTORY_BYTES
            or (has_enough_revisions and now - first.newest_s > limits.STORE_HISTORY_S)
            or self._blocks[1].revision < self._compacted
        )


def size(events: Iterable[port.Event]) -> int:
    """Return the number of bytes that these events count against the memory limits of the change history and the
    watch queues.
    """
    if type(events) is deletions.Deletions:  # `isinstance` is slow for an abstract base class
        return sum(map(len, events.keys)) + len(events) * DELETION_BYTES
    if type(events) is deletions.Joined:
        return sum(map(size, events.parts))
    total = 0
    for event in events:
        total += len(event.item.key) + len(event.item.value) + EVENT_BYTES
    return total
