"""Reads and writes the rollout record in the store, together with its summaries and the documents
of a migration in progress.
"""

import msgspec

from coordinator.state import keys, migrations, recent_rollouts, records, rollout_record, rollout_summaries
from coordinator.store import commands, port
from tiercast_core.propagation.protocol import objects

ENDED_BY_OLDER = "a coordinator of an older version replaced or withdrew the revision"


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """The rollout record in the form in which it is stored under `keys.ROLLOUT`."""

    record: rollout_record.Record
    fingerprint: bytes
    """Identifies the summaries that were written with the record. If the stored summaries do not match, the
    record is rebuilt from them.
    """
    recent: recent_rollouts.Recent | None = None
    """What `record` does not supply. None if 0.13.0 or an earlier release has written last."""


class Latest(msgspec.Struct, frozen=True):
    """Everything that the store holds about the most recent rollout, and about earlier ones that are unfinished."""

    record: rollout_record.Record | None = None
    documents: migrations.Documents | None = None
    """The original and the goal document of the migration in progress, or None if there is no migration."""
    summaries: rollout_summaries.LegacySummaries = rollout_summaries.LegacySummaries()
    owed: tuple[rollout_record.Record, ...] = ()
    """The releases that servers still owe after their rollout, oldest first; see `rollout.planning.owed_releases`."""
    recent: recent_rollouts.Recent = recent_rollouts.Recent()

    @property
    def unfinished(self) -> tuple[rollout_record.Record, ...]:
        """The owed releases and the rollout in progress, oldest first."""
        return self.owed if self.in_progress is None else (*self.owed, self.in_progress)

    @property
    def in_progress(self) -> rollout_record.Record | None:
        return self.record if self.record is not None and self.record.in_progress else None

    @property
    def staged(self) -> rollout_record.Record | None:
        """The rollout in progress, if its revision is not active yet."""
        record = self.in_progress
        return record if record is not None and record.steps and not record.activated else None

    @property
    def migration(self) -> rollout_record.Migration | None:
        """The migration in progress."""
        return None if self.in_progress is None else self.in_progress.migration

    def with_record(self, record: rollout_record.Record, documents: migrations.Documents | None = None) -> Latest:
        """Return a copy with the rollout record replaced and the summaries updated. A migration in progress keeps
        its documents unless new documents are given.
        """
        is_migrating = record.in_progress and record.migration is not None
        documents = (documents or self.documents) if is_migrating else None
        return msgspec.structs.replace(self.with_recent(record), record=record, documents=documents)

    def with_recent(self, record: rollout_record.Record) -> Latest:
        """Return a copy that has the record as the most recent one of its kinds, but keeps its current record."""
        summaries = rollout_summaries.update_from_record(self.summaries, record)
        return msgspec.structs.replace(self, summaries=summaries, recent=self.recent.with_record(record))


STORED = msgspec.msgpack.Decoder(Stored)
OWED = msgspec.msgpack.Decoder(rollout_record.Record)


async def load(store: port.Reader, target: objects.Target) -> Latest:
    """Load the most recent rollout from the store.

    In a store of 0.2.0 or earlier, the rollout record may be missing or outdated. The returned record is correct.
    """
    staged = await _read(store, keys.STAGED, records.STAGED)
    unconfirmed = await _read(store, keys.UNCONFIRMED, records.UNCONFIRMED)
    migration = await _read(store, keys.MIGRATION, records.MIGRATION)
    summaries = rollout_summaries.LegacySummaries(staged, unconfirmed, migration)
    stored = await _read(store, keys.ROLLOUT, STORED)
    if stored is not None and stored.fingerprint == summaries.fingerprint:
        record: rollout_record.Record | None = stored.record
        recent = stored.recent and stored.recent.with_record(stored.record)
    else:
        record, recent = rollout_summaries.rebuild_record(summaries, target.active.digest), None
    recent = recent or rollout_summaries.rebuild_recent(summaries)
    owed = await _load_owed_releases(store, target)
    if record is None or not record.in_progress:
        return Latest(record, None, summaries, owed, recent)
    documents = None if record.migration is None else await migrations.load(store, record.migration)
    return Latest(record, documents, summaries, owed, recent).with_record(_reconcile_record(record, target))


async def _load_owed_releases(store: port.Reader, target: objects.Target) -> tuple[rollout_record.Record, ...]:
    """Load the owed releases. A recovery ends them as it ends a rollout, because its backup may be outdated."""
    stored = (OWED.decode(item.value) for item in (await store.scan(keys.OWED_RELEASES)).items)
    current = (record for record in stored if record.version.generation == target.generation)
    return tuple(sorted(current, key=lambda record: record.own_revision))


async def _read[Value](store: port.Reader, key: bytes, decoder: msgspec.msgpack.Decoder[Value]) -> Value | None:
    item = await store.get(key)
    return None if item is None else decoder.decode(item.value)


def _reconcile_record(record: rollout_record.Record, target: objects.Target) -> rollout_record.Record:
    """Correct a stored rollout record, using `target`, which says which revisions are really active and prepared.

    In a store that 0.1.0 has written last, the rollout's revision may have been activated, replaced or withdrawn.
    """
    is_prepared = target.prepared is not None and target.prepared.revision == record.version.revision
    if is_prepared or not record.steps or (record.current is None and not record.awaits_confirmation):
        return rollout_record.finished_if_complete(record, target.active.digest)
    if target.version != record.version:
        return rollout_record.mark_aborted(record, ENDED_BY_OLDER)
    if not record.activated:
        record = msgspec.structs.replace(record, activated=True, step=len(record.steps))
    return rollout_record.finished_if_complete(record, target.active.digest)


def writes(before: Latest, after: Latest) -> tuple[commands.Operation, ...]:
    """Return the store operations that update the stored rollout record, summaries and migration documents from
    `before` to `after`.
    """
    if after is before:
        return ()
    if after.record is None or (after.record is before.record and after.summaries is before.summaries):
        return _owed_writes(before, after)
    values = {
        keys.ROLLOUT: Stored(after.record, after.summaries.fingerprint, after.recent.without_record(after.record)),
        keys.STAGED: after.summaries.staged,
        keys.UNCONFIRMED: after.summaries.trial,
        keys.MIGRATION: after.summaries.migration,
    }
    puts = (commands.put(key, records.encode(value)) for key, value in values.items() if value is not None)
    return (*puts, *migrations.writes(before.documents, after.documents), *_owed_writes(before, after))


def _owed_writes(before: Latest, after: Latest) -> tuple[commands.Operation, ...]:
    if before.owed and not after.owed:  # this also removes what a recovery has left
        return (commands.delete_prefix(keys.OWED_RELEASES),)
    old, new = ({keys.OWED_RELEASES + one.id.encode(): one for one in part.owed} for part in (before, after))
    return (
        *(commands.delete(key) for key in old if key not in new),
        *(commands.put(key, records.encode(record)) for key, record in new.items() if old.get(key) != record),
    )
