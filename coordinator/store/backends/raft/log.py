"""Holds the in-memory part of the replicated log: the entries that follow the snapshot. This module does no I/O.

Invariants:

- Indexes increase by one from `prev`, without gaps.
- The caller must not truncate the log at a committed entry.
- An entry that shares its values with the state is returned with exactly the data that was appended.
- After entries are compacted, the log still knows where each of their last `TERMS` terms began.
"""

import bisect
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

NOOP: Final = 0
COMMAND: Final = 1
KINDS: Final = frozenset({NOOP, COMMAND})
TERMS: Final = 128  # number of remembered terms (one per election); they must fit into a snapshot's header


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A position in the Raft log, which consists of an index and the term of the entry at that index."""

    index: int
    term: int


NOTHING: Final = Position(0, 0)


def term_at_index(term_starts: Sequence[Position], index: int) -> int | None:
    """Return the term of the log entry at `index`. `term_starts` lists the position of the first entry of each term.
    Return None if `index` is before the first listed position.
    """
    after = bisect.bisect_right(term_starts, index, key=lambda one: one.index)
    return term_starts[after - 1].term if after else None


class Entry(msgspec.Struct, frozen=True, array_like=True):
    index: int
    term: int
    kind: int
    data: bytes

    @property
    def position(self) -> Position:
        return Position(self.index, self.term)


class _SharedEntry(msgspec.Struct, frozen=True):
    """An applied command whose data is rebuilt on demand, from the same values that the state holds."""

    index: int
    term: int
    size_bytes: int
    encode: Callable[[], bytes]


def _with_data(entry: Entry | _SharedEntry) -> Entry:
    return entry if isinstance(entry, Entry) else Entry(entry.index, entry.term, COMMAND, entry.encode())


def _size_bytes(entry: Entry | _SharedEntry) -> int:
    return len(entry.data) if isinstance(entry, Entry) else entry.size_bytes


class Log:
    """The Raft log entries that are in memory. They follow the position `prev`, which is the last entry that was
    removed by compaction.
    """

    def __init__(self, prev: Position, entries: Iterable[Entry] = ()) -> None:
        self.prev = prev
        self.min_retained_entries = 0
        """The minimum number of recent entries that compaction keeps, so that servers that are copying the store
        can continue from the log.
        """
        self._entries: list[Entry | _SharedEntry] = list(entries)
        self._removed: tuple[Position, ...] = (prev,)
        """The positions at which the terms of the compacted entries began, as far back as is known."""

    @property
    def entries(self) -> tuple[Entry, ...]:
        """Return all entries that are in memory."""
        return tuple(map(_with_data, self._entries))

    @property
    def last(self) -> Position:
        return Position(self._entries[-1].index, self._entries[-1].term) if self._entries else self.prev

    @property
    def last_index(self) -> int:
        return self.prev.index + len(self._entries)

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is not in memory."""
        position = index - self.prev.index
        if position > 0:
            return self._entries[position - 1].term if position <= len(self._entries) else None
        return None if position else self.prev.term

    def past_term(self, index: int) -> int | None:
        """Return the term of the entry at `index`, even if the entry has been compacted. Return None if the term is
        no longer known.
        """
        return self.term_at(index) if index >= self.prev.index else term_at_index(self._removed, index)

    def term_starts(self, index: int) -> tuple[Position, ...]:
        """Return the position of the first entry of each recent term, up to `index`. `index` must not be before
        `prev`.
        """
        term_starts = list(self._removed)
        after = 0
        while after < len(self._entries) and self._entries[after].index <= index:
            first = self._entries[after]
            if first.term != term_starts[-1].term:
                term_starts.append(Position(first.index, first.term))
            after = bisect.bisect_right(self._entries, first.term, lo=after, key=lambda one: one.term)
        return tuple(term_starts[-TERMS:])

    def restore_term_starts(self, terms: Sequence[Position]) -> None:
        """Restore the log's record of where each recent term began. `terms` comes from the header of a snapshot
        that ends at `prev`. If an older version wrote the snapshot, `terms` is empty and nothing changes.
        """
        if terms:
            self._removed = tuple(terms)

    def between(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the entries with first <= index <= last. All of them must be in memory."""
        assert first > self.prev.index, "compacted entries must not be requested"
        return tuple(map(_with_data, self._entries[first - self.prev.index - 1 : last - self.prev.index]))

    def size_bytes(self, first: int, last: int) -> int:
        """Return the size of the data of the entries that `between` would return."""
        return sum(map(_size_bytes, self._entries[first - self.prev.index - 1 : last - self.prev.index]))

    def batch(self, first: int, size_bytes: int, count: int) -> tuple[Entry, ...]:
        """Return a batch of entries that starts at `first`, limited to `count` entries and about `size_bytes`. If
        any entry is available, the batch has at least one.
        """
        chosen: list[Entry] = []
        size = 0
        start = first - self.prev.index - 1
        for entry in self._entries[start : start + count]:
            size += _size_bytes(entry)
            if chosen and size > size_bytes:
                break
            chosen.append(_with_data(entry))
        return tuple(chosen)

    def compaction_index(self, index: int, count: int, size_bytes: int) -> int:
        """Return the index up to which the log should be compacted after a snapshot at `index`.

        Compaction keeps the last `count` entries that the snapshot covers, or the last `min_retained_entries` if
        that number is larger. Fewer entries are kept if their total size would exceed `size_bytes`.
        """
        first, count = index, max(count, self.min_retained_entries)
        while first > max(self.prev.index, index - count):
            size_bytes -= _size_bytes(self._entries[first - self.prev.index - 1])
            if size_bytes < 0:
                break
            first -= 1
        return first

    def append(self, entries: Iterable[Entry]) -> None:
        for index, entry in enumerate(entries, self.last_index + 1):
            assert entry.index == index, "the log must have no gaps"
            self._entries.append(entry)

    def share_values(self, entry: Entry, encode: Callable[[], bytes]) -> None:
        """Keep `encode` in place of a command's data, provided that it reproduces the data exactly. If another
        version encoded the command, the bytes can differ, and the entry then stays unchanged.
        """
        if entry.index > self.prev.index and self.term_at(entry.index) == entry.term and encode() == entry.data:
            shared = _SharedEntry(entry.index, entry.term, len(entry.data), encode)
            self._entries[entry.index - self.prev.index - 1] = shared

    def truncate_from(self, index: int) -> None:
        """Remove the entry at `index` and all after it."""
        assert index > self.prev.index, "entries in a snapshot are committed and cannot be truncated"
        del self._entries[index - self.prev.index - 1 :]

    def compact(self, index: int) -> None:
        """Remove the entries up to `index`. Does nothing if they have already been removed."""
        term = self.term_at(index)
        if index > self.prev.index and term is not None:
            self._removed = self.term_starts(index)
            del self._entries[: index - self.prev.index]
            self.prev = Position(index, term)

    def replace(self, prev: Position, terms: Sequence[Position] = ()) -> None:
        """Replace the log with the leader's snapshot that ends at `prev`. `terms` lists the positions at which the
        snapshot's recent terms began.
        """
        if self.term_at(prev.index) == prev.term:
            self.compact(prev.index)
        else:
            self.prev = prev
            self._removed = (prev,)
            self._entries.clear()
        self.restore_term_starts(terms)
