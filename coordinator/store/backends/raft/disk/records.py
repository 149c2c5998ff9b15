"""Defines the format of a record in the store's files: framing, checksum and damage detection. This module does no
I/O.

A record consists of these fields: a magic number, the CRC-32 of the remaining fields, length, kind, number (usually
a log index), term, base and payload. `base` is the file offset up to which everything had been synced when the
record was written. Every journal file has its own checksum salt, so a value that contains a copy of a journal is
never mistaken for records.

Invariant: an invalid record normally counts as an incomplete write that was never acknowledged. However, if a later
valid record has a `base` beyond the invalid record, then acknowledged data is damaged and the file must not be
used.
"""

import struct
import zlib
from typing import Final, NamedTuple

MAGIC: Final = b"tcR1"
_CHECKED: Final = struct.Struct("<IBQQQ")
_LEAD: Final = struct.Struct("<4sI")
HEAD_BYTES: Final = _LEAD.size + _CHECKED.size

# Record kinds. These numbers are stored in files and must never change.
HEADER: Final = 1
ENTRY: Final = 2
TRUNCATE: Final = 3
HARD_STATE: Final = 4
CHUNK: Final = 5
END: Final = 6
SNAPSHOT_INSTALLED: Final = 7


class Record(NamedTuple):
    kind: int
    number: int
    term: int
    payload: bytes


class DecodedRecord(NamedTuple):
    """A valid record, and the offset at which it ends."""

    record: Record
    end: int


class Damage(NamedTuple):
    """The file offset of an invalid record. `acknowledged` says whether the damage affects data that had been
    acknowledged.
    """

    offset: int
    acknowledged: bool


def encode(record: Record, salt: int, base: int) -> bytes:
    """Encode a record as bytes."""
    return encode_parts(record, salt, base, b"")[0]


def encode_parts(record: Record, salt: int, base: int, more: bytes) -> tuple[bytes, bytes]:
    """Encode a record without copying its large payload. The payload consists of `record.payload` followed by
    `more`. Return two buffers to be written in order: the start of the encoded record, and `more` itself.
    """
    size = len(record.payload) + len(more)
    checked = _CHECKED.pack(size, record.kind, record.number, record.term, base) + record.payload
    crc = zlib.crc32(more, zlib.crc32(checked, salt))
    return b"".join((_LEAD.pack(MAGIC, crc), checked)), more


def total_bytes(head: bytes) -> int:
    """Return the size that a record claims to have, given its first `HEAD_BYTES`."""
    return HEAD_BYTES + (_CHECKED.unpack_from(head, _LEAD.size)[0] if len(head) == HEAD_BYTES else 0)


def read(data: bytes, offset: int, salt: int) -> DecodedRecord | None:
    """Return the record at `offset`, or None if there is no valid record there."""
    result = _read(data, offset, salt)
    return result[0] if result else None


def find_damage(data: bytes, offset: int, salt: int) -> Damage | None:
    """Determine whether the invalid record at `offset` is an incomplete last write or damage to acknowledged data.
    Return None if the rest of the file is empty or contains only zeros.
    """
    if not data[offset:].strip(b"\0"):
        return None
    position = data.find(MAGIC, offset)
    while position >= 0:
        result = _read(data, position, salt)
        if result and result[1] > offset:
            return Damage(offset, acknowledged=True)
        position = data.find(MAGIC, position + 1)
    return Damage(offset, acknowledged=False)


def _read(data: bytes, offset: int, salt: int) -> tuple[DecodedRecord, int] | None:
    """Decode the record at `offset`, or return None if there is no valid record there. The result also includes the
    record's `base` field, which says how much of the file was already synced when the record was written.
    """
    body = offset + HEAD_BYTES
    if body > len(data):
        return None
    magic, crc = _LEAD.unpack_from(data, offset)
    length, kind, number, term, base = _CHECKED.unpack_from(data, offset + _LEAD.size)
    end = body + length
    if magic != MAGIC or end > len(data):
        return None
    if zlib.crc32(memoryview(data)[offset + _LEAD.size : end], salt) != crc:
        return None
    return DecodedRecord(Record(kind, number, term, data[body:end]), end), base
