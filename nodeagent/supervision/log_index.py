"""The index next to a program's log. It records when each chunk of output arrived and where each run begins.

The log itself contains only the program's output. `<log>.times` consists of 16-byte entries. The first holds the
log's `position` in the program's whole output and its creation time (`birth`). One entry for each chunk follows.
Bytes without an entry, such as those of another writer, have no timestamp.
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


class Piece(msgspec.Struct, frozen=True, gc=False):
    """A chunk of bytes that arrived together. An empty chunk marks the beginning of a run."""

    start: int
    """The offset of the chunk in its log file."""
    size: int
    wall_ms: int

    @property
    def begins(self) -> bool:
        return not self.size

    def covers(self, offset: int) -> bool:
        return self.start <= offset < self.start + self.size


def beside(log: pathlib.Path) -> pathlib.Path:
    return log.with_name(log.name + SUFFIX)


class Index(Sequence[Piece]):
    """An open index, read on demand; an incomplete last entry is ignored."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        head = os.pread(descriptor, HEAD.size, 0)
        self.position, self.birth = HEAD.unpack(head) if len(head) == HEAD.size else (0, 0)
        """`position` is the offset of the file's first byte in the program's whole output. `birth` distinguishes
        this log from an earlier one with the same name.
        """
        self._near = 0
        self._count = max(0, os.fstat(descriptor).st_size - HEAD.size) // ENTRY.size

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, index: int) -> Piece: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Piece]: ...
    def __getitem__(self, index: int | slice) -> Piece | Sequence[Piece]:
        if isinstance(index, slice):
            return [self[number] for number in range(*index.indices(self._count))]
        if not 0 <= index < self._count:
            raise IndexError(index)
        data = os.pread(self._descriptor, ENTRY.size, HEAD.size + index * ENTRY.size)
        return Piece(*ENTRY.unpack(data)) if len(data) == ENTRY.size else Piece(0, 0, 0)

    def when(self, offset: int) -> int | None:
        """Return when the byte at this offset arrived, in milliseconds since 1970, or None if that is unknown."""
        for number in range(
            self._near, min(self._near + 2, self._count)
        ):  # usually called for consecutive lines
            if self[number].covers(offset):
                self._near = number
                return self[number].wall_ms
        self._near = max(0, bisect.bisect_right(self, offset, key=lambda item: item.start) - 1)
        piece = self[self._near] if self._count else Piece(0, 0, 0)
        return piece.wall_ms if piece.covers(offset) else None

    def since(self, wall_ms: int) -> int | None:
        """Return the offset of the first chunk that arrived at or after this time, or None if there is none."""
        after = bisect.bisect_left(self, wall_ms, key=lambda piece: piece.wall_ms)
        return self[after].start if after < self._count else None

    def beginnings(self) -> Iterator[int]:
        """Yield the offsets at which runs begin, the latest first."""
        end = self._count * ENTRY.size
        while end > 0:
            start = max(0, end - _AT_ONCE)
            block = os.pread(self._descriptor, end - start, HEAD.size + start)
            pieces = [
                Piece(*item) for item in ENTRY.iter_unpack(block[: len(block) // ENTRY.size * ENTRY.size])
            ]
            yield from (piece.start for piece in reversed(pieces) if piece.begins)
            end = start
