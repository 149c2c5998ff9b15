"""Works out the document with which an abort or an automatic revert undoes an active revision, and checks that document
against the change rules and the freezes. Nothing is stored here.
"""

from collections.abc import Sequence

import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.migration import derived_source
from coordinator.releases.revisions import document_source, kept_source, plan
from coordinator.releases.rollout.actions import undo_notes
from coordinator.releases.rollout.planning import guards, withdrawn_changes
from coordinator.releases.rollout.tracks import overtaking, request, write_back
from coordinator.request import context
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.common import wording
from tiercast_core.document import expansion
from tiercast_core.document.changes import application_changes, transition


class MigrationNeededError(request.RuleViolationError):
    """The change rules forbid a direct undo, and the track of the release cannot start a migration."""


async def plan_undo(
    ctx: context.RequestContext, record: Record, *, is_unconfirmed: bool = False
) -> tuple[document_source.Prepared, transition.Plan]:
    """Return the document that undoes an activated rollout, and its plan. Raises `RefusedError` if there is no such
    document. The servers revert an unconfirmed revision themselves, so its earlier document is not adapted.
    """
    if not (restored := record.previous.revision):
        raise errors.RefusedError(
            "the rollout cannot be aborted, because the recovery has lost the revision before it",
            hint=(
                "run `tiercast rollback`, apply a corrected document with `--replace`, or run `tiercast rollout resume`"
            ),
        )
    document = await overtaking.document_undoing_rollout(ctx, record)
    if not is_unconfirmed:
        if (usable := plan.with_usable_address(ctx, document.document)) is not document.document:
            document = await document_source.prepare_generated(ctx, usable, ())
        if not can_migrate(ctx):
            document = await plan.run_in_thread_if_large(document, overtaking.with_former_site_names, ctx, document)
    return document, await plan.plan(ctx, document, restored=restored)


async def source_note(ctx: context.RequestContext, document: document_source.Prepared, replaced: int) -> str:
    """Return a note if the source of an undo has fixed values, or if the undo has no source although the revision
    `replaced` has one. The return to a stored revision loses nothing, because it brings back that revision's files.
    """
    if derived_source.has_fixed_values(document):
        return undo_notes.FIXED_VALUES
    is_stored = any(one.digest == document.digest for one in ctx.state.records.values())
    if is_stored or kept_source.is_source(document.texts):
        return ""
    had_source = kept_source.is_source(await kept_source.files_of_revision(ctx, replaced))
    return undo_notes.NO_SOURCE if had_source else ""


def can_migrate(ctx: context.RequestContext) -> bool:
    """Return whether the track of `ctx` can start a migration, which concerns the whole system."""
    return not (ctx.track or write_back.other_tracks_staged_rollouts(ctx))


def migration_error(ctx: context.RequestContext, refusals: tuple[transition.Refusal, ...]) -> MigrationNeededError:
    """Return the error for an undo that the track of `ctx` cannot perform as a migration."""
    hint = "an administrator can undo the release with a migration, by running `tiercast rollout abort`"
    others = other_rollouts(ctx)
    return MigrationNeededError(refusals, hint_to_wait_for(others) if others else hint)


def hint_to_wait_for(rollouts: Sequence[Record]) -> str:
    """Return what to do about an undo that needs a migration, which cannot start before these rollouts have ended."""
    aborts = (guards.scope_hint_to_release("`tiercast rollout abort`", one) for one in rollouts)
    return (
        f"the undo needs a migration, which must wait for {wording.listing(map(guards.describe, rollouts))}; "
        f"wait until then or run {wording.listing(aborts)}, and then repeat this abort as an administrator"
    )


def other_rollouts(ctx: context.RequestContext) -> list[Record]:
    """Return the rollouts of the other tracks that keep a migration from starting."""
    joint = ctx.root.state.latest_rollout.in_progress if ctx.track else None
    staged = write_back.other_tracks_staged_rollouts(ctx)
    return staged if joint is None or joint in staged else [joint, *staged]


async def alters_other_applications(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether the undo of a rollout alters a role that does not belong to the application of the track."""
    if not ctx.track or record.applications == (ctx.track,):
        return False
    document, undo = await plan_undo(ctx, record)
    own = application_changes.restrict_difference(
        undo.difference, ctx.applications, ctx.state.document, document.document
    )
    return len(own.roles) < len(undo.difference.roles)


async def check_freezes(ctx: context.RequestContext, document: document_source.Prepared, undo: transition.Plan) -> None:
    """Raise `RefusedError` if a freeze forbids the undo of a release whose rollout has ended. The undo does not affect
    a frozen server that has never started the release.
    """
    frozen, roles = freezes.frozen_sites(ctx), undo.difference.roles
    places = {one.role: one.locations for one in roles} if frozen else {}
    if servers := {place.server for own in places.values() for place in own if place.site in frozen}:
        expanded = await plan.run_in_thread_if_large(document, expansion.expand, document.document)
        idle = await withdrawn_changes.servers_running_document(ctx, expanded, servers)
        roles = tuple(one for one in roles if not idle.issuperset(place.server for place in places[one.role]))
        undo = msgspec.structs.replace(undo, difference=msgspec.structs.replace(undo.difference, roles=roles))
    freezes.check(ctx, undo, document.document)
