"""Stores the file `newest` of the configuration cache with one disk sync per revision.

The file has three parts of equal size and a commit mark:

    | main copy | slot 0 | slot 1 | mark |

Write number N overwrites the main copy and slot N % 2, and syncs once. It then puts N into the mark without a sync. A
power cut can therefore tear only these two copies, and only while the mark is below N. "The configuration cache" in
docs/design/reliability.md explains how a reader tells a torn write from later damage.

The whole file is also an ordinary state file: a header with a CRC-32, and a MessagePack array. The
main copy begins with that array, and everything after it is one further item. Each copy
and the mark has a fixed length and ends with its own CRC-32. Replacing such a block never changes the CRC-32 of the
whole file, so the header stays valid.

Invariants:

- After `SlotFile.write` has returned, a power cut leaves the new payload. An earlier power cut leaves the old or the
  new payload.
- `parse` never returns a payload that is older than the mark.
- An earlier release reads the main copy, or finds the file damaged. It never reads a slot.
"""

import struct
import zlib
from collections.abc import Callable
from typing import NamedTuple

from tiercast import errors
from tiercast_core import effects

_BLOCK_BYTES = 4096  # parts share no block of the file system, so a write never touches the other slot
_HEADER_BYTES = 8  # the header of a state file; each slot leaves as many bytes unused
_REST = struct.Struct(">BI")  # the start of the last item: MessagePack's type "bin 32", and the number of bytes
_BIN_32 = 0xC6
_SHORT_ARRAYS = range(0x90, 0x9F)  # the first byte of a MessagePack array that has room for one more item
_TRAILER = struct.Struct(">QI")  # the number of the write, and the size of the payload
_NUMBER_BYTES, _CRC_BYTES = 8, 4
_MARK_BYTES = _NUMBER_BYTES + _CRC_BYTES
_OVERHEAD_BYTES = _HEADER_BYTES + _REST.size + _TRAILER.size + _CRC_BYTES
_HEADROOM = 1.25  # a new file has room for a payload that is this many times larger
_OVERSIZE = 4  # a file with this many times the necessary size is replaced, because each write fills whole parts


class Parsed(NamedTuple):
    """The newest payload in a file, and the condition of that file."""

    payload: bytes
    number: int
    part_bytes: int
    is_whole: bool
    """Whether the file is exactly as a complete write leaves it, apart from its header."""


class SlotFile:
    """Writes one file, in place if possible. A payload must be a MessagePack array of fewer than 15 items."""

    def __init__(self, disk: effects.InPlaceDisk, name: str, add_header: Callable[[bytes], bytes]) -> None:
        self._disk, self._name, self._add_header = disk, name, add_header
        self._file: effects.InPlaceFile | None = None
        self._number = self._part_bytes = 0

    def resume(self, parsed: Parsed) -> None:
        """Continue with the existing file, which must be whole."""
        self._file = self._disk.open_in_place(self._name)
        self._number, self._part_bytes = parsed.number, parsed.part_bytes

    def repair(self, payload: bytes) -> None:
        """Replace a file that is not whole. Raises `OSError` on failure."""
        if (file := self._disk.open_in_place(self._name)) is not None:
            file.sync()  # a killed process may have left the payload in memory, and a full disk prevents a new file
        self._replace(payload)

    def write(self, payload: bytes) -> None:
        """Replace the payload durably. After an `OSError`, the file has the old or the new payload."""
        file, self._file = self._file, None  # after a failure, the next write starts with a new file
        size, number = self._part_bytes, self._number + 1
        fits = len(payload) + _OVERHEAD_BYTES <= size < _OVERSIZE * _part_bytes_for(payload)
        if file is None or not fits or not file.is_current():
            self._replace(payload)
            return
        copy = _encode_copy(payload, number, size)
        file.write(_HEADER_BYTES, copy)
        file.write(_HEADER_BYTES + (1 + number % 2) * size, copy)
        file.sync()
        file.write(3 * size, _encode_mark(number))
        self._file, self._number = file, number

    def _replace(self, payload: bytes) -> None:
        size = _part_bytes_for(payload)
        parts = bytes(_HEADER_BYTES).join([_encode_copy(payload, 0, size)] * 3)
        self._disk.write(self._name, self._add_header(parts + _encode_mark(0)))
        self.resume(Parsed(payload, 0, size, is_whole=True))


def parse(data: bytes) -> Parsed | None:
    """Return the newest payload in a file. Return None if it has no intact copy, as in a file of another format.
    Raises `DamagedError` if damage may have destroyed a newer payload.
    """
    size, excess = divmod(len(data) - _MARK_BYTES, 3)
    if excess or size <= 0 or size % _BLOCK_BYTES:
        return None
    main, *slots = copies = [_decode_copy(data[part * size + _HEADER_BYTES : (part + 1) * size]) for part in range(3)]
    if not any(copies):
        return None
    newest = number, payload = max(filter(None, copies))
    mark = _strip_crc(data[3 * size :])
    committed = None if mark is None else int.from_bytes(mark, "big")
    # Without the mark, a single slot proves nothing, because the other slot may have been newer.
    is_newest = bool(main or all(slots)) if committed is None else number >= committed
    if not is_newest:
        raise errors.DamagedError("the newest copies are damaged")
    is_whole = all(slots) and main == slots[number % 2] == newest and committed == number
    return Parsed(payload, number, size, is_whole)


def _part_bytes_for(payload: bytes) -> int:
    return (int((len(payload) + _OVERHEAD_BYTES) * _HEADROOM) // _BLOCK_BYTES + 1) * _BLOCK_BYTES


def _encode_copy(payload: bytes, number: int, part_bytes: int) -> bytes:
    assert payload[0] in _SHORT_ARRAYS
    rest_bytes = 3 * part_bytes + _MARK_BYTES - _HEADER_BYTES - len(payload) - _REST.size
    padding = bytes(part_bytes - _OVERHEAD_BYTES - len(payload))
    array = (bytes((payload[0] + 1,)), payload[1:], _REST.pack(_BIN_32, rest_bytes))
    return _append_crc(b"".join((*array, padding, _TRAILER.pack(number, len(payload)))))


def _decode_copy(data: bytes) -> tuple[int, bytes] | None:
    """Return the number of the write and the payload, or None if the copy is torn or damaged."""
    copy = _strip_crc(data)
    if copy is None or copy[0] - 1 not in _SHORT_ARRAYS:
        return None
    number, size = _TRAILER.unpack(copy[-_TRAILER.size :])
    return number, bytes((copy[0] - 1,)) + copy[1:size]


def _encode_mark(number: int) -> bytes:
    return _append_crc(number.to_bytes(_NUMBER_BYTES, "big"))


def _append_crc(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(_CRC_BYTES, "little")  # only this byte order keeps the file's CRC constant


def _strip_crc(data: bytes) -> bytes | None:
    content = data[:-_CRC_BYTES]
    return content if _append_crc(content) == data else None
