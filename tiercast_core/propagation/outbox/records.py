"""Encodes the entries in an outbox's files.

Each record begins with its run's name, and has a checksum. A reader can therefore find the records that follow a
damaged one, and never takes a part of a value for a record of this run.

A record may be preceded by the sender's ID of its entry, so that one sync stores both.
"""

import struct
import zlib
from typing import NamedTuple

_FIELDS = struct.Struct(">QdI")  # the entry's number, its time and the size of its value
_MARK_BYTES, _CHECKSUM_BYTES = 8, 4
OVERHEAD_BYTES = _MARK_BYTES + _CHECKSUM_BYTES + _FIELDS.size
SENDER_BYTES = 44
_MARK_IN_SENDER = 24  # the offset of the run's name


class Entry(NamedTuple):
    number: int
    written: float
    """When the server accepted the entry, as Unix time."""
    value: bytes
    sender: bytes = b""
    """The record of `sent_ids` for the sender's ID, if there is one. It has its own checksum."""


def encode(run: str, entry: Entry) -> bytes:
    body = _FIELDS.pack(entry.number, entry.written, len(entry.value)) + entry.value
    return entry.sender + bytes.fromhex(run) + zlib.crc32(body).to_bytes(_CHECKSUM_BYTES, "big") + body


def decode(run: str, data: bytes) -> tuple[list[Entry], bool]:
    """Return the intact entries of a file, and whether the file is damaged. A last record that is cut short, or
    that ends in zeros, is what a power cut leaves of a write that was never acknowledged, and is no damage.
    """
    mark, entries, view = bytes.fromhex(run), list[Entry](), memoryview(data)
    offset = end = 0
    is_damaged = False
    while 0 <= (offset := data.find(mark, offset)) <= len(data) - OVERHEAD_BYTES:
        body, value = offset + _MARK_BYTES + _CHECKSUM_BYTES, offset + OVERHEAD_BYTES
        number, written, size_bytes = _FIELDS.unpack_from(data, body)
        checksum = int.from_bytes(data[offset + _MARK_BYTES : body], "big")
        if value + size_bytes > len(data) or zlib.crc32(view[body : value + size_bytes]) != checksum:
            offset += 1
            continue
        has_sender = offset - end >= SENDER_BYTES and _is_sender(data, offset - SENDER_BYTES, mark)
        sender = data[offset - SENDER_BYTES : offset] if has_sender else b""
        is_damaged = is_damaged or offset - len(sender) != end
        entries.append(Entry(number, written, data[value : value + size_bytes], sender))
        offset = end = value + size_bytes
    if not data.startswith(mark, end) and _is_sender(data, end, mark):
        end += SENDER_BYTES
    return entries, is_damaged or _is_whole_record(data[end:].rstrip(b"\0"))


def _is_sender(data: bytes, offset: int, mark: bytes) -> bool:
    return data.startswith(mark, offset + _MARK_IN_SENDER)


def _is_whole_record(tail: bytes) -> bool:
    if len(tail) < OVERHEAD_BYTES:
        return False
    size_bytes: int = _FIELDS.unpack_from(tail, _MARK_BYTES + _CHECKSUM_BYTES)[2]
    return len(tail) >= OVERHEAD_BYTES + size_bytes or size_bytes > 2**24
