"""Tracks how far back the histories are complete. This module does no I/O.

A history cannot show that something is missing before its first entry, and a missing history shows nothing at all.
A *horizon* therefore records the revision and the time before which the histories of a range may lack whole keys.
Invariant: a horizon is stored before the removal of the entries that it stands for.

Example, from `test_a_deleted_key_whose_history_has_expired_is_not_forgotten`:

    `flags/` is listed in `keys.history`     a horizon LISTED for `flags/`
    revision 3 puts `flags/a`                no change
    revision 4 deletes `flags/a`             no change
    30 days later, that history is removed   also a horizon DROPPED for `flags/`, at revision 4

A revert of `flags/` to revision 3 would now miss `flags/a`, so it is rejected. A revert to revision 4 still works.
"""

import hashlib
from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec

from coordinator.keyspace import history_index
from coordinator.state import key_history, keys
from coordinator.store import commands, port
from tiercast.common import limits

PURGES: Final = 1000  # that are remembered by name; an older one limits the whole listed prefix
_Cause = key_history.Cause


class Horizons:
    """The horizons of all histories."""

    def __init__(self, index: history_index.Index) -> None:
        self._index = index
        self._known: dict[bytes, key_history.Horizon] = {}
        self._listings: dict[bytes, key_history.Horizon] = {}
        """The known horizons of the cause `LISTED`, by their prefix."""

    def load(self, stored: Iterable[port.KeyValue]) -> None:
        for item in stored:
            self._remember(item.key, key_history.HORIZON.decode(item.value))

    def overlapping(self, start: bytes, end: bytes, cause: key_history.Cause) -> list[key_history.Horizon]:
        return [one for one in self._of(cause) if one.start < end and start < one.end]

    def may_lack_start(self, key: bytes, first: int, count: int) -> bool:
        """Return whether a key may have existed before the first of its `count` entries, whose revision is `first`."""
        own = keys.folder_of_record(key)
        is_dropped = any(first <= one.revision for one in self.overlapping(own, own + b"\0", _Cause.DROPPED))
        is_purged = bool(self.overlapping(key, key + b"\0", _Cause.PURGED))
        return is_dropped or is_purged or count >= limits.KV_HISTORY_ENTRIES

    def listing(self, start: bytes, end: bytes) -> key_history.Horizon | None:
        """Return since when all keys of a range have been recorded, or None if they are not."""
        above = filter(None, (self._listings.get(start[:length]) for length in range(len(start) + 1)))
        return min((one for one in above if end <= one.end), key=lambda one: one.seen, default=None)

    def follow_prefixes(
        self, prefixes: tuple[bytes, ...], quiet_since: int, revision: int, wall: float, known: Collection[bytes] = ()
    ) -> None:
        """Note which prefixes are listed at `revision`. No key has been deleted after the revision `quiet_since`.
        `known` holds the prefixes of the previous call, if the horizons have been kept current since.
        """
        for start, end in _ranges(sorted(set(prefixes).difference(known))):
            new = key_history.Horizon(_Cause.LISTED, start, end, quiet_since, wall, revision)
            earlier = self.listing(start, end) or self._infer_listing(new)
            self._store(msgspec.structs.replace(earlier, start=start, end=end))
        if ended := tuple(set(known).difference(prefixes)) if known else (b"",):
            candidates = (one for one in self._listings.values() if one.start.startswith(ended))
            self._remove([one for one in candidates if not one.start.startswith(prefixes)])

    def _infer_listing(self, new: key_history.Horizon) -> key_history.Horizon:
        """Version 0.8.0 stored no horizons. Its histories are complete since their first entry after the last gap."""
        slots = [slot for key in self._index.keys_under([new.start]) for slot in self._index.slots[key]]
        gaps = (slot.time for slot in slots if slot.type is key_history.Type.GAP)
        since = max((new.time - limits.KV_HISTORY_DELETED_S, *gaps))
        first = next((slot for slot in sorted(slots) if slot.time > since and not slot.entry.is_late), None)
        if first is None:
            return new
        return msgspec.structs.replace(new, revision=first.revision, time=first.time, seen=first.revision)

    def advance(self, cause: key_history.Cause, bounds: port.KeyRange, revision: int, time: float) -> None:
        """Record that entries up to this revision and time are being removed."""
        horizon = key_history.Horizon(cause, *bounds, revision, time, revision)
        if (old := self._known.get(_store_key(horizon))) is not None:
            revision, time = max(revision, old.revision), max(time, old.time)
        self._store(key_history.Horizon(cause, *bounds, revision, time, revision))

    def note_expiry(self, prefixes: tuple[bytes, ...], bounds: port.KeyRange, revision: int, time: float) -> None:
        """Limit the listed prefixes that overlap a range, so that no name has to be kept."""
        for start, end in _ranges(prefixes):
            if start < bounds[1] and bounds[0] < end:
                self.advance(_Cause.DROPPED, (start, end), revision, time)

    def merge_old_purges(self, prefixes: tuple[bytes, ...], wall: float) -> None:
        newest_first = sorted(self._of(_Cause.PURGED), key=lambda one: -one.revision)
        for number, purge in enumerate(newest_first):
            if number >= PURGES or wall - purge.time > limits.KV_HISTORY_DELETED_S:
                self.note_expiry(prefixes, (purge.start, purge.end), purge.revision, purge.time)
                self._remove([purge])

    def _of(self, cause: key_history.Cause) -> list[key_history.Horizon]:
        return [one for one in self._known.values() if one.cause is cause]

    def _remember(self, key: bytes, horizon: key_history.Horizon) -> None:
        self._known[key] = horizon
        if horizon.cause is _Cause.LISTED:
            self._listings[horizon.start] = horizon

    def _store(self, horizon: key_history.Horizon) -> None:
        if self._known.get(key := _store_key(horizon)) != horizon:
            self._remember(key, horizon)
            self._index.write(commands.Put(key, key_history.encode(horizon)), keeps_place=True)

    def _remove(self, horizons: Iterable[key_history.Horizon]) -> None:
        for key in map(_store_key, horizons):
            if (horizon := self._known.pop(key)).cause is _Cause.LISTED:
                del self._listings[horizon.start]
            self._index.write(commands.Delete(key))


def _ranges(prefixes: Sequence[bytes]) -> list[port.KeyRange]:
    return [(prefix, commands.prefix_end(prefix)) for prefix in prefixes]


def _store_key(horizon: key_history.Horizon) -> bytes:
    identity = key_history.encode((horizon.cause, horizon.start, horizon.end))
    return key_history.HORIZONS + hashlib.sha256(identity).hexdigest().encode()
