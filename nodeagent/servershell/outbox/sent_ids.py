"""Remembers which entry each recent ID of a sender has produced, so that a repeated `send` appends nothing.

A record is written before its entry, but without a sync. To outlast a power cut, a record is also stored with its entry
until the next `sync`, and `restore` takes it from there. A crash or a failed write can leave records without entries,
but only at the end of the file, where they are ignored and later overwritten.
"""

import collections
import hashlib
import struct
import zlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

from nodeagent.servershell.outbox import files
from tiercast_core.host import disk
from tiercast_core.propagation.outbox import messages

_ID_BYTES, _CHECKSUM_BYTES = 16, 4
_FIELDS = struct.Struct(f">{_ID_BYTES}s8s8sQ")  # the digests of the ID and the value, and the entry's position
_RECORD_BYTES = _FIELDS.size + _CHECKSUM_BYTES


class EarlierEntry(NamedTuple):
    """The entry that an ID has produced."""

    position: messages.Position
    has_same_value: bool


class SentIds:
    """One file of IDs. The methods block, and raise `OSError` on failure."""

    def __init__(
        self,
        folder: disk.DirectoryDisk,
        name: str,
        exists: Callable[[messages.Position], bool],
        *,
        kept: int,
        is_durable: bool,
    ) -> None:
        """Read the newest `kept` IDs. `exists` says whether the outbox has got as far as a position. `is_durable`
        says whether the IDs must outlast a power cut.
        """
        self._folder, self._name, self._kept, self._is_durable = folder, name, kept, is_durable
        self._records: collections.OrderedDict[bytes, bytes] = collections.OrderedDict()
        data = folder.read(name) or b""
        self._written_bytes, self._lacks_records = len(data), False
        end = len(data) - len(data) % _RECORD_BYTES
        while end and not (_is_intact(last := data[end - _RECORD_BYTES : end]) and exists(_position(last))):
            end -= _RECORD_BYTES
        self._size_bytes = max(0, end - kept * _RECORD_BYTES)
        self.commit([data[at : at + _RECORD_BYTES] for at in range(self._size_bytes, end, _RECORD_BYTES)])

    def find(self, sender_id: str, value: bytes) -> EarlierEntry | None:
        record = self._records.get(_digest(sender_id.encode()))
        if record is None:
            return None
        return EarlierEntry(_position(record), _FIELDS.unpack_from(record)[1] == _digest(value)[:8])

    def restore(self, records: Sequence[bytes]) -> None:
        """Add those of the newest records that a power cut has removed from the file."""
        lost = [
            record
            for record in records[-self._kept :]
            if self._records.get(record[:_ID_BYTES]) != record and _is_intact(record)
        ]
        self._remember(lost)
        self._lacks_records |= bool(lost)

    def sync(self) -> None:
        """Make all records durable."""
        if self._lacks_records:
            self._replace_file()
            return
        self._lacks_records = True  # after a failed sync, a second one proves nothing
        files.write_at(f"{self._folder.root}/{self._name}", 0, b"", is_durable=True)
        self._lacks_records = False

    def _replace_file(self) -> None:
        self._lacks_records = True
        self._folder.write(self._name, b"".join(self._records.values()))
        self._size_bytes = self._written_bytes = len(self._records) * _RECORD_BYTES
        self._lacks_records = False

    def write(self, entries: Sequence[tuple[str, bytes, messages.Position]]) -> list[bytes]:
        """Write the IDs of entries that are about to be appended. Pass the result to `commit` once they have been."""
        records = [_record(*entry) for entry in entries if entry[0]]
        if not records:
            return []
        if self._lacks_records or not 0 < self._size_bytes < 2 * self._kept * _RECORD_BYTES:
            self._replace_file()
        # A record without an entry must not reappear after a power cut, once it is no longer at the end.
        is_overwriting = self._written_bytes > self._size_bytes
        self._written_bytes = max(self._written_bytes, self._size_bytes + len(records) * _RECORD_BYTES)
        files.write_at(
            f"{self._folder.root}/{self._name}",
            self._size_bytes,
            b"".join(records),
            is_durable=self._is_durable and is_overwriting,
        )
        return records

    def commit(self, records: Sequence[bytes]) -> None:
        self._size_bytes += len(records) * _RECORD_BYTES
        self._remember(records)

    def _remember(self, records: Sequence[bytes]) -> None:
        self._records.update((record[:_ID_BYTES], record) for record in records if _is_intact(record))
        while len(self._records) > self._kept:
            self._records.popitem(last=False)


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_ID_BYTES]


def _checksum(fields: bytes) -> bytes:
    return zlib.crc32(fields).to_bytes(_CHECKSUM_BYTES, "big")


def _record(sender_id: str, value: bytes, position: messages.Position) -> bytes:
    fields = _FIELDS.pack(_digest(sender_id.encode()), _digest(value), bytes.fromhex(position.run), position.number)
    return fields + _checksum(fields)


def _is_intact(record: bytes) -> bool:
    return _checksum(record[: _FIELDS.size]) == record[_FIELDS.size :]


def _position(record: bytes) -> messages.Position:
    _id, _value, run, number = _FIELDS.unpack_from(record)
    return messages.Position(run.hex(), number)
