"""Defines the format of the file that holds a local copy of the published keys. The file is a sequence of records,
and each record contains the changes of one snapshot.

Invariants:

- If a power cut leaves the last record incomplete, that record is ignored. The result is then the last snapshot
  that any reader saw.
- Damage to an earlier record is an error, because falling back to an older snapshot would show readers older data
  than they have already seen.
"""

import struct
import zlib

import msgspec

from tiercast import errors
from tiercast_core.propagation.keys import batch_signature, hash_tree, history, messages, snapshot

_SIZE_AND_CHECKSUM = struct.Struct(">II")
HEADER_BYTES = _SIZE_AND_CHECKSUM.size + 4  # followed by a checksum of its own


class Record(msgspec.Struct, frozen=True, array_like=True):
    head: bytes
    confirmed_wall: float
    patches: tuple[messages.Patch, ...]


_RECORD = msgspec.msgpack.Decoder(Record)


def encode(old: snapshot.Trees, new: snapshot.Snapshot, wall_offset: float) -> bytes:
    """Encode the difference between the previous keys (`old`) and the snapshot `new` as one file record.
    `wall_offset` is the wall-clock time minus the monotonic time.
    """
    patches = []
    for prefix, tree in new.trees.items():
        if changes := list(hash_tree.difference(old.get(prefix, hash_tree.EMPTY), tree)):
            puts = [entry for _, entry in changes if entry is not None]
            patches.append(messages.Patch(prefix, puts, [key for key, entry in changes if entry is None], []))
    body = msgspec.msgpack.encode(Record(new.signed, new.confirmed + wall_offset, tuple(patches)))
    return _header(len(body), zlib.crc32(body)) + body


def _header(size: int, checksum: int) -> bytes:
    fields = _SIZE_AND_CHECKSUM.pack(size, checksum)
    return fields + zlib.crc32(fields).to_bytes(4, "big")


def decode(
    data: bytes, wall_offset: float, past: history.History | None = None
) -> tuple[snapshot.Snapshot | None, bool]:
    """Read a file of published keys. Return its last snapshot, and whether the file ends with a complete record.

    If `past` is given, every snapshot in the file is added to that history. Raises `DamagedError` if a record
    before the last is corrupt.
    """
    start, last = 0, None
    while (body := _record_body_at(data, start)) is not None:
        try:
            record = _RECORD.decode(body)
            head = batch_signature.decode_unverified(record.head)
        except msgspec.DecodeError as error:
            raise _damaged_error(start) from error
        trees = snapshot.matching_trees(
            snapshot.apply_patches({} if last is None else last.trees, record.patches), head
        )
        if trees is None:
            raise _damaged_error(start)
        last = snapshot.Snapshot(head, record.head, trees, record.confirmed_wall - wall_offset)
        if past is not None:
            past.add(last)
        start += HEADER_BYTES + len(body)
    return last, start == len(data)


def _record_body_at(data: bytes, start: int) -> memoryview | None:
    """Return the body of the file record at offset `start`. Return None at the end of the file, or if the record is
    the last and is incomplete.
    """
    header = data[start : start + HEADER_BYTES]
    if len(header) < HEADER_BYTES:
        return None
    size, checksum = _SIZE_AND_CHECKSUM.unpack_from(header)
    if header != _header(size, checksum):
        if data[start + HEADER_BYTES :].strip(b"\0"):
            raise _damaged_error(start)
        return None
    end = start + HEADER_BYTES + size
    body = memoryview(data)[start + HEADER_BYTES : end]
    if len(body) == size and zlib.crc32(body) == checksum:
        return body
    if end < len(data) or (end == len(data) and not data.endswith(b"\0")):  # unwritten blocks read as zeros
        raise _damaged_error(start)
    return None


def _damaged_error(offset: int) -> errors.DamagedError:
    return errors.DamagedError(f"the local copy of the published keys is damaged at byte {offset}")
