"""Recognises a pin, which is a change of nothing but the variables of single sites, and writes it into
other sources.
"""

import anyio.to_thread

from coordinator.releases.migration import merging
from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import composition, request
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import records
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast_core import names
from tiercast_core.document.changes import diff
from tiercast_core.document.reading import section_index, site_variables

_Prepared = document_source.Prepared
_Texts = kept_source.Texts


def _files(texts: _Texts) -> section_index.Files:
    return tuple((file.name, file.text) for file in texts)


async def find_edits(active: _Texts, staged: _Texts, requested: _Texts) -> site_variables.Edits:
    """Return the edits of a pin that is based on the active or the staged source, or nothing for any other change."""
    if not all(map(kept_source.is_source, (active, staged, requested))):
        return {}
    return await anyio.to_thread.run_sync(site_variables.find_edits, _files(active), _files(staged), _files(requested))


async def is_pin_revision(ctx: context.RequestContext, revision: int) -> bool:
    """Return whether a stored revision differs from the one before it only by a pin."""
    before = await kept_source.files_of_revision(ctx, rollout_history.previous_revision(ctx, revision))
    return bool(await find_edits(before, before, await kept_source.files_of_revision(ctx, revision)))


async def servers_waiting_for_pin(
    ctx: context.RequestContext, change: request.ChangeRequest
) -> frozenset[names.ServerName]:
    """Return the servers that an urgent request hurries if it repeats the active document: those that wait for their
    window to start the last change, provided that this change is a pin.
    """
    if not change.options.urgent or change.kind is not policy.Kind.APPLY or len(ctx.applications) > 1:
        return frozenset()
    revision, targets = ctx.state.last_change.revision, ctx.convergence.targets
    waiting = {
        targets[server].name: restart.conditions
        for server, restart in pending.restarts_by_server(ctx).items()
        if restart.conditions.period and revision in restart.changes
    }
    if not waiting or any(one.together for one in waiting.values()):
        return frozenset()
    return frozenset(waiting if await is_pin_revision(ctx, revision) else ())


async def only_waiting_application(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> str:
    """Return the application whose pin an urgent request for the unchanged whole document must mean, or an empty
    string.

    The pin must be the caller's, and no other application may wait. A request that has itself made a later change is
    only being run again. If a release is staged or halted, the request might mean that release, or would override it.
    """
    releases = (one for latest in ctx.state.tracks.values() for one in latest.unfinished)
    if any(one.is_halted or not one.activated for one in releases):
        return ""
    views = (tracks.context_for_track(ctx, name) for name in tracks.application_names(ctx.state))
    waiting = [one for one in views if any(owed.conditions.period for owed in pending.restarts_by_server(one).values())]
    if len(waiting) != 1 or (pin := ctx.state.rollouts.get(waiting[0].state.rollout)) is None:
        return ""
    later = (one for one in ctx.state.rollouts.values() if one.version > pin.version)
    if pin.author != caller.name or (change.digest and any(one.request_digest == change.digest for one in later)):
        return ""
    is_own = pin.applications == (waiting[0].track,)
    return waiting[0].track if is_own and await servers_waiting_for_pin(waiting[0], change) else ""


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
    except document_source.InvalidError, errors.UsageError:
        raise merging.OverlapError("this change is not valid both with and without the rollout") from None


async def alters_release(ctx: context.RequestContext, record: Record, active: _Prepared, pin: _Prepared) -> bool:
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
