"""Converts between the rollout record and its three summaries: of a staged rollout, a confirmation and a migration.

The coordinator writes the summaries together with every rollout record, because 0.13.0 needs them after a downgrade. A
summary that cannot describe a rollout shows it as paused. They are read only to rebuild what an earlier release has not
stored: the record for 0.2.0, and the recent rollouts up to 0.13.0.
"""

import hashlib

import msgspec

from coordinator.state import recent_rollouts, records, rollout_record
from coordinator.state.rollout_record import OnFailure, Precondition, Record, State
from tiercast_core import names
from tiercast_core.document import replica_sets

NOT_DESCRIBED = "this rollout uses options that its summary cannot describe"


class LegacySummaries(msgspec.Struct, frozen=True, array_like=True):
    """The most recent staged rollout, confirmation and migration."""

    staged: records.LegacyStagedRollout | None = None
    trial: records.UnconfirmedRevision | None = None
    migration: records.LegacyMigration | None = None

    @property
    def fingerprint(self) -> bytes:
        return hashlib.sha256(msgspec.msgpack.encode(self)).digest()


def update_from_record(summaries: LegacySummaries, record: Record) -> LegacySummaries:
    """Update the summaries, so that they match a rollout record.

    There are three summaries: one for stages, one for confirmations and one for migrations. If the rollout does not
    use a feature, the summary for that feature stays unchanged.
    """
    return LegacySummaries(
        _staged_summary(record) if record.is_staged else summaries.staged,
        _unconfirmed_summary(record) or summaries.trial,
        _migration_summary(record) or summaries.migration,
    )


def _exceeds_legacy_format(record: Record) -> bool:
    policy = record.policy
    kinds = sum(map(bool, (policy.stages, policy.confirm_s, record.migration)))
    is_new = policy.by_site or policy.keep_per == replica_sets.SITE or policy.window or policy.auto_revert
    return record.in_progress and bool(kinds > 1 or is_new)


def _staged_summary(record: Record) -> records.LegacyStagedRollout:
    state, reason = record.state, record.reason
    if record.activated:
        state, reason = State.DONE, ""
    elif _exceeds_legacy_format(record):
        state, reason = State.PAUSED, NOT_DESCRIBED
    return records.LegacyStagedRollout(
        version=record.version,
        digest=record.steps[0].digest,
        base=record.base,
        stages=tuple(records.Cohort(step.stage, step.servers) for step in record.steps),
        stage_s=record.policy.healthy_s,
        keep=record.policy.keep,
        author=record.author,
        message=record.message,
        started=record.started,
        state=state.value,
        stage=min(record.step, len(record.steps) - 1),
        reason=reason,
        asks=Precondition.APPROVAL in record.steps[-1].preconditions,
        restarts=record.restarts,
        request=record.request,
        request_digest=record.request_digest,
        rollout=record.rollout,
    )


def _unconfirmed_summary(record: Record) -> records.UnconfirmedRevision | None:
    confirmation = record.confirmation
    if confirmation is None or (record.awaits_confirmation and not record.activated):
        return None  # the summary describes only an active revision
    previous = record.base
    if record.migration is not None:  # the summary reverts one step, as the servers do
        previous = record.previous
    seconds, until = record.policy.confirm_s, confirmation.until
    return records.UnconfirmedRevision(
        record.version, previous, seconds, until, record.author, confirmation.state, confirmation.by
    )


def _migration_summary(record: Record) -> records.LegacyMigration | None:
    if record.migration is None:
        return None
    state = {State.STOPPED: "paused", State.ABORTED: "cancelled"}.get(record.state, record.state.value)
    return records.LegacyMigration(
        id=record.id,
        author=record.author,
        message=record.message,
        begun=record.started,
        base=record.base,
        state="paused" if _exceeds_legacy_format(record) and not record.migration.back else state,
        request=record.request,
        request_digest=record.request_digest,
        **{name: value for name, value in msgspec.structs.asdict(record.migration).items() if name != "is_action_done"},
    )


