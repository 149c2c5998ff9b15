"""Decides what a change without `--urgent` or `--replace` does to a release in progress: a pin or a rotation passes the
release, and a newer release replaces it if it is a fix or the document allows that. `overtaking` separates the
documents.
"""

from collections.abc import Collection

import anyio.to_thread
import msgspec

from coordinator.releases.migration import merging
from coordinator.releases.revisions import document_source, plan, secret_pins
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import composition, overtaking, pins, request, routing
from coordinator.request import context
from coordinator.state.rollout_record import Record
from tiercast_core.document import applications, expansion, model, release_labels, rollout_settings
from tiercast_core.document.changes import diff
from tiercast_core.document.reading import application_sections
from tiercast_core.propagation.protocol import messages

_Prepared = document_source.Prepared
_IN_PLACE = frozenset({diff.RoleAction.RESTART, diff.RoleAction.HOT})


class _Release(msgspec.Struct, frozen=True):
    """The documents without and with the change of a rollout."""

    before: model.Document
    after: model.Document


async def _load_release(ctx: context.RequestContext, record: Record) -> _Release | None:
    """Return the documents of a rollout, or None if it must neither be passed by a pin nor replaced. That applies to
    a migration, an unconfirmed change, an upgrade, and a change that its servers must start together.
    """
    if record.is_system_wide or record.is_replaceable or (record.restarts_together and record.policy.window):
        return None
    before: model.Document | None = ctx.state.document
    if record.activated:
        before, after = await ctx.document(record.previous.revision), await ctx.document(record.own_revision)
    else:
        after = (await composition.staged_document(ctx, record)).document
    if before is None or after is None or release_labels.of_document(before) != release_labels.of_document(after):
        return None
    return _Release(before, after)


async def _rotated_secrets(ctx: context.RequestContext, release: _Release) -> Collection[str]:
    return await plan.run_in_thread_if_large(ctx.state, secret_pins.rotated_versions, release.before, release.after)


async def _difference(ctx: context.RequestContext, old: model.Document, new: model.Document) -> diff.Difference:
    return await plan.run_in_thread_if_large(ctx.state, diff.difference, old, new, ctx.catalogue)


# --- pins and rotations -----------------------------------------------------------------------------------------------


def _may_pass(change: request.ChangeRequest) -> bool:
    options = change.options
    is_overridden = options.is_given or options.at_once or options.urgent or options.replace
    return change.kind in {policy.Kind.APPLY, policy.Kind.ROTATION} and not (is_overridden or change.repeats_rollout)


async def _is_passed_by_rotation(ctx: context.RequestContext, record: Record, change: request.ChangeRequest) -> bool:
    """A rotation must not pass the rotation of the same secret, whose stages it would skip."""
    if (release := await _load_release(ctx, record)) is None:
        return False
    return {one.secret.name for one in change.rotations}.isdisjoint(await _rotated_secrets(ctx, release))


async def rotation_passes_applications(ctx: context.RequestContext, change: request.ChangeRequest) -> bool:
    """Return whether a rotation for several applications passes the rollouts that some of them have in progress."""
    if not (change.rotations and change.applications and _may_pass(change)):
        return False
    running = routing.concurrent_rollouts(ctx, change.applications).values()
    passed = [await _is_passed_by_rotation(ctx, one, change) for one in running if not one.is_replaceable]
    return bool(passed) and all(passed)


async def split_if_pin_or_rotation(
    ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared
) -> tuple[_Prepared, _Prepared | None] | None:
    """Check whether a change passes the rollout in progress as a pin or a rotation. If so, return the document to
    activate now and, if the rollout's revision is not active yet, the rollout's new document.
    """
    record = ctx.state.latest_rollout.in_progress
    if record is None or not _may_pass(change) or (release := await _load_release(ctx, record)) is None:
        return None
    active = await secret_pins.active_document(ctx)
    staged = active if record.activated else await composition.staged_document(ctx, record)
    is_flat = not (record.activated or composition.all_have_sources(requested))
    if change.rotations:
        is_candidate = await _is_passed_by_rotation(ctx, record, change)
    else:
        is_candidate = is_flat or bool(await pins.find_edits(active.texts, staged.texts, requested.texts))
    if not is_candidate:
        return None
    now, later = requested, None
    if not record.activated:
        try:
            now, later = await overtaking.separate_from_rollout(
                ctx, record, requested, (*change.rotations, *requested.generated)
            )
        except merging.OverlapError:
            return None
    if change.rotations:
        return now, later
    difference = await _difference(ctx, active.document, now.document)
    if record.activated and not difference.roles:
        return None
    is_pin = _needs_no_stages(record, release, now.document, difference) and (
        later is None or await _only_narrows(ctx, release, (now.document, later.document), is_flat=is_flat)
    )
    return (now, later) if is_pin else None


async def is_urgent_pin(ctx: context.RequestContext, change: request.ChangeRequest, now: _Prepared) -> bool:
    """Return whether an urgent change that passes a staged rollout is a pin. `now` is the document to activate.

    A change that passes an activated rollout starts that release too, and would be reverted for the release's failure.
    """
    if ctx.state.latest_rollout.staged is None or change.kind is not policy.Kind.APPLY:
        return False
    active = await secret_pins.active_document(ctx)
    return bool(await pins.find_edits(active.texts, active.texts, now.texts))


