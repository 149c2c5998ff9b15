"""Recognises a pin, which is a change of nothing but the variables of single sites, and writes it into other sources."""

import anyio.to_thread

from coordinator import errors
from coordinator.config.changes import diff
from coordinator.config.reading import section_index, site_variables
from coordinator.mic.config import document_source, kept_source, plan, secret_pins
from coordinator.mic.migration import merging
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.rollout.tracks import composition
from coordinator.mic.state import records
from coordinator.mic.state.rollout_record import Record

_Prepared = document_source.Prepared
_Texts = kept_source.Texts


def _files(texts: _Texts) -> section_index.Files:
    return tuple((file.name, file.text) for file in texts)


async def find_edits(active: _Texts, staged: _Texts, requested: _Texts) -> site_variables.Edits:
    """Return the edits of a pin that is based on the active or the staged source, or nothing for any other change."""
    if not all(map(kept_source.is_source, (active, staged, requested))):
        return {}
    return await anyio.to_thread.run_sync(
        site_variables.find_edits, _files(active), _files(staged), _files(requested)
    )


async def is_pin_revision(ctx: context.RequestContext, revision: int) -> bool:
    """Return whether a stored revision differs from the one before it only by a pin."""
    before = await kept_source.files_of_revision(ctx, history.previous_revision(ctx, revision))
    return bool(await find_edits(before, before, await kept_source.files_of_revision(ctx, revision)))


async def add_to_both(
    ctx: context.RequestContext, active: _Prepared, staged: _Prepared, requested: _Prepared
) -> tuple[_Prepared, _Prepared] | None:
    """Return the active and the staged document with a pin, or None if the request is no pin. The pin wins if the
    release edits the same variable. Raises `OverlapError` if either document would be invalid.
    """
    if not (edits := await find_edits(active.texts, staged.texts, requested.texts)):
        return None

    def edit(own: _Texts, other: _Texts) -> _Texts:
        merged = tuple((file.name, file.text) for file in merging.merged_files(other, own, requested.texts))
        files = site_variables.apply_edits(_files(own), edits, (_files(requested.texts), merged))
        return tuple(records.Text(*file) for file in files)

    try:
        now = await anyio.to_thread.run_sync(edit, active.texts, staged.texts)
        later = await anyio.to_thread.run_sync(edit, staged.texts, active.texts)
        return await composition.compile_source(ctx, now), await composition.compile_source(ctx, later)
    except (document_source.InvalidError, errors.UsageError):
        raise merging.OverlapError("this change is not valid both with and without the rollout") from None


async def alters_release(
    ctx: context.RequestContext, record: Record, active: _Prepared, pin: _Prepared
) -> bool:
    """Return whether a pin alters a role in the document of a staged release. Raises what `add_to_both` raises."""
    staged = await composition.staged_document(ctx, record)
    if (pinned := await add_to_both(ctx, active, staged, pin)) is None:
        return False
    later = await plan.run_in_thread_if_large(
        staged, secret_pins.repeat_rotations, ctx, pinned[1], active.document, staged.document
    )
    difference = await plan.run_in_thread_if_large(
        staged, diff.difference, staged.document, later.document, ctx.catalogue
    )
    return bool(difference.roles)