def rebuild_record(summaries: LegacySummaries, active: names.Digest) -> Record | None:
    """Rebuild a rollout record from stored summaries. Choose the rollout in
    progress, or the most recent rollout if none is in progress. `active` is the digest of the active document.
    """
    staged = _from_staged(summaries)
    unconfirmed = _from_unconfirmed(summaries, active)
    migration = _from_migration(summaries)
    step = next((record for record in (staged, unconfirmed) if record is not None and record.in_progress), None)
    if migration is None or not migration.in_progress:
        finished = (record for record in (staged, unconfirmed, migration) if record is not None)
        return step or max(finished, key=lambda record: record.started, default=None)
    if step is None:
        return migration
    return msgspec.structs.replace(
        step, id=migration.id, base=migration.base, state=migration.state, migration=migration.migration
    )


def rebuild_recent(summaries: LegacySummaries) -> recent_rollouts.Recent:
    confirmed = _from_unconfirmed(summaries, names.Digest(""))
    return recent_rollouts.Recent(_from_staged(summaries), confirmed, _from_migration(summaries))


def _from_staged(summaries: LegacySummaries) -> Record | None:
    """Rebuild the record of the most recent staged rollout from its summary. Return
    None if there has been no staged rollout.
    """
    staged = summaries.staged
    if staged is None:
        return None
    keep, is_done = (Precondition.KEEP,), staged.state == State.DONE
    *early, rest = (
        rollout_record.Step(
            staged.version, staged.digest, cohort.text, cohort.servers, keep, staged.stage_s, OnFailure.STOP
        )
        for cohort in staged.stages
    )
    preconditions = (Precondition.APPROVAL, *keep) if staged.asks else keep
    rest = msgspec.structs.replace(rest, preconditions=preconditions, on_failure=OnFailure.REPORT)
    stages = tuple(cohort.text for cohort in staged.stages)
    return Record(
        id=staged.rollout,
        author=staged.author,
        message=staged.message,
        started=staged.started,
        base=staged.base,
        policy=rollout_record.Policy(stages, healthy_s=staged.stage_s, keep=staged.keep, keep_per=replica_sets.SYSTEM),
        request=staged.request,
        request_digest=staged.request_digest,
        state=State(staged.state),
        reason=staged.reason,
        steps=(*early, rest),
        step=len(stages) if is_done else staged.stage,
        previous=staged.base,
        activated=is_done,
        rollout=staged.rollout,
        restarts=staged.restarts,
        last_revision=(staged.version if is_done else staged.base).revision,
    )


def _from_unconfirmed(summaries: LegacySummaries, digest: names.Digest) -> Record | None:
    """Return the most recent rollout that used `--confirm`, in the form of a rollout record. The stored summary
    lacks the digest of the document, so the caller passes it as `digest`.
    """
    unconfirmed = summaries.trial
    if unconfirmed is None:
        return None
    return Record(
        id=f"r{unconfirmed.version.revision}",
        author=unconfirmed.author,
        message="",
        started=unconfirmed.until - unconfirmed.seconds,
        base=unconfirmed.previous,
        policy=rollout_record.Policy(confirm_s=unconfirmed.seconds),
        state={"waiting": State.RUNNING, "confirmed": State.DONE}.get(unconfirmed.state, State.ABORTED),
        steps=(rollout_record.Step(unconfirmed.version, digest, "rest"),),
        step=1,
        previous=unconfirmed.previous,
        activated=True,
        confirmation=rollout_record.Confirmation(unconfirmed.state, unconfirmed.until, unconfirmed.by),
        last_revision=unconfirmed.version.revision,
    )


def _from_migration(summaries: LegacySummaries) -> Record | None:
    """Rebuild the rollout record of the most recent migration from its summary.
    Return None if there has been no migration.
    """
    summary = summaries.migration
    if summary is None:
        return None
    return Record(
        id=summary.id,
        author=summary.author,
        message=summary.message,
        started=summary.begun,
        base=summary.base,
        request=summary.request,
        request_digest=summary.request_digest,
        state=State.ABORTED if summary.state == "cancelled" else State(summary.state),
        migration=msgspec.convert(summary, rollout_record.Migration, from_attributes=True),
    )
