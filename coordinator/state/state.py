"""The in-memory copy of the store, which is loaded when the coordinator becomes the leader and updated with every
commit.

Invariant: after a commit, the state in memory equals the result of reloading the store.
"""

from collections.abc import Collection, Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.state import application_rollouts as state_application_rollouts
from coordinator.state import chunks, keys, prefetch, rollout_record, rollout_store
from coordinator.state import records as state_records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

JOINT = ""
"""The name of the track for the releases that belong to no single application; see `request.tracks`."""
_KEYS = (
    keys.TRUST, keys.AUDIT_NEXT, keys.PREPARATIONS, keys.HOLDS, keys.ROLLOUT, keys.STAGED, keys.UNCONFIRMED,
    keys.MIGRATION,
)  # fmt: skip
_PREFIXES = (
    keys.ADMISSIONS, keys.RECORDS, keys.ROLLOUTS, keys.DRAFTS, keys.SEEN, keys.OWED_RELEASES,
    keys.APPLICATION_ROLLOUTS,
)  # fmt: skip


class Prepared(msgspec.Struct, frozen=True):
    """A revision that has been sent to the servers in advance but is not active yet."""

    record: objects.Record
    body: bytes


class State(msgspec.Struct, frozen=True):
    """The revision history and the active configuration, as the coordinator holds them in memory."""

    content: mirror.Content
    target_mod: int
    """The store revision at which `/config/target` was last modified. An apply commits only if this is unchanged."""
    body: bytes
    """The document of the active revision, as canonical JSON."""
    expanded: expansion.Expanded
    """The active document, with its roles expanded."""
    records: Mapping[int, objects.Record]
    rollouts: Mapping[names.RolloutId, state_records.Rollout]
    drafts: Mapping[str, state_records.Draft]
    seen: Mapping[str, state_records.LastKnownSiteState]
    """The last known state of each site, by the site's store key."""
    audit_next: int
    prepared: Prepared | None = None
    preparations: tuple[state_records.Preparation, ...] = ()
    """The most recent requests with an id that prepared or withdrew a revision, newest last."""
    latest_rollout: rollout_store.Latest = rollout_store.Latest()
    holds: tuple[state_records.Hold, ...] = ()
    """The maintenance periods and freezes, including those that have just expired."""
    application_rollouts: state_application_rollouts.Rollouts = {}
    """The releases of single applications. `latest_rollout` holds all other releases."""

    @property
    def tracks(self) -> Mapping[str, rollout_store.Latest]:
        """The releases of the whole system, by track."""
        return {JOINT: self.latest_rollout, **self.application_rollouts}

    @property
    def rollouts_in_progress(self) -> list[rollout_record.Record]:
        """The rollouts in progress on all tracks, oldest first."""
        found = filter(None, (latest.in_progress for latest in self.tracks.values()))
        return sorted(found, key=lambda record: record.first_version)

    @property
    def unfinished_releases(self) -> list[rollout_record.Record]:
        """The owed releases and the rollouts in progress on all tracks."""
        return [record for latest in self.tracks.values() for record in latest.unfinished]

    @property
    def last_change(self) -> names.Version:
        """The active revision or, in the view of a track, the last one that has changed the track's applications."""
        entry = self.rollouts.get(self.rollout)
        return entry.version if entry is not None and entry.version < self.version else self.version

    @property
    def merely_prepared(self) -> objects.Record | None:
        """The prepared revision of the whole system, unless it carries a staged release."""
        is_staged = any(latest.staged for latest in self.tracks.values())
        return None if self.prepared is None or is_staged else self.prepared.record

    @property
    def version(self) -> names.Version:
        return self.content.version

    @property
    def target(self) -> objects.Target:
        """The content of the signed target, which names the active revision."""
        assert self.content.target is not None
        return self.content.target.content

    @property
    def rollout(self) -> names.RolloutId:
        """The rollout of the active revision."""
        target = self.content.target
        return names.RolloutId("") if target is None else target.content.rollout

    @property
    def document(self) -> model.Document:
        return self.expanded.document


