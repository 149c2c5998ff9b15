"""Decides what the histories of users' keys contain. This module does no I/O, and `wall` is always the current time.

The recorder sees each write twice. Before a transaction is committed, the recorder adds an entry for each put, and one
record for all deletions. Afterwards it gets the store's events, and adds what a transaction cannot know: which keys
were deleted, which have expired, and which have changed without a record.

Invariants:

- An entry names an account only if that account's request has made the change.
- A change without a record gets an entry without an account, or a gap if its value is unknown too.

Example, from `test_changes_while_the_prefix_was_not_listed_are_a_gap`. A cell shows what the key's history gains:

                                    flags/changed       flags/deleted          flags/same
    admin puts 1 into each key      1, by admin         1, by admin            1, by admin
    `flags/` is no longer listed    a gap               a gap                  a gap
    a put of 2, and a deletion      nothing             nothing                nothing
    `flags/` is listed again        2, no account       deletion, no account   loses its gap
"""

import bisect
import contextlib
import itertools
import operator
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace import history_horizons, history_index
from coordinator.keyspace.sites import section_history
from coordinator.state import key_history, keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import key_names, limits

REVOCATION_KEPT_S: Final = 60.0  # the store's watch reports the deletions long before
_KEY: Final = operator.attrgetter("key")
_REVISION: Final = operator.attrgetter("item.mod_revision")
_CHANGED: Final = keys.KV, *keys.FOLDER_RECORDS
_Type = key_history.Type
_PUT: Final = _Type.PUT  # looking up a member of an enumeration is slow


class Author(msgspec.Struct, frozen=True):
    """What the history must know about a write besides its operations."""

    account: str = ""
    registrations: Container[bytes] = ()
    """The keys that the write registers as services."""
    is_purge: bool = False
    """Whether the write's deletions also remove the histories of their keys."""
    others: Mapping[bytes, str] = {}
    """The keys whose values other accounts have chosen."""


class Growth(NamedTuple):
    """How much a write adds to the histories."""

    entries: int = 0
    size_bytes: int = 0


NO_GROWTH: Final = Growth()


class _Revocation:
    """The users' requests to revoke one lease. Their outcome shows whether the lease has expired instead."""

    def __init__(self, wall: float) -> None:
        self.wall = wall
        self.running = 0
        self.account: str | None = None
        """Who has revoked the lease: an empty string if that is unknown, and None if nobody has."""
        self.deleted: list[port.KeyValue] = []
        """The deletions that have arrived before the outcome."""


