"""Represents the events of a large deletion by its keys alone.

Building an event for each of many thousand keys would block the store. Each reader therefore builds the events that it
reads, and can pause in between.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final, overload

from coordinator.store import commands, port

MANY_KEYS: Final = 256  # the events of fewer keys are built at once


class Deletions(Sequence[port.Event]):
    """The events of sorted keys that were all deleted at one revision."""

    __slots__ = ("keys", "revision")

    def __init__(self, keys: Sequence[bytes], revision: int) -> None:
        self.keys = keys
        self.revision = revision

    def __len__(self) -> int:
        return len(self.keys)

    @overload
    def __getitem__(self, index: int) -> port.Event: ...
    @overload
    def __getitem__(self, index: slice) -> "Deletions": ...
    def __getitem__(self, index: int | slice) -> "port.Event | Deletions":
        if isinstance(index, slice):
            return Deletions(self.keys[index], self.revision)
        return event(self.keys[index], self.revision)

    def __iter__(self) -> Iterator[port.Event]:
        return (event(key, self.revision) for key in self.keys)

    def with_prefix(self, prefix: bytes, *, exact: bool = False) -> "Deletions":
        """Return the deletions of the keys that have the prefix, or with `exact`, of the key that equals it."""
        end_key = prefix + b"\0" if exact else commands.prefix_end(prefix)
        start = bisect_left(self.keys, prefix)
        end = bisect_left(self.keys, end_key, start) if end_key else len(self)
        return self if end - start == len(self) else self[start:end]


def event(key: bytes, revision: int) -> port.Event:
    """Return the event for the deletion of a key."""
    return port.Event(port.KeyValue(key, b"", 0, revision, 0), True)


def events(keys: Sequence[bytes], revision: int) -> Sequence[port.Event]:
    """Return the events for the deletion of sorted keys."""
    deleted = Deletions(keys, revision)
    return deleted if len(keys) >= MANY_KEYS else tuple(deleted)


def select(changes: Sequence[port.Event], prefix: bytes, *, exact: bool = False) -> Sequence[port.Event]:
    """Return the events of the keys that have the prefix, or with `exact`, of the key that equals it."""
    if isinstance(changes, Deletions):
        return changes.with_prefix(prefix, exact=exact)
    if exact:
        return [change for change in changes if change.item.key == prefix]
    return [change for change in changes if change.item.key.startswith(prefix)]