NOBODY = expansion.Expanded(model.Document(schema=model.SCHEMA, general=model.General(master_domain="")), {}, {}, {})
"""The active document of a system without configuration."""


async def load(store: port.Store, cluster: names.ClusterId) -> State | None:
    """Load the coordinator's state from the store, or return None if the store has never had a revision.

    Raises `SignatureError` if a signature is invalid, and `DamagedError` if data is missing or corrupt.
    """
    if (target := await store.get(keys.TARGET)) is None:
        return None
    return await _load(await prefetch.read(store, _KEYS, _PREFIXES), target, cluster)


async def _load(store: port.Reader, target: port.KeyValue, cluster: names.ClusterId) -> State:
    if (trust := await store.get(keys.TRUST)) is None:
        raise errors.DamagedError("the store is damaged: the public keys that verify the active revision are missing")
    keyring = signing.Keyring.from_trusted_bundle(trust.value, cluster)
    raws = [item.value for item in (await store.scan(keys.ADMISSIONS)).items]
    signed = [mirror.verify(raw, keyring) for raw in (target.value, *raws)]
    records = await _records(store, keyring)
    content = mirror.Content(mirror.SignedTrust(trust.value, keyring.body)).with_objects(tuple(signed))
    raw_record = await store.get(keys.revision_record_key(content.version.revision))
    if raw_record is None:
        raise errors.DamagedError(f"the store is damaged: the record of {content.version} is missing")
    content = content.with_object(mirror.verify(raw_record.value, keyring))
    data = await body(store, content.digest)
    if data is None:
        raise errors.DamagedError(f"the store is damaged: the document of {content.version} is missing")
    assert content.target is not None
    audit_counter = await store.get(keys.AUDIT_NEXT)
    return State(
        content=content,
        target_mod=target.mod_revision,
        body=data,
        expanded=await expand_document(data),
        records=records,
        rollouts=await _rollouts(store),
        drafts=await _drafts(store),
        seen=await _load_last_seen(store),
        audit_next=0 if audit_counter is None else int(audit_counter.value),
        prepared=await _load_prepared_revision(store, content, keyring),
        preparations=await _preparations(store),
        latest_rollout=await rollout_store.load(store, content.target.content),
        holds=await _holds(store),
        application_rollouts=await state_application_rollouts.load(store, content.target.content),
    )


async def expand_document(data: bytes) -> expansion.Expanded:
    """Decode and expand a stored document without blocking the event loop."""
    return await anyio.to_thread.run_sync(lambda: expansion.expand(model.from_canonical(data)))


async def _load_prepared_revision(
    store: port.Reader, content: mirror.Content, keyring: signing.Keyring
) -> Prepared | None:
    pointer = None if content.target is None else content.target.content.prepared
    if pointer is None or pointer.revision < content.version.revision:  # an earlier revision is an urgent fix
        return None
    raw, data = await store.get(keys.revision_record_key(pointer.revision)), await body(store, pointer.digest)
    if raw is None or data is None:
        raise errors.DamagedError(
            f"the store is damaged: the document of the prepared revision {pointer.revision} is missing"
        )
    signed = mirror.verify(raw.value, keyring)
    if not isinstance(signed, mirror.SignedRecord):
        raise errors.DamagedError(f"the record of revision {pointer.revision} is damaged")
    return Prepared(signed.content, data)


def from_content(content: mirror.Content, data: bytes | None) -> State:
    """Build the coordinator's state from a configuration that does not come from the store, such as this server's
    local configuration cache. That state is served while the store needs recovery, and is never stored.
    """
    active = NOBODY if data is None else expansion.expand(model.from_canonical(data))
    record = content.record
    records = {} if record is None else {record.content.revision: record.content}
    return State(content, 0, data or b"", active, records, {}, {}, {}, 0)


