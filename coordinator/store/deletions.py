"""Represents the events of a large deletion by its keys alone.

Building an event for each of many thousand keys would block the store. Each reader therefore builds the events that it
reads, and can pause in between.
"""

import itertools
import operator
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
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
    def __getitem__(self, index: slice) -> Deletions: ...
    def __getitem__(self, index: int | slice) -> port.Event | Deletions:
        if isinstance(index, slice):
            return Deletions(self.keys[index], self.revision)
        return event(self.keys[index], self.revision)

    def __iter__(self) -> Iterator[port.Event]:
        return (event(key, self.revision) for key in self.keys)

    def with_prefix(self, prefix: bytes, *, exact: bool = False) -> Deletions:
        """Return the deletions of the keys that have the prefix, or with `exact`, of the key that equals it."""
        end_key = prefix + b"\0" if exact else commands.prefix_end(prefix)
        start = bisect_left(self.keys, prefix)
        end = bisect_left(self.keys, end_key, start) if end_key else len(self)
        return self if end - start == len(self) else self[start:end]


class Joined(Sequence[port.Event]):
    """The events of several `parts` in a row, of which at least one is a `Deletions`."""

    __slots__ = ("_starts", "parts")

    def __init__(self, parts: Sequence[Sequence[port.Event]]) -> None:
        self.parts = parts
        self._starts = [0, *itertools.accumulate(map(len, parts))]

    def __len__(self) -> int:
        return self._starts[-1]

    @overload
    def __getitem__(self, index: int) -> port.Event: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[port.Event]: ...
    def __getitem__(self, index: int | slice) -> port.Event | Sequence[port.Event]:
        wanted = range(len(self))[index]
        if isinstance(wanted, int):
            return self[wanted : wanted + 1][0]
        assert wanted.step == 1, "events are read in order"
        return join(
            [
                part[max(wanted.start - start, 0) : max(wanted.stop - start, 0)]
                for start, part in zip(self._starts, self.parts, strict=False)
            ]
        )

    def __iter__(self) -> Iterator[port.Event]:
        return itertools.chain.from_iterable(self.parts)


_DEFERRED: Final = frozenset({Deletions, Joined})


def parts_of(changes: Sequence[port.Event]) -> Sequence[Sequence[port.Event]]:
    """Return consecutive parts of the events, none of which is a `Joined`."""
    return changes.parts if type(changes) is Joined else (changes,)


def join(sequences: Sequence[Sequence[port.Event]]) -> Sequence[port.Event]:
    """Concatenate sequences of events without building the events of a large deletion."""
    if _DEFERRED.isdisjoint(map(type, sequences)):
        return tuple(itertools.chain.from_iterable(sequences))
    parts: list[Sequence[port.Event]] = []
    for kind, group in itertools.groupby((part for one in sequences for part in parts_of(one) if part), type):
        run = list(group)
        parts += run if kind is Deletions else [tuple(itertools.chain.from_iterable(run))]
    return Joined(parts) if len(parts) > 1 else next(iter(parts), ())


def compress(changes: Iterable[port.Event]) -> Sequence[port.Event]:
    """Return the same events of one revision, in a form in which a prefix of a large deletion is found quickly."""
    parts: list[Sequence[port.Event]] = []
    for is_deleted, group in itertools.groupby(changes, operator.attrgetter("deleted")):
        run = tuple(group)
        keys = [change.item.key for change in run] if is_deleted and len(run) >= MANY_KEYS else []
        parts.append(Deletions(keys, run[0].item.mod_revision) if keys and keys == sorted(keys) else run)
    return join(parts)


def event(key: bytes, revision: int) -> port.Event:
    """Return the event for the deletion of a key."""
    return port.Event(port.KeyValue(key, b"", 0, revision, 0), True)


def events(keys: Sequence[bytes], revision: int) -> Sequence[port.Event]:
    """Return the events for the deletion of sorted keys."""
    deleted = Deletions(keys, revision)
    return deleted if len(keys) >= MANY_KEYS else tuple(deleted)


def select(changes: Sequence[port.Event], prefix: bytes, *, exact: bool = False) -> Sequence[port.Event]:
    """Return the events of the keys that have the prefix, or with `exact`, of the key that equals it."""
    if type(changes) is Deletions:
        return changes.with_prefix(prefix, exact=exact)
    if type(changes) is Joined:
        return join([select(part, prefix, exact=exact) for part in changes.parts])
    if exact:
        return [change for change in changes if change.item.key == prefix]
    return [change for change in changes if change.item.key.startswith(prefix)]
