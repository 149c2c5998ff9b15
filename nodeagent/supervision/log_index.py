"""Reads the index of a program's log. The index records when each chunk of output arrived and where each run of the
program begins.

The log itself contains only the program's output. The index is a separate file, `<log>.times`, that consists of
16-byte entries. The first entry holds the log's creation time (`birth`), and the number of bytes that the program
printed before this log file began (`position`). Each further entry describes one chunk. Bytes without an entry,
such as those from another writer, have no timestamp.
"""

import bisect
import os
import pathlib
import struct
from collections.abc import Iterator, Sequence
from typing import overload

import msgspec

SUFFIX = ".times"
ENTRY = struct.Struct("<IIQ")
HEAD = struct.Struct("<QQ")
_AT_ONCE = 4096 * ENTRY.size


class IndexEntry(msgspec.Struct, frozen=True, gc=False):
    """An index entry for a chunk of program output that arrived at one time. An entry of size 0 marks a start of
    the program.
    """

    start: int
    """The offset of the chunk in its log file."""
    size: int
    wall_ms: int

    @property
    def is_run_start(self) -> bool:
        return not self.size

    def covers(self, offset: int) -> bool:
        return self.start <= offset < self.start + self.size


def index_path(log: pathlib.Path) -> pathlib.Path:
    return log.with_name(log.name + SUFFIX)


class Index(Sequence[IndexEntry]):
    """The open index file of a program's log. Entries are read on demand, and an incomplete last entry is ignored."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        head = os.pread(descriptor, HEAD.size, 0)
        self.position, self.birth = HEAD.unpack(head) if len(head) == HEAD.size else (0, 0)
        """`position` is the number of bytes that the program printed before this log file began. `birth` is the
        log's creation time, which distinguishes the log from an earlier one with the same name.
        """
        self._near = 0
        self._count = max(0, os.fstat(descriptor).st_size - HEAD.size) // ENTRY.size

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, index: int) -> IndexEntry: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[IndexEntry]: ...
    def __getitem__(self, index: int | slice) -> IndexEntry | Sequence[IndexEntry]:
        if isinstance(index, slice):
            return [self[number] for number in range(*index.indices(self._count))]
        if not 0 <= index < self._count:
            raise IndexError(index)
        data = os.pread(self._descriptor, ENTRY.size, HEAD.size + index * ENTRY.size)
        return IndexEntry(*ENTRY.unpack(data)) if len(data) == ENTRY.size else IndexEntry(0, 0, 0)

    def when(self, offset: int) -> int | None:
        """Return when the byte at `offset` in the log was written, in milliseconds since 1970, or None if that is
        unknown.
        """
        for number in range(self._near, min(self._near + 2, self._count)):  # usually called for consecutive lines
            if self[number].covers(offset):
                self._near = number
                return self[number].wall_ms
        self._near = max(0, bisect.bisect_right(self, offset, key=lambda item: item.start) - 1)
        piece = self[self._near] if self._count else IndexEntry(0, 0, 0)
        return piece.wall_ms if piece.covers(offset) else None

    def since(self, wall_ms: int) -> int | None:
        """Return the log offset of the first output that arrived at or after the time `wall_ms`, or None if there
        is no such output.
        """
        after = bisect.bisect_left(self, wall_ms, key=lambda piece: piece.wall_ms)
        return self[after].start if after < self._count else None

    def beginnings(self) -> Iterator[int]:
        """Yield the log offset at which each run of the program begins, starting with the latest run."""
        end = self._count * ENTRY.size
        while end > 0:
            start = max(0, end - _AT_ONCE)
            block = os.pread(self._descriptor, end - start, HEAD.size + start)
            pieces = [IndexEntry(*item) for item in ENTRY.iter_unpack(block[: len(block) // ENTRY.size * ENTRY.size])]
            yield from (piece.start for piece in reversed(pieces) if piece.is_run_start)
            end = start