async def body(store: port.Reader, digest: names.Digest) -> bytes | None:
    """Read the document with this digest from the store, or return None if it is not stored. Raises `DamagedError`
    if the stored bytes do not match the digest.
    """
    data = await chunks.read(store, keys.document_body_prefix(digest))
    if data is not None and model.digest(data) != digest:
        raise errors.DamagedError(f"the stored document {digest} does not match its digest")
    return data


async def _records(store: port.Reader, keyring: signing.Keyring) -> dict[int, objects.Record]:
    items = (await store.scan(keys.RECORDS)).items
    signed = [mirror.verify(item.value, keyring) for item in items]
    return {record.content.revision: record.content for record in signed if isinstance(record, mirror.SignedRecord)}


async def _rollouts(store: port.Reader) -> dict[names.RolloutId, state_records.Rollout]:
    result = [state_records.ROLLOUT.decode(item.value) for item in (await store.scan(keys.ROLLOUTS)).items]
    return {rollout.id: rollout for rollout in result}


async def _drafts(store: port.Reader) -> dict[str, state_records.Draft]:
    result = [state_records.DRAFT.decode(item.value) for item in (await store.scan(keys.DRAFTS)).items]
    return {draft.id: draft for draft in result}


async def _preparations(store: port.Reader) -> tuple[state_records.Preparation, ...]:
    item = await store.get(keys.PREPARATIONS)
    return () if item is None else state_records.PREPARATIONS.decode(item.value)


async def _holds(store: port.Reader) -> tuple[state_records.Hold, ...]:
    item = await store.get(keys.HOLDS)
    return () if item is None else state_records.HOLDS.decode(item.value)


async def _load_last_seen(store: port.Reader) -> dict[str, state_records.LastKnownSiteState]:
    items = (await store.scan(keys.SEEN)).items
    return {item.key.removeprefix(keys.SEEN).decode(): state_records.SITE_SEEN.decode(item.value) for item in items}


def prune_old_revisions(past: State, held: frozenset[int]) -> tuple[tuple[commands.Operation, ...], State]:
    """Remove old revisions from the history. Return the store operations and the resulting state.

    The last `REVISIONS_KEPT` revisions are kept. The revisions in `held` are also kept, because some server still
    has them.
    """
    newest = sorted(past.records)[-limits.REVISIONS_KEPT :]
    retained = held.union(newest)
    return _remove_revisions(past, [revision for revision in past.records if revision not in retained])


def delete_withdrawn_revisions(
    after: State, active: int, new: int, staged: Collection[int] = ()
) -> tuple[tuple[commands.Operation, ...], State]:
    """Delete the prepared revisions that were withdrawn. Return the store operations and the resulting state. Call
    this function when revision `new` is issued.

    Only revisions newer than `active` are deleted. Those with a history entry are kept, because they were aborted or
    replaced. So are the `staged` revisions of other applications.
    """
    retained = {new, *staged, *(rollout.version.revision for rollout in after.rollouts.values())}
    return _remove_revisions(
        after, [revision for revision in after.records if revision > active and revision not in retained]
    )


def _remove_revisions(current: State, removed: Sequence[int]) -> tuple[tuple[commands.Operation, ...], State]:
    if not removed:
        return (), current
    retained = current.records.keys() - set(removed)
    records = {revision: record for revision, record in current.records.items() if revision in retained}
    digests = {record.digest for record in records.values()}
    operations: list[commands.Operation] = []
    for revision in removed:
        operations += [
            commands.delete(keys.revision_record_key(revision)),
            commands.delete_prefix(keys.document(revision)),
            commands.delete_prefix(keys.change_summary_prefix(revision)),
            commands.delete(keys.trace(revision)),
        ]
        if current.records[revision].digest not in digests:
            operations.append(commands.delete_prefix(keys.document_body_prefix(current.records[revision].digest)))
    ended = [rollout.id for rollout in current.rollouts.values() if rollout.version.revision in removed]
    operations += [commands.delete(keys.rollout(rollout)) for rollout in ended]
    rollouts = {key: rollout for key, rollout in current.rollouts.items() if key not in ended}
    return tuple(operations), msgspec.structs.replace(current, records=records, rollouts=rollouts)
