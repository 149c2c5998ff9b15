"""Repairs a stored migration that a coordinator of release 0.1.0 has overtaken."""

import msgspec

from coordinator.releases.migration import merging
from coordinator.releases.revisions import plan, revision_traces
from coordinator.request import context
from coordinator.state import rollout_record, rollout_store
from tiercast.common import wording
from tiercast_core.document.migration import merge


async def adopt_older_changes(ctx: context.RequestContext) -> None:
    """Merge into the migration in progress any changes that were applied while a 0.1.0 coordinator was the leader.
    Release 0.1.0 is unaware of migrations.

    If those changes overlap with the migration, the migration pauses before it overwrites them.
    """
    before = ctx.state.latest_rollout
    record, migration, documents = before.in_progress, before.migration, before.documents
    if record is None or migration is None or documents is None:
        return
    active = ctx.state.version.revision
    known = await _last_migration_aware_revision(ctx, record.base.revision)
    previous = None if known == active else await ctx.document(known)
    if previous is None:
        return
    origin, destination = documents.ends(migration)
    result, overlap = await plan.run_in_thread_if_large(
        ctx.state, merge.merge_with_conflicts, previous, destination, origin, ctx.state.document
    )
    origins = origin, previous, destination, ctx.state.document
    result = await plan.run_in_thread_if_large(ctx.state, merging.follow_renames, result, origins)
    if overlap:
        reason = f"revision {active}, from a coordinator of an older version, also changes {wording.listing(overlap)}"
        record = rollout_record.with_state(record, rollout_record.State.PAUSED, reason)
    documents = merging.updated_documents(
        migration, result, documents.texts_of(result.base), documents.texts_of(result.goal)
    )
    after = before.with_record(documents.update_record(record), documents)
    state = msgspec.structs.replace(ctx.state, latest_rollout=after)
    async with ctx.write_lock:
        await ctx.commit(context.Change(rollout_store.writes(before, after), state))


async def _last_migration_aware_revision(ctx: context.RequestContext, start: int) -> int:
    """Return the newest revision whose coordinator supported migrations. The search goes back no further than
    revision `start`.

    Release 0.1.0 does not support migrations. A revision from that release is recognised because it has no stored
    trace.
    """
    for revision in sorted(ctx.state.records, reverse=True):
        is_issued = revision <= ctx.state.version.revision
        if is_issued and (revision <= start or await revision_traces.of_revision(ctx, revision) is not None):
            return revision
    return start