def _needs_no_stages(record: Record, release: _Release, document: model.Document, difference: diff.Difference) -> bool:
    """Return whether a pin leaves all roles in their places, and needs no stages of its own. It needs them if several
    sites get other settings than they had before the release.
    """
    if difference.sites or difference.servers or any(one.action not in _IN_PLACE for one in difference.roles):
        return False
    earlier = expansion.expand(release.before).roles
    changed = [one for one in difference.roles if earlier.get(one.role) != one.placed]
    sections = [rollout_settings.of_application(document, applications.of_role(document, one.role)) for one in changed]
    has_stages = record.policy.stages or any(one.stages or one.by == "site" for one in sections)
    return len({location.site for one in changed for location in one.new_locations}) <= 1 or not has_stages


async def _only_narrows(
    ctx: context.RequestContext,
    release: _Release,
    pinned: tuple[model.Document, model.Document],
    *,
    is_flat: bool,
) -> bool:
    """Return whether a pin adds no server to a staged release. A flat document has no variables, so a change of it
    counts as a pin only if its whole effect is to leave roles out of the release.
    """
    old, new = await _difference(ctx, release.before, release.after), await _difference(ctx, *pinned)
    if not is_flat:
        return new.affected_servers <= old.affected_servers
    own = await _difference(ctx, release.before, pinned[0])
    unpinned = {one.role: one.placed for one in old.roles}
    is_unaltered = all(one.role in unpinned and unpinned[one.role] == one.placed for one in new.roles)
    return is_unaltered and len(new.roles) < len(old.roles) and not (own.roles or own.settings)


async def describe_amendment(
    ctx: context.RequestContext, now: _Prepared, later: _Prepared | None
) -> request.Amendment | None:
    """Return what a change does to the staged release that it passes, or None if it does nothing. `now` and `later` are
    the new active document and the new document of the release.
    """
    record = ctx.state.latest_rollout.staged
    if later is None or record is None:
        return None
    staged = await composition.staged_document(ctx, record)
    difference = await _difference(ctx, staged.document, later.document)
    edits = await pins.find_edits(staged.texts, staged.texts, later.texts)
    if not (difference.roles or edits):
        return None
    release = await _difference(ctx, ctx.state.document, staged.document)
    return request.Amendment(difference, release, await _difference(ctx, now.document, later.document), edits)


# --- replacing --------------------------------------------------------------------------------------------------------


async def hurries_staged_release(
    ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared
) -> bool:
    """Return whether an urgent request repeats a staged rollout that is on trial or is itself a pin, and thereby
    replaces it.
    """
    record = ctx.state.latest_rollout.staged
    if record is None or change.kind is not policy.Kind.APPLY:
        return False
    active, staged = await secret_pins.active_document(ctx), await composition.staged_document(ctx, record)
    if requested.digest != staged.digest:
        return False
    return record.is_on_trial or bool(await pins.find_edits(active.texts, active.texts, staged.texts))


async def withdrawn_rotations(ctx: context.RequestContext, change: request.ChangeRequest) -> list[str]:
    """Return the secrets whose staged rotation a change ends with `--replace`, without rotating them itself."""
    record = ctx.state.latest_rollout.staged
    if record is None or not change.options.replace or (release := await _load_release(ctx, record)) is None:
        return []
    return sorted(set(await _rotated_secrets(ctx, release)) - {one.secret.name for one in change.rotations})


async def replaces_release(ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared) -> bool:
    """Return whether a change ends the rollout in progress, as the fix of a failure, through the setting `replace`, or
    because that rollout has only the default stages. It never ends the release of an application that the change does
    not concern, nor a rotation, which no later document would repeat.
    """
    record = ctx.state.latest_rollout.in_progress
    if record is None or change.options.replace:
        return False
    is_undo = change.is_rollback and record.yields_to_rollback and not record.activated
    if not (is_undo or (change.kind is policy.Kind.APPLY)):
        return False
    owners = set(composition.release_applications(ctx, record))
    if not owners.issubset(change.applications) or (change.application and owners != {change.application}):
        return False
    files = [(file.name, file.text) for file in requested.texts]
    has_setting = record.is_on_trial or (
        not is_undo and await anyio.to_thread.run_sync(application_sections.replaces_releases, files, owners)
    )
    if not (has_setting or record.has_stopped):
        return False
    if (release := await _load_release(ctx, record)) is None or await _rotated_secrets(ctx, release):
        return False
    if not (has_setting or await _alters_failed_roles(ctx, release, requested.document)):
        return False
    if requested.digest == ctx.state.content.digest:  # the release has been taken out of the file again
        return not record.activated and bool(change.application or not owners)
    is_repeated = change.repeats_rollout or (not record.activated and requested.document == release.after)
    return change.options.at_once or change.options.has_no_stages or not is_repeated


async def _alters_failed_roles(ctx: context.RequestContext, release: _Release, document: model.Document) -> bool:
    """Return whether a document alters the roles with which a release has failed. Any other document would take the
    failure to the servers that the release has spared.
    """
    released = {one.role for one in (await _difference(ctx, release.before, release.after)).roles}
    altered = {one.role for one in (await _difference(ctx, release.after, document)).roles}
    acks = filter(None, (ctx.convergence.facts[server].ack for server in ctx.convergence.targets))
    failed = {one.role for ack in acks for one in ack.roles if one.outcome is not messages.Outcome.OK}
    return not altered.isdisjoint(failed & released or released)
