"""Gives every item that the client returns the name of its key.

The API encodes a key in base64 whenever it encodes the value, but a program needs the same `item.key` for every value.
"""

from typing import Any, TypeVar

import msgspec

from tiercast.api import binary_items, kv

_Listing = TypeVar("_Listing", kv.Ranged, kv.Response, kv.LocalKeys)
_Batch = TypeVar("_Batch", kv.Watched, kv.LocalChanges)


class NamedItem(kv.Item, frozen=True, kw_only=True):
    """An item whose `encoding` applies only to its value."""

    @property
    def name(self) -> str:
        return self.key


class NamedBinaryItem(binary_items.BinaryItem, frozen=True, kw_only=True):
    """Stands for a `NamedItem`, and equals it."""

    @property
    def name(self) -> str:
        return self.key

    def _to_named(self) -> NamedItem:
        return NamedItem(**dict[str, Any](msgspec.structs.asdict(self), value=self.value))

    def __eq__(self, other: object) -> bool:
        return self._to_named() == other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._to_named())


class NamedEntry(kv.HistoryEntry, frozen=True, kw_only=True):
    """An entry of a history whose `encoding` applies only to its value."""

    @property
    def name(self) -> str:
        return self.key


def entry_with_name(entry: kv.HistoryEntry) -> kv.HistoryEntry:
    return NamedEntry(**dict[str, Any](msgspec.structs.asdict(entry), key=entry.name)) if entry.encoding else entry


def name_listing_keys(listing: _Listing) -> _Listing:
    """Return the result of a read with the names of its keys."""
    return msgspec.structs.replace(listing, items=tuple(map(with_name, listing.items)))


def name_batch_keys(batch: _Batch) -> _Batch:
    """Return a batch of changes with the names of its keys."""
    events = tuple(
        msgspec.structs.replace(
            event, item=with_name(event.item), previous=event.previous and with_name(event.previous)
        )
        for event in batch.events
    )
    return msgspec.structs.replace(batch, events=events)


def read_binary_item(body: bytes) -> kv.Item | None:
    """Return the item in the response to a get, or None if the response is JSON."""
    if (fields := binary_items.decode(body)) is None:
        return None
    return NamedBinaryItem(**dict[str, Any](fields, key=kv.Pair(key=fields["key"], encoding=fields["encoding"]).name))


def with_name(item: kv.Item) -> kv.Item:
    return NamedItem(**dict[str, Any](msgspec.structs.asdict(item), key=item.name)) if item.encoding else item
