"""Merges other changes into a migration in progress.

An ordinary change is applied to the active document, to the goal, and to the document that an abort returns to, so it
survives however the migration ends.
"""

import functools

import msgspec

from coordinator import errors
from coordinator.config import equivalence, validation
from coordinator.config.migration import merge
from coordinator.mic.config import document_source, kept_source, plan, revision_traces
from coordinator.mic.request import context
from coordinator.mic.state import leadership, migrations, rollout_record, rollout_store
from coordinator.support import wording


class OverlapError(errors.ConflictError):
    """The change cannot be combined with the migration."""


async def merged(
    ctx: context.RequestContext, requested: document_source.Prepared
) -> tuple[migrations.Documents, document_source.Prepared]:
    """Return the documents of the migration after a change, and the document to activate. Raises `OverlapError`."""
    migration, documents = ctx.state.latest_rollout.migration, ctx.state.latest_rollout.documents
    assert migration is not None
    assert documents is not None
    origin, destination = documents.ends(migration)
    result, overlap = await plan.beside(
        requested,
        functools.partial(merge.merged, ctx.state.document, destination, origin, requested.document),
    )
    if overlap:
        raise OverlapError(f"it also changes {wording.listing(overlap)}")
    found = await plan.beside(requested, functools.partial(validation.validate, result.active, ctx.catalogue))
    if error := next((finding for finding in found if finding.severity == "error"), None):
        raise OverlapError(f"its current step would be invalid with this change: {error.message}")
    after = _updated(documents, migration, result)
    is_source = kept_source.is_source(requested.texts)
    if after.goal == requested.document or (
        is_source
        and await plan.beside(
            requested, functools.partial(equivalence.same_system, after.goal, requested.document)
        )
    ):
        after = msgspec.structs.replace(after, texts=requested.texts)
    elif is_source:
        requested = document_source.with_warning(
            requested,
            "this source lacks the change that the migration is making, so the result of the migration will have no source",
            "apply your complete source again when the migration has finished",
        )
    if result.active == requested.document:
        return after, requested
    return after, msgspec.structs.replace(
        document_source.of_document(result.active), warnings=requested.warnings
    )


def _updated(
    documents: migrations.Documents, migration: rollout_record.Migration, result: merge.Merged
) -> migrations.Documents:
    goal, base = (result.base, result.goal) if migration.back else (result.goal, result.base)
    return migrations.Documents(goal, base, documents.texts if goal == documents.goal else ())


async def adopt_older_changes(ctx: context.RequestContext, office: leadership.Office) -> None:
    """Merge the revisions that a coordinator of 0.1.0, which knows no migrations, issued during this one.

    If those revisions overlap with the migration, it pauses before overwriting them.
    """
    before = ctx.state.latest_rollout
    record, migration, documents = before.in_progress, before.migration, before.documents
    if record is None or migration is None or documents is None:
        return
    active, known = ctx.state.version.revision, await _last_known(ctx, record.base.revision)
    previous = None if known == active else await ctx.document(known)
    if previous is None:
        return
    origin, destination = documents.ends(migration)
    result, overlap = await plan.beside(
        ctx.state, functools.partial(merge.merged, previous, destination, origin, ctx.state.document)
    )
    if overlap:
        reason = f"revision {active}, from a coordinator of an older version, also changes {wording.listing(overlap)}"
        record = rollout_record.with_state(record, rollout_record.State.PAUSED, reason)
    documents = _updated(documents, migration, result)
    after = before.with_record(documents.named_in(record), documents)
    await office.commit(rollout_store.writes(before, after))
    ctx.state = msgspec.structs.replace(ctx.state, latest_rollout=after)


async def _last_known(ctx: context.RequestContext, base: int) -> int:
    """Return the newest revision that a coordinator with migrations issued. Version 0.1.0 stores no traces."""
    for revision in sorted(ctx.state.records, reverse=True):
        is_issued = revision <= ctx.state.version.revision
        if is_issued and (revision <= base or await revision_traces.of_revision(ctx, revision) is not None):
            return revision
    return base