class Recorder:
    """The histories during one leadership term."""

    def __init__(self, term: int) -> None:
        self.index = history_index.Index(term)
        self.horizons = history_horizons.Horizons(self.index)
        self.sections = section_history.Histories(self.index, self.horizons)
        self.last_deletion = 0
        """No key of a user has been deleted after this revision, inside or outside the prefixes."""
        self.prefixes: tuple[bytes, ...] = ()
        """`keys.history` and the recorded folders. It changes with `set_prefixes`, or directly before `reset`."""
        self.written = 0
        """The revision of the last transaction that is known to have stored a record."""
        self._revision = 0
        self.unrecorded: dict[bytes, port.KeyValue] = {}
        """The keys that have not changed since their prefix was listed. Their first change saves these values."""
        self._revocations: dict[int, _Revocation] = {}

    @property
    def _recorded(self) -> tuple[bytes, ...]:
        """The schemas and sections of owned folders always have a history."""
        return *keys.FOLDER_RECORDS, *self.prefixes

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Return whether the prefixes include a key of a range. The end of a single key's range is empty."""
        return start.startswith(self._recorded) or any(start <= prefix < end for prefix in self.prefixes)

    def current_entry(self, key: bytes) -> key_history.Entry | None:
        """Return the only entry of a key that has not changed since its prefix was listed."""
        return None if (item := self.unrecorded.get(key)) is None else _entry_without_author(item, 0.0)

    # --- before a commit ----------------------------------------------------------------------------------------------

    def record(
        self, operations: Sequence[commands.Operation], author: Author, wall: float
    ) -> tuple[tuple[commands.Put, ...], Growth]:
        """Return the operations to append to one branch of a transaction, and the space that they need. Deletions need
        no space, so that they work when the quota is full.
        """
        puts: list[commands.Put] = []
        ranges: list[port.KeyRange] = []
        entries, size_bytes, recorded = 0, 0, self._recorded
        for one in operations:
            if isinstance(one, commands.Delete) and (author.is_purge or self.overlaps(one.key, one.end)):
                ranges.append((one.key, one.end))
            elif isinstance(one, commands.Put) and one.key.startswith(recorded):
                if one.lease and self._is_exempt(one, operations, author):
                    continue
                own, growth = self.record_put(one, author.others.get(one.key, author.account), wall)
                puts += own
                entries, size_bytes = entries + growth.entries, size_bytes + growth.size_bytes
        if ranges:
            deletion = key_history.Deletion(tuple(ranges), wall, author.account, author.is_purge)
            puts.append(commands.Put(self.index.new_key(key_history.DELETIONS), key_history.encode(deletion)))
            if author.is_purge:
                puts.append(commands.Put(keys.KV_PURGED, b""))
        return tuple(puts), Growth(entries, size_bytes)

    def record_put(self, put: commands.Put, account: str, wall: float) -> tuple[tuple[commands.Put, ...], Growth]:
        """Like `record`, for one put that must have an entry."""
        entry = key_history.Entry(put.key, _PUT, wall, account, put.value, put.lease)
        puts = key_history.entry_puts(self.index.new_key(key_history.ENTRIES), entry)
        size_bytes = len(puts[-1].key) + len(puts[-1].value) + (len(put.value) if len(puts) > 1 else 0)
        slots = self.index.slots.get(put.key)
        if slots is None or len(slots) < limits.KV_HISTORY_ENTRIES or put.key.startswith(keys.KV_SECTIONS):
            return puts, Growth(1, size_bytes)
        size_bytes -= slots[0].size_bytes
        return puts, Growth(0, size_bytes) if size_bytes > 0 else NO_GROWTH

    def _is_exempt(self, put: commands.Put, operations: Sequence[commands.Operation], author: Author) -> bool:
        """Return whether a put with a lease writes a service registration or a place in a lock's queue. A key that has
        a history keeps it, so that no writer can hide a change.
        """
        if self._has_history(put.key):
            return False
        if put.key in author.registrations:
            return True
        if not key_names.is_named_after_lease(put.key.decode(errors="replace"), put.lease):
            return False
        return keys.kv_lease(put.lease) not in map(_KEY, operations)  # a put with a TTL has not chosen its lease

    def _has_history(self, key: bytes) -> bool:
        return key in self.index.slots or key in self.unrecorded

    @contextlib.contextmanager
    def revoking(self, lease: int, account: str, wall: float) -> Iterator[None]:
        """Attribute the deletion of a lease's keys to an account if the `with` block, which revokes it, succeeds."""
        for old, known in list(itertools.islice(self._revocations.items(), 2)):
            if not known.running and abs(wall - known.wall) > REVOCATION_KEPT_S:
                del self._revocations[old]
        revocation = self._revocations.setdefault(lease, _Revocation(wall))
        revocation.running += 1
        try:
            yield
            revocation.account = account
        except BaseException as error:
            if isinstance(error, errors.UnknownOutcomeError) or not isinstance(error, errors.TiercastError):
                revocation.account = revocation.account or ""
            raise
        finally:
            revocation.running -= 1
            deleted, revocation.deleted = revocation.deleted, []
            for item in deleted:
                self._add_end_of_lease(item, lease, wall)

    # --- after a commit -----------------------------------------------------------------------------------------------

    def apply(self, events: Iterable[port.Event], revision: int, wall: float) -> Iterator[None]:
        """Follow the store up to `revision`. `events` are the new records and the changes of the keys under the
        prefixes, as whole transactions. The work is done in steps, between which the caller can pause.
        """
        for _, group in itertools.groupby(events, _REVISION):
            stored, changes = [], []
            for event in group:
                if event.item.key.startswith(_CHANGED):
                    changes.append(event)
                else:
                    stored.append(event.item)
            is_one_put = len(changes) == len(stored) == 1 and stored[0].key.startswith(key_history.ENTRIES)
            if is_one_put and changes[0].item.key not in self.unrecorded and not changes[0].deleted:
                self.index.insert(stored[0], key_history.ENTRY.decode(stored[0].value))  # the usual case
                self.sections.follow(changes[0].item.key)
            else:
                yield from self._apply_transaction(stored, changes, wall)
        self._revision = revision

    def _apply_transaction(self, stored: list[port.KeyValue], changes: list[port.Event], wall: float) -> Iterator[None]:
        recorded, deletions = self._load(stored)
        for event in changes:
            item = event.item
            deletion = next((one for one in deletions.values() if one.covers(item.key)), None) if deletions else None
            if (before := self.unrecorded.pop(item.key, None)) is not None:
                self.index.add(_entry_without_author(before, wall))
            if event.deleted:
                self._add_deletion(item, deletion, wall)
            elif item.key not in recorded and (not item.lease or item.key in self.index.slots):
                self.index.add(_entry_without_author(item, wall))
            self.sections.follow(item.key)
            yield
        for store_key, deletion in deletions.items():
            yield from self._finish_deletion(store_key, deletion)

    def _load(self, stored: Sequence[port.KeyValue]) -> tuple[set[bytes], dict[bytes, key_history.Deletion]]:
        """Index the entries that the index has not written itself. Return their keys, and the records of deletions."""
        recorded, deletions = set(), {}
        values = {item.key: item.value for item in stored if item.key.startswith(key_history.VALUES)}
        for item in stored:
            if item.key.startswith(key_history.ENTRIES):
                entry = key_history.ENTRY.decode(item.value)
                large = b"" if entry.value is not None else values.pop(key_history.value_key(item.key), b"")
                if not (entry.revision and self._revision):
                    recorded.add(entry.key)
                    self.index.insert(item, entry, large)
            elif item.key.startswith(key_history.DELETIONS):
                deletion = key_history.DELETION.decode(item.value)
                deletions[item.key] = msgspec.structs.replace(deletion, revision=deletion.revision or item.mod_revision)
        if not self._revision:  # an earlier leader has stopped between the two writes of a large entry
            for store_key in values:
                self.index.write(commands.Delete(store_key))
        return recorded, deletions

    def _add_deletion(self, item: port.KeyValue, deletion: key_history.Deletion | None, wall: float) -> None:
        if (slots := self.index.slots.get(item.key)) is None:
            return
        if deletion is not None:
            self.index.add(_entry_of_deletion(item.key, deletion))
        elif slots[-1].lease:
            self._add_end_of_lease(item, slots[-1].lease, wall)
        else:
            self.index.add(key_history.Entry(item.key, _Type.DELETE, wall, revision=item.mod_revision))

    def _add_end_of_lease(self, item: port.KeyValue, lease: int, wall: float) -> None:
        revocation = self._revocations.get(lease)
        if revocation is not None and revocation.running:
            revocation.deleted.append(item)
            return
        account = None if revocation is None else revocation.account
        kind = _Type.EXPIRE if account is None else _Type.DELETE
        self.index.add(key_history.Entry(item.key, kind, wall, account or "", revision=item.mod_revision))

    def _finish_deletion(self, store_key: bytes, deletion: key_history.Deletion) -> Iterator[None]:
        mentions = list(self.sections_with_keys(deletion)) if deletion.is_purge else []
        for slot, value in mentions:
            self.index.rewrite(slot, value)
            yield
        purged = self.index.keys_in(deletion.ranges) | self._removed_records(deletion) if deletion.is_purge else set()
        if purged or mentions:
            for start, end in deletion.ranges:
                bounds = start, end or start + b"\0"
                self.horizons.advance(key_history.Cause.PURGED, bounds, deletion.revision, deletion.time)
            for key in purged:
                self.index.remove(slot for slot in self.index.slots.get(key, ()) if slot.revision <= deletion.revision)
                self.sections.follow(key)
                yield
        self.index.write(commands.Delete(store_key))

    def _removed_records(self, purge: key_history.Deletion) -> set[bytes]:
        """Return the keys of the schemas and sections that the purged folders no longer have."""
        records = self.index.keys_in((kind, commands.prefix_end(kind)) for kind in keys.FOLDER_RECORDS)
        removed = (key for key in records if self.index.slots[key][-1].type is not _PUT)
        return {key for key in removed if purge.covers(keys.folder_of_record(key))}

    def sections_with_keys(self, purge: key_history.Deletion) -> Iterator[tuple[history_index.Slot, bytes]]:
        """Yield each earlier version of any sections that has values for purged keys, with its value without them."""
        for key in self.index.keys_in([(keys.KV_SECTIONS, commands.prefix_end(keys.KV_SECTIONS))]):
            folder = keys.folder_of_record(key)
            if purge.covers(folder) or any(start.startswith(folder) for start, _ in purge.ranges):
                yield from self.sections.mentions(key, purge)

    # --- after missed events ------------------------------------------------------------------------------------------

    def covered(self, scan: port.Scan) -> Iterator[port.KeyValue]:
        """Yield the keys of a scan that lie under the prefixes."""
        return (item for prefix in self._recorded for item in with_prefix(scan.items, prefix))

    def reset(self, scan: port.Scan, key_leases: Container[int], wall: float) -> None:
        """Compare the histories with all current keys and records, at the start of a term or after missed events.
        `key_leases` contains the leases that puts with a TTL have created.
        """
        stored = [item for item in with_prefix(scan.items, keys.KV_HISTORY) if item.mod_revision > self._revision]
        if not self._revision:
            self.horizons.load(with_prefix(stored, key_history.HORIZONS))
        deletions = self._load(stored)[1]
        last_purge = max((one.mod_revision for one in with_prefix(scan.items, keys.KV_PURGED)), default=0)
        self.sections.reset(last_purge)
        self.horizons.follow_prefixes(self.prefixes, self.last_deletion, scan.revision, wall)
        for store_key, deletion in sorted(deletions.items(), key=lambda pair: pair[1].revision):
            for key in self.index.keys_in(deletion.ranges):
                last = [slot for slot in self.index.slots[key] if slot.revision <= deletion.revision][-1:]
                if last and last[0].type is _Type.PUT and not last[0].lease:  # a leased key may have expired before
                    self.index.add(_entry_of_deletion(key, deletion))
            finish(self._finish_deletion(store_key, deletion))
        self.unrecorded = self._reconcile(list(self.index.slots), self.covered(scan), key_leases, wall)
        self._revision = scan.revision

    def set_prefixes(
        self, prefixes: tuple[bytes, ...], added: port.Scan, key_leases: Container[int], wall: float
    ) -> None:
        """Start the histories under new prefixes, and end those under removed ones. `added` has the keys under the new
        prefixes, at the revision up to which all changes have been applied. `key_leases` is as for `reset`.
        """
        known, self.prefixes = self.prefixes, prefixes
        self.horizons.follow_prefixes(prefixes, self.last_deletion, added.revision, wall, known)
        changed = tuple(set(prefixes).symmetric_difference(known))
        if not set(known).issubset(prefixes):
            ended = [key for key in self.unrecorded if key.startswith(changed) and not key.startswith(prefixes)]
            for key in ended:
                del self.unrecorded[key]
        affected = [key for key in self.index.keys_under(changed) if key.startswith(prefixes) != key.startswith(known)]
        new = (item for item in added.items if not item.key.startswith(known))
        self.unrecorded |= self._reconcile(affected, new, key_leases, wall)

    def _reconcile(
        self, histories: Iterable[bytes], items: Iterable[port.KeyValue], key_leases: Container[int], wall: float
    ) -> dict[bytes, port.KeyValue]:
        """Compare the `histories` of some keys with the current `items`, and end those that are no longer recorded.
        Return the items that have no history yet.
        """
        current, recorded = {item.key: item for item in items}, self._recorded
        for key, slots in [(key, self.index.slots[key]) for key in histories]:
            if key.startswith(recorded):
                self._compare(slots, current.pop(key, None), wall)
                self.sections.follow(key)
            elif slots[-1].type is not _Type.GAP and not key.startswith(key_history.SECTIONS):
                self._add_after(slots[-1], _Type.GAP, wall)
        return {key: item for key, item in current.items() if not item.lease or item.lease in key_leases}

    def _compare(self, slots: list[history_index.Slot], item: port.KeyValue | None, wall: float) -> None:
        """Add what a key's current state shows to be missing from its history."""
        newest = slots[-1]
        known = slots[-2] if newest.type is _Type.GAP and len(slots) > 1 else newest
        if item is None:
            if known.type is _Type.PUT:
                self._add_after(newest, _Type.DELETE, wall)
        elif known.type is _Type.PUT and known.revision == item.mod_revision:
            if newest is not known:  # the key has not changed while its prefix was not listed
                self.index.remove([newest])
            self._compare_creation(slots, item.create_revision, wall)
        elif not _is_restored_copy(newest, item):
            if newest.type is not _Type.GAP:
                self._add_after(newest, _Type.GAP, wall)
            self.index.add(_entry_without_author(item, wall))

    def _compare_creation(self, slots: list[history_index.Slot], created: int, wall: float) -> None:
        """Add the entries that a leader has lost by stopping directly after a key's first put."""
        earlier = [slot for slot in slots if slot.revision < created]
        was_created_again = any(slot.revision == created for slot in slots)  # and not copied by a restore
        if was_created_again and earlier and earlier[-1].type is _Type.PUT:
            self._add_after(earlier[-1], _Type.DELETE, wall)
        elif slots[0].revision > created and len(slots) < limits.KV_HISTORY_ENTRIES and not slots[0].entry.is_late:
            self._add_after(history_index.Slot(created, 0, slots[0].key), _Type.GAP, wall)

    def _add_after(self, slot: history_index.Slot, kind: key_history.Type, wall: float) -> None:
        self.index.add(
            key_history.Entry(slot.key, kind, wall, revision=slot.revision, step=slot.step + 1, is_late=True)
        )

    def remove_outdated(self, wall: float) -> None:
        """Remove the histories that have ended long ago with a deletion, or with the removal of their prefix."""
        for slots in [slots for slots in self.index.slots.values() if slots[-1].type is not _Type.PUT]:
            if not slots or wall - (last := slots[-1]).time <= limits.KV_HISTORY_DELETED_S:
                continue
            if last.key.startswith(key_history.SECTIONS):  # a horizon would limit the other sections too
                self.index.remove(slots[:-1])
            else:
                key = keys.folder_of_record(last.key)
                self.horizons.note_expiry(self.prefixes, (key, key + b"\0"), sum(last.place), last.time)
                self.index.remove(slots)
                self.sections.follow(last.key)
        self.horizons.merge_old_purges(self.prefixes, wall)

    def droppable(self, key: bytes, count: int) -> Sequence[history_index.Slot]:
        """Return those of a key's first `count` entries that are not needed to know its state after them."""
        if not count or key in self.unrecorded:
            return ()
        slots = self.index.slots[key]
        if key.startswith(key_history.SECTIONS):
            return slots[: count - 1]
        last, is_whole = slots[count - 1], count == len(slots)
        if last.step and (key.startswith(self._recorded) or not is_whole):
            return slots[: max(count - 2, 0)]
        return slots[: count - 1 if last.type is _PUT and not is_whole else count]

    def drop(self, slots: Sequence[history_index.Slot]) -> None:
        """Remove a result of `droppable`. A key that loses all entries is as if its prefix had just been listed."""
        last = slots[-1]
        self.index.remove(slots)
        self.sections.follow(last.key)
        if last.type is _PUT and last.key not in self.index.slots and last.key.startswith(self._recorded):
            self.unrecorded[last.key] = port.KeyValue(
                last.key, last.entry.value or b"", 0, last.revision, 0, last.lease
            )


def finish(steps: Iterator[None]) -> None:
    """Run all remaining steps without a pause."""
    for _ in steps:
        pass


def _entry_without_author(item: port.KeyValue, wall: float) -> key_history.Entry:
    return key_history.Entry(item.key, _Type.PUT, wall, "", item.value, item.lease, item.mod_revision, is_late=True)


def _entry_of_deletion(key: bytes, deletion: key_history.Deletion) -> key_history.Entry:
    return key_history.Entry(key, _Type.DELETE, deletion.time, deletion.account, revision=deletion.revision)


def _is_restored_copy(slot: history_index.Slot, item: port.KeyValue) -> bool:
    """Return whether a key is what a restore into etcd has made of an entry: a new key with the same value."""
    is_explicit = slot.type is _Type.PUT and key_history.ENTRY.decode(slot.record).revision > 0
    return is_explicit and item.version == 1 and slot.entry.value == item.value


def with_prefix(items: Sequence[port.KeyValue], prefix: bytes) -> Sequence[port.KeyValue]:
    """Return those of the sorted items whose keys have a prefix."""
    start, end = (bisect.bisect_left(items, key, key=_KEY) for key in (prefix, commands.prefix_end(prefix)))
    return items[start:end]
