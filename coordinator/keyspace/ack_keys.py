"""Presents each server's current ack as a read-only key, `/acks/SITE/SERVER`.

The keys are derived from the coordinator's memory and are never written to the store, so their revision numbers are
unrelated to the store's. The revision of these keys is the coordinator's state index, a counter that keeps
increasing even if the leader changes. An ack is a state rather than an event, so a watcher may miss intermediate
values, but it always receives the latest one.
"""

import collections
from collections.abc import Mapping
from typing import Final, NamedTuple

from coordinator.store import port, tree, watch
from tiercast import errors

PREFIX: Final = b"/acks/"
EVENTS_KEPT: Final = 50_000  # a few rollouts to the largest system, about 40 MB
UPDATES_KEPT: Final = 1_000


class _Update(NamedTuple):
    revision: int
    keys: tree.Tree[port.KeyValue]
    events: tuple[port.Event, ...]


class AckKeys:
    """Holds the keys under `/acks/` and their recent changes, for one leadership term."""

    def __init__(self) -> None:
        self._updates: collections.deque[_Update] = collections.deque()
        self._events = 0
        self.revision = -1
        """The coordinator's state index when the keys were last updated, which serves as their revision."""

    def update(self, revision: int, values: Mapping[bytes, bytes]) -> None:
        """Replace all keys under `/acks/` with `values`, and record the differences as the events of `revision`."""
        keys = self._updates[-1].keys if self._updates else tree.Tree[port.KeyValue]()
        events = [
            port.Event(port.KeyValue(key, b"", 0, revision, 0), deleted=True)
            for key, _ in keys.pairs()
            if key not in values
        ]
        for key, value in values.items():
            old = keys.get(key)
            if old is None:
                events.append(port.Event(port.KeyValue(key, value, revision, revision, 1)))
            elif old.value != value:
                events.append(port.Event(port.KeyValue(key, value, old.create_revision, revision, old.version + 1)))
        for event in events:
            keys = keys.remove(event.item.key) if event.deleted else keys.put(event.item.key, event.item)
        self.revision = revision
        if events or not self._updates:
            self._updates.append(_Update(revision, keys, tuple(events)))
            self._events += len(events)
        while len(self._updates) > 1 and (self._events > EVENTS_KEPT or len(self._updates) > UPDATES_KEPT):
            self._events -= len(self._updates.popleft().events)

    def scan(self, wanted: watch.ScanQuery, revision: int = 0) -> port.Scan:
        """Read the keys under `/acks/` as they were at `revision`, or the current keys if `revision` is 0. Raises
        `ConflictError` if the revision is not available.
        """
        revision = revision or self.revision
        update = next((update for update in reversed(self._updates) if update.revision <= revision), None)
        if update is None or revision > self.revision:
            raise errors.ConflictError(
                f"the keys under /acks/ are not available at revision {revision}",
                hint="omit the revision to read the current acks",
            )
        return watch.scan_keys(update.keys, revision, wanted)

    def events_since(self, revision: int, prefix: bytes) -> list[port.Event] | None:
        """Return the changes of the keys under `prefix` at or after `revision`, or None if some of those changes
        are no longer kept.
        """
        if revision <= self._updates[0].revision:
            return None
        recent = (update for update in self._updates if update.revision >= revision)
        return [event for update in recent for event in update.events if event.item.key.startswith(prefix)]
