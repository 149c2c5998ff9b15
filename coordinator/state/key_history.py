"""Defines the stored form of the history of users' keys. This module does no I/O.

A record that is written in the same transaction as its change cannot contain the revision, which is not known yet. The
revision of such a record is the `mod_revision` of its own store key.
"""

import enum
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from coordinator.state import keys
from coordinator.store import commands, port

ENTRIES: Final = keys.KV_HISTORY + b"entries/"
DELETIONS: Final = keys.KV_HISTORY + b"deletions/"
VALUES: Final = keys.KV_HISTORY + b"values/"
HORIZONS: Final = keys.KV_HISTORY + b"horizons/"
SECTIONS: Final = b"/kv-section/"
"""Starts the `Entry.key` of a single section, which is no key of the store. Releases before 0.13.0 do not show it."""
_SEPARATOR: Final = b"\xff"  # between a folder and a selector, which are UTF-8
INLINE_BYTES: Final = 1024 * 1024  # a larger value has a store key of its own, so that no record is too large


class Type(enum.StrEnum):
    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"
    GAP = "gap"
    """Changes may be missing at this place."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change of a key."""

    key: bytes
    type: Type
    time: float
    account: str = ""
    """Who has made the change, or an empty string if that is unknown."""
    value: bytes | None = b""
    """None if the value is stored under `value_key`."""
    lease: int = 0
    revision: int = 0
    step: int = 0
    """If above 0, the revision of the change is unknown, and the entry is this many places after `revision`."""
    is_late: bool = False
    """Whether `time` says only when the change was noticed."""


class SectionVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of an entry of a single section."""

    number: int
    """Counts the section's entries from 1, and so shows whether older ones have been removed."""
    action: str
    """As in `site_values.SectionChange`, or empty if an earlier write may have made the change."""
    rank: float
    """Sorts the sections of a folder."""
    text: bytes
    """The section as JSON, or empty after its removal."""


class Deletion(msgspec.Struct, frozen=True, array_like=True):
    """Says who has deleted ranges of keys. The record exists until each deleted key has its entry."""

    ranges: tuple[port.KeyRange, ...]
    """The end of a single key's range is empty."""
    time: float
    account: str
    is_purge: bool = False
    """Whether the histories of the keys are to be removed instead."""
    revision: int = 0

    def covers(self, key: bytes) -> bool:
        return any(start <= key < end if end else key == start for start, end in self.ranges)


class Cause(enum.StrEnum):
    LISTED = "listed"
    DROPPED = "dropped"
    PURGED = "purged"


class Horizon(msgspec.Struct, frozen=True, array_like=True):
    """Says that the histories of a range of keys may lack whole keys before a revision and before a time."""

    cause: Cause
    start: bytes
    end: bytes
    revision: int
    time: float
    seen: int
    """A revision that the store had reached at `time`."""


class Stamp(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The start of an `Entry`, which can be decoded without copying the value."""

    key: bytes
    type: str
    time: float


HORIZON: Final = msgspec.msgpack.Decoder(Horizon)
STAMP: Final = msgspec.msgpack.Decoder(Stamp)
ENTRY: Final = msgspec.msgpack.Decoder(Entry)
SECTION_VERSION: Final = msgspec.msgpack.Decoder(SectionVersion)
DELETION: Final = msgspec.msgpack.Decoder(Deletion)
encode: Final = msgspec.msgpack.Encoder().encode


def value_key(entry_key: bytes) -> bytes:
    return VALUES + entry_key.removeprefix(ENTRIES)


def section_key(sections_key: bytes, selector: str) -> bytes:
    """Return the `Entry.key` of one section, given the store key of all sections of its folder."""
    return SECTIONS + sections_key.removeprefix(keys.KV_SECTIONS) + _SEPARATOR + selector.encode()


def split_section_key(key: bytes) -> tuple[bytes, str]:
    folder, _, selector = key.removeprefix(SECTIONS).partition(_SEPARATOR)
    return keys.KV_SECTIONS + folder, selector.decode()


def entry_puts(store_key: bytes, entry: Entry) -> tuple[commands.Put, ...]:
    """Return the operations that store an entry. The entry itself comes last."""
    if entry.value is None or len(entry.value) <= INLINE_BYTES:
        return (commands.Put(store_key, encode(entry)),)
    without_value = msgspec.structs.replace(entry, value=None)
    return commands.Put(value_key(store_key), entry.value), commands.Put(store_key, encode(without_value))


def concerns(record: port.KeyValue, prefix: bytes) -> bool:
    """Return whether a stored entry belongs to a key with a prefix, or a stored deletion may add such an entry."""
    if record.key.startswith(ENTRIES):
        return ENTRY.decode(record.value).key.startswith(prefix)
    deletion = DELETION.decode(record.value)
    overlaps = deletion.covers(prefix) or any(start.startswith(prefix) for start, _end in deletion.ranges)
    return overlaps and not deletion.is_purge


def with_explicit_revisions(items: Iterable[port.KeyValue]) -> Iterator[port.KeyValue]:
    """Yield a store's items for a copy in which every key gets a new revision, as in a restore into etcd."""
    for item in items:
        if not item.key.startswith((ENTRIES, DELETIONS)):
            yield item
            continue
        record = ENTRY.decode(item.value) if item.key.startswith(ENTRIES) else DELETION.decode(item.value)
        explicit = msgspec.structs.replace(record, revision=record.revision or item.mod_revision)
        yield msgspec.structs.replace(item, value=encode(explicit))
