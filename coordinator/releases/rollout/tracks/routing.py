"""Divides a configuration change into one release for each application that it changes, and chooses their tracks.

The sections of the source that differ are released separately if each of them is valid on its own and alters the roles
of other applications than the rest. The remaining sections form one joint release.
"""

import contextlib
from collections.abc import Collection, Iterable

import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.migration import merging
from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins, section_history
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import composition, grant_edits, lost_source, pins, request, scopes
from coordinator.request import context, rollout_history, tracks
from coordinator.state import records
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.api import base, findings
from tiercast.common import wording
from tiercast_core.document import maintenance_windows, model, rollout_settings
from tiercast_core.document.changes import application_changes, diff, transition
from tiercast_core.document.reading import application_sections

_Prepared = document_source.Prepared
_SHARED = composition.SHARED
_UPGRADES = frozenset({policy.Kind.UPGRADE, policy.Kind.UPGRADE_ROLLBACK, policy.Kind.REFRESH})


class ReleasePart(msgspec.Struct, frozen=True):
    """One release of a change."""

    ctx: context.RequestContext
    """The view of the release's track."""
    change: request.ChangeRequest
    document: _Prepared
    """The active document with this release."""
    only_ends_rollout: bool = False
    """Whether the part is no release, but ends the rollout of its track because of `--replace`."""


class _SectionGroup(msgspec.Struct, frozen=True):
    """Sections that are released together, and what they do to the active document."""

    sections: frozenset[str]
    document: _Prepared
    difference: diff.Difference
    applications: frozenset[str]

    @property
    def only_adds(self) -> bool:
        roles = self.difference.roles
        return bool(self.difference.servers) and all(one.action is diff.RoleAction.START for one in roles)


async def parts(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: _Prepared,
    *,
    may_withdraw_others: bool = False,
) -> list[ReleasePart]:
    """Return the releases of a change, in the order in which they start. There is at least one."""
    if change.withdraw_staged and (part := await _part_withdrawing_release(ctx, change)):
        return [part]
    result = await _divide(ctx, caller, change, requested)
    if not may_withdraw_others and await _would_withdraw_other_sections(ctx, change, result):
        result = await _divide(ctx, caller, _without_replace(change), requested)
    if omitted := await _omitted_staged_releases(ctx, change, requested, result):
        warnings = [await _omission_warning(requested, record) for record in omitted]
        requested = msgspec.structs.replace(requested, warnings=(*requested.warnings, *warnings))
    if change.kind is policy.Kind.APPLY and change.application in {"", _SHARED}:
        requested = await lost_source.with_grant_warning(ctx, requested, [one.document for one in result])
    ended = {part.ctx.track for part in result if part.change.options.replace}
    requested = await grant_edits.with_overlap_warning(ctx, requested, ended)
    return [_with_warnings_of(part, requested) for part in result]


async def _would_withdraw_other_sections(
    ctx: context.RequestContext, change: request.ChangeRequest, own: list[ReleasePart]
) -> bool:
    """Return whether `--replace` for one section would end a staged joint release that is not merely an earlier edit of
    that section. The request cannot repeat the rest of such a release, which would therefore be lost.
    """
    record, named = ctx.state.latest_rollout.staged, {change.application}
    if not (change.application and change.options.replace and record and record.has_other_applications(named)):
        return False
    if record.is_system_wide or all(part.ctx.track != tracks.JOINT for part in own):
        return False
    edited = await section_history.edited_sections(ctx, ctx.state.version.revision, record.version.revision)
    return edited & _sections_of(ctx, record) != named


def _without_replace(change: request.ChangeRequest) -> request.ChangeRequest:
    """Return a request that leaves the rollout in progress running. If the request cannot wait, it passes
    the rollout.
    """
    options = msgspec.structs.replace(change.options, replace=False)
    if (options.at_once or change.is_rollback) and not options.is_given:
        options = msgspec.structs.replace(options, at_once=False, urgent=True)
    return msgspec.structs.replace(change, options=options, spares_joint_release=True)


async def _omitted_staged_releases(
    ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared, own: list[ReleasePart]
) -> list[Record]:
    """Return the staged releases that a whole document lacks and that its parts leave running."""
    if change.kind is not policy.Kind.APPLY or change.application:
        return []
    taken = {part.ctx.track for part in own}
    staged = [one.staged for name, one in ctx.state.tracks.items() if one.staged and name not in taken]
    if not staged:
        return []
    active = await secret_pins.active_document(ctx)
    prepared = await kept_source.files_of_revision(ctx, staged[0].version.revision)
    if not (composition.all_have_sources(active, requested) and kept_source.is_source(prepared)):
        return []
    of_rollouts = await section_history.differing_sections(active.texts, prepared)
    of_request = await section_history.differing_sections(active.texts, requested.texts)
    _, repeated = await _without_staged(ctx, change, requested, active)
    result = []
    for record in staged:
        sections = of_rollouts & _sections_of(ctx, record)
        is_lacking = sections.isdisjoint(of_request) or (change.options.replace and record not in repeated)
        if sections and is_lacking:
            result.append(record)
    return result


async def _omission_warning(requested: _Prepared, record: Record) -> base.Fault:
    names, revision = record.applications, record.first_version.revision
    option = f"--app {names[0]}" if len(names) == 1 else f"--revision {revision}"
    message = (
        f"the staged release of {wording.listing(names)} ({record.name}) continues, although the file does "
        f"not contain it; to end that release, run `tiercast rollout abort {option}`"
    )
    return await composition.locate_finding(
        findings.Finding("S01", "warning", ("schema",), message), requested.texts, ()
    )


def _sections_of(ctx: context.RequestContext, record: Record) -> frozenset[str]:
    """Return the sections of the source that a release may change."""
    own = frozenset(composition.release_applications(ctx, record)) - {_SHARED}
    return own | {_SHARED} if record.changes_shared_part else own


async def _part_withdrawing_release(ctx: context.RequestContext, change: request.ChangeRequest) -> ReleasePart | None:
    """Return the part for a rollback to the active document or section, if the last release is still staged."""
    if change.application:
        found = await section_history.staged_release_to_undo(ctx, change.application)
        is_active = found and await section_history.has_active_section(ctx, change.application, change.source.revision)
    else:
        name = rollout_history.track_of_stopped_release(ctx)
        found = (name, staged) if name is not None and (staged := ctx.state.tracks[name].staged) else None
        is_active = change.source.revision == ctx.state.version.revision
    if found is None or not is_active:
        return None
    track, record = found
    return ReleasePart(
        tracks.context_for_track(ctx, track, record.applications),
        msgspec.structs.replace(change, withdraws_release=True, applications=record.applications),
        await secret_pins.active_document(ctx),
    )


def _with_warnings_of(part: ReleasePart, origin: _Prepared) -> ReleasePart:
    """Give a part the warnings about the user's files. Its own ones point into a source that was combined for it."""
    if part.document is origin:
        return part
    warnings = (
        *(one for one in origin.warnings if one.file),
        *(one for one in part.document.warnings if not one.file),
    )
    return msgspec.structs.replace(part, document=msgspec.structs.replace(part.document, warnings=warnings))


async def _divide(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: _Prepared,
    kept: tuple[Record, ...] = (),
) -> list[ReleasePart]:
    """Return the parts of a change. `kept` are staged releases that the change contains and ends, so that they must be
    released again as a part of it.
    """
    if not tracks.application_names(ctx.state):
        return [ReleasePart(ctx, change, requested)]
    active, joint = await secret_pins.active_document(ctx), ctx.state.latest_rollout.in_progress
    is_system_wide = change.options.confirm_s or change.prepare_only or change.kind is policy.Kind.ADOPTION
    if is_system_wide or (joint is not None and joint.is_system_wide) or not active.document.applications:
        return _system_wide_parts(ctx, change, requested, active)
    new, repeated = await _without_staged(ctx, change, requested, active, kept)
    pinned = await secret_pins.pin_secrets(ctx, new, change.rotations, caller.name) if change.rotations else new
    if pinned.digest == active.digest:
        if part := await _part_for_pin(ctx, change, new, active) or await _part_for_grants(ctx, change, new, active):
            return [part]
        await _check_no_edit_is_dropped(ctx, change, new, active)
        return await _parts_for_unchanged_request(ctx, caller, change, new, repeated)
    restored = change.source.revision if change.is_rollback else 0
    restored = 0 if restored and rollout_history.was_never_active(ctx, restored) else restored
    whole = await plan.plan(ctx, pinned, caller.entry, restored=restored, is_repair=change.repairs_now)
    if whole.refusals:
        return _system_wide_parts(ctx, change, requested, active)
    concerned = await plan.run_in_thread_if_large(
        pinned, application_changes.affected_applications, whole.difference, active.document, pinned.document
    )
    result = await _release_parts(ctx, change, active, _SectionGroup(concerned, new, whole.difference, concerned))
    result[:0] = [one for part in result for one in _parts_ending_replaced_rollouts(ctx, part, active)]
    for index, part in enumerate(result):
        if (own := part.ctx.state.latest_rollout.staged) is None or own not in repeated:
            continue
        passing = None
        if not change.options.replace:
            passing = await _with_own_rollout(part, requested, active, kept, is_alone=len(result) == 1)
        if passing is None:
            return await _divide(ctx, caller, change, requested, (*kept, own))
        result[index] = passing
    return result


async def _release_parts(
    ctx: context.RequestContext, change: request.ChangeRequest, active: _Prepared, whole: _SectionGroup
) -> list[ReleasePart]:
    """Return one part for each independent release of a change."""
    groups = [whole]
    if len(whole.applications) > 1 and composition.all_have_sources(active, whole.document):
        sections = await section_history.differing_sections(active.texts, whole.document.texts)
        whole = msgspec.structs.replace(whole, sections=sections)
        groups = await _split_into_independent_groups(ctx, active, whole)
    result = [await _part(ctx, change, group) for group in groups]
    if change.options.replace and sum(part.ctx.track == tracks.JOINT for part in result) > 1:
        return [await _part(ctx, change, whole)]  # each of them would replace the one before
    return result


async def _with_own_rollout(
    part: ReleasePart, requested: _Prepared, active: _Prepared, kept: tuple[Record, ...], *, is_alone: bool
) -> ReleasePart | None:
    """Put the staged release of a part's own track back into its document, because the part passes or replaces it.
    Return None if that document is invalid without the other parts.
    """
    ctx, own = part.ctx.root, part.ctx.state.latest_rollout.staged
    assert own is not None
    document, _ = await _without_staged(ctx, part.change, requested, active, (*kept, own))
    if is_alone:
        return msgspec.structs.replace(part, document=document)
    sections = part.change.sections | _sections_of(ctx, own)
    with contextlib.suppress(document_source.InvalidError):
        document = await composition.compile_source(
            ctx, await composition.splice_sections(active.texts, document.texts, sections)
        )
        return ReleasePart(part.ctx, msgspec.structs.replace(part.change, sections=sections), document)
    return None


async def document_with_all_releases(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: _Prepared,
    own: Iterable[ReleasePart],
) -> _Prepared:
    """Return the active document with all releases of a change, whose parts are `own`, and with its secrets pinned."""
    replaced = (part.ctx.state.latest_rollout.staged for part in own if change.options.replace)
    active = await secret_pins.active_document(ctx)
    new, _ = await _without_staged(ctx, change, requested, active, tuple(filter(None, replaced)))
    return await secret_pins.pin_secrets(ctx, new, change.rotations, caller.name)


def joint_warnings(
    ctx: context.RequestContext, change: request.ChangeRequest, planned: transition.Plan, *, is_staged: bool
) -> Iterable[transition.RuleWarning]:
    """Yield a warning if a change ties several applications together until it has ended. A change that only adds roles
    does so only if it has stages, and if it does not merely open new servers.
    """
    names = change.applications or tracks.application_names(ctx.root.state)
    if len(names) > 1 and any(one.action is not diff.RoleAction.START for one in planned.difference.roles):
        cause = "they share a value, a port, a placement or a rollout setting that changes"
        if not change.applications:
            cause = "a migration, --confirm, --prepare and an adoption concern the whole system"
        yield transition.RuleWarning(
            "joint", f"{wording.listing(names)} are released, paused and undone together, because {cause}"
        )
        declared = ctx.state.document.applications
        windows = {declared[name].window if name in declared else "" for name in change.applications}
        options = change.options
        if len(windows) > 1 and not (options.at_once or options.urgent or options.window or change.is_rollback):
            yield transition.RuleWarning(
                "joint",
                "each application starts in its own window; if they must switch together, pass --window",
            )
    elif len(change.applications) > 1 and is_staged and _adds_roles_to_existing_servers(ctx, planned):
        yield transition.RuleWarning(
            "joint",
            f"{wording.listing(names)} are released, paused and undone together, because one change places their "
            "programs, so a stage waits for the window of each; to release them separately, place one application's "
            "programs at a time",
        )


def _adds_roles_to_existing_servers(ctx: context.RequestContext, planned: transition.Plan) -> bool:
    return any(one.placed and one.placed.server in ctx.state.document.servers for one in planned.difference.roles)


async def rebase_part(ctx: context.RequestContext, part: ReleasePart, earlier: _Prepared) -> ReleasePart:
    """Return a part for the active document, which earlier parts of its change have made of the document `earlier`."""
    active = await secret_pins.active_document(ctx)
    if active.digest == earlier.digest:
        return part
    if part.document.digest == earlier.digest:
        return msgspec.structs.replace(part, document=active)
    texts = await composition.splice_sections(active.texts, part.document.texts, part.change.sections)
    rebased = msgspec.structs.replace(part, document=await composition.compile_source(ctx, texts))
    return _with_warnings_of(rebased, part.document)


def _system_wide_parts(
    ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared, active: _Prepared
) -> list[ReleasePart]:
    part = ReleasePart(tracks.context_for_track(ctx, tracks.JOINT), change, requested)
    return [*_parts_ending_replaced_rollouts(ctx, part, active), part]


def concurrent_rollouts(ctx: context.RequestContext, applications: Collection[str]) -> dict[str, Record]:
    """Return the rollouts in progress of the single applications that a joint change concerns. No names
    stand for all.
    """
    found = () if ctx.track != tracks.JOINT else ctx.root.state.application_rollouts.items()
    return {
        name: latest.in_progress
        for name, latest in found
        if latest.in_progress is not None and (not applications or name in applications)
    }


def _parts_ending_replaced_rollouts(
    ctx: context.RequestContext, part: ReleasePart, active: _Prepared
) -> Iterable[ReleasePart]:
    """Yield the parts with which `--replace` ends the rollouts and the halted releases of single applications before a
    change on the joint track.
    """
    change = part.change
    if not change.options.replace or part.ctx.track != tracks.JOINT:
        return
    for name, latest in ctx.root.state.application_rollouts.items():
        is_running = latest.in_progress is not None and not latest.in_progress.is_replaceable
        if name in (change.applications or (name,)) and (is_running or any(one.is_halted for one in latest.owed)):
            own = tracks.context_for_track(ctx, name, (name,))
            yield ReleasePart(own, request.replacement_request(change, name), active, only_ends_rollout=True)


async def _without_staged(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: _Prepared,
    active: _Prepared,
    kept: tuple[Record, ...] = (),
) -> tuple[_Prepared, list[Record]]:
    """Return a document without the staged releases that it merely contains, and the records of those releases. The
    user's files usually contain them, because they describe the state that is wanted in the end.
    """
    staged = [record for latest in ctx.state.tracks.values() if (record := latest.staged) is not None]
    if not staged or change.adopted or change.rotations or not composition.all_have_sources(requested):
        return requested, []
    prepared = await kept_source.files_of_revision(ctx, staged[0].version.revision)
    if not (kept_source.is_source(prepared) and composition.all_have_sources(active)):
        return await lost_source.without_staged(ctx, requested, [one for one in staged if one not in kept])
    of_rollouts = await section_history.differing_sections(active.texts, prepared)
    of_request = await section_history.differing_sections(prepared, requested.texts)
    texts = requested.texts
    repeated = []
    for record in staged:
        own = of_rollouts.intersection(composition.release_applications(ctx, record)) - {_SHARED}
        if record in kept or not own.isdisjoint(of_request):
            continue
        before = texts
        texts = await composition.splice_sections(texts, active.texts, own) if own else texts
        if record.changes_shared_part and _SHARED in of_rollouts:
            texts = await composition.with_shared_edits(prepared, active.texts, texts) or before
        if texts is not before and await section_history.differing_sections(before, texts):
            repeated.append(record)
    if repeated:
        with contextlib.suppress(document_source.InvalidError):  # the change depends on a staged release
            return await composition.compile_source(ctx, texts), repeated
    return requested, []


async def _part_for_pin(
    ctx: context.RequestContext, change: request.ChangeRequest, document: _Prepared, active: _Prepared
) -> ReleasePart | None:
    """Return the part for a pin that alters no active role, on the track of the staged release that it may alter.
    Raises `ConflictError` if it alters several.
    """
    staged = {name: one.staged for name, one in ctx.state.tracks.items() if one.staged is not None}
    is_overridden = change.options.replace or change.options.at_once or change.options.is_given
    if not staged or change.kind is not policy.Kind.APPLY or is_overridden:
        return None
    edits = await pins.find_edits(active.texts, active.texts, document.texts)
    sections = frozenset(path[1] if path[0] == "applications" else _SHARED for path in edits)
    concerned = [
        (name, record)
        for name, record in staged.items()
        if _SHARED in sections or not sections.isdisjoint(composition.release_applications(ctx, record))
    ]
    if len(concerned) > 1:
        altered = [one for one in concerned if await pins.alters_release(ctx, one[1], active, document)]
        concerned = altered or concerned[:1]
    if len(concerned) > 1:
        raise errors.ConflictError(
            "the variables that the change sets for single sites alter the staged releases of several applications",
            hint="set each variable under the `sites` of its application, and apply that section with --app",
        )
    if not concerned:
        return None
    name, record = concerned[0]
    change = msgspec.structs.replace(change, applications=record.applications, sections=sections)
    return ReleasePart(tracks.context_for_track(ctx, name, record.applications), change, document)


async def _check_no_edit_is_dropped(
    ctx: context.RequestContext, change: request.ChangeRequest, document: _Prepared, active: _Prepared
) -> None:
    """Raise `ConflictError` if a change alters no active role, but would alter a role that a staged release adds. Such
    a change is not stored, so the release would continue without it.
    """
    if change.options.replace or not composition.all_have_sources(document, active):
        return
    edited = await section_history.differing_sections(active.texts, document.texts)
    for record in (one.staged for one in ctx.state.tracks.values() if edited and one.staged is not None):
        own = set(composition.release_applications(ctx, record)) - {_SHARED}
        if edited <= own and not record.changes_shared_part:
            continue  # the file takes the release out of its sections again
        staged = await composition.staged_document(ctx, record)
        files = await plan.run_in_thread_if_large(
            staged, merging.merged_files, active.texts, staged.texts, document.texts
        )
        texts = tuple(records.Text(file.name, file.text) for file in files)
        if texts and await _alters_roles(ctx, texts, staged):
            revision = record.first_version.revision
            raise request.InProgressError(
                f"the change alters roles that the staged rollout of {record.name} by {record.author} adds",
                hint=(
                    f"apply the change again when that rollout has ended; see `tiercast rollout --revision {revision}`"
                ),
            )


async def _alters_roles(ctx: context.RequestContext, texts: kept_source.Texts, staged: _Prepared) -> bool:
    """Return whether an edited source of a staged release is invalid, or has other roles than the unedited source."""
    try:
        old, new = [await composition.compile_source(ctx, one) for one in (staged.texts, texts)]
    except document_source.InvalidError:
        return True
    difference = await plan.run_in_thread_if_large(new, diff.difference, old.document, new.document, ctx.catalogue)
    return bool(difference.roles)


async def _part_for_grants(
    ctx: context.RequestContext, change: request.ChangeRequest, document: _Prepared, active: _Prepared
) -> ReleasePart | None:
    """Return the part for a change of the grants that alters no role. It must not wait for the rollouts of the teams,
    because a team can keep its rollout in progress for ever.
    """
    if not (document.has_new_source and ctx.state.rollouts_in_progress):
        return None
    sections = await section_history.differing_sections(active.texts, document.texts)
    if any(name in sections - {_SHARED} for name, latest in ctx.state.tracks.items() if latest.staged):
        return None
    return await _part(ctx, change, _SectionGroup(sections, document, diff.Difference(), frozenset((_SHARED,))))


async def _parts_for_unchanged_request(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: _Prepared,
    repeated: list[Record],
) -> list[ReleasePart]:
    """Return the parts of a request that brings no new change. It can still repeat, hurry or replace
    earlier releases.
    """
    result = []
    for name, latest in ctx.state.tracks.items():
        if (record := latest.staged) is not None and any(record is one for one in repeated):
            own = tracks.context_for_track(ctx, name, record.applications)
            again = msgspec.structs.replace(
                change,
                repeats_rollout=True,
                applications=record.applications,
                sections=_sections_of(ctx, record),
            )
            result.append(ReleasePart(own, again, await composition.staged_document(own, record)))
    if change.application:
        views = [tracks.context_for_track(ctx, change.application)]
    elif change.options.at_once or change.options.replace:
        views = [one for one in tracks.busy_contexts(ctx) if one.track or one.state.latest_rollout.unfinished]
    elif change.options.urgent and (last := ctx.state.rollouts.get(ctx.state.rollout)) is not None:
        pinned = "" if document.has_new_source else await pins.only_waiting_application(ctx, caller, change)
        names = (pinned,) if pinned else last.applications
        views = [tracks.context_for_track(ctx, name) for name in names if len(names) == 1]
    else:
        views = []
    taken = {part.ctx.track for part in result}
    views = [one for one in views if one.track not in taken] or (
        [] if result else [tracks.context_for_track(ctx, tracks.JOINT)]
    )
    if change.options.urgent and not change.application:
        covered = {name for one in (*views, *(part.ctx for part in result)) for name in one.applications}
        others = tuple(name for name in tracks.application_names(ctx.state) if name not in covered)
        change = msgspec.structs.replace(change, other_applications=others)
        result = [
            ReleasePart(one.ctx, msgspec.structs.replace(one.change, other_applications=others), one.document)
            for one in result
        ]
    return result + [
        ReleasePart(one, msgspec.structs.replace(change, applications=(one.track,) if one.track else ()), document)
        for one in views
    ]


async def _group(
    ctx: context.RequestContext, active: _Prepared, new: _Prepared, sections: frozenset[str]
) -> _SectionGroup | None:
    """Return the release of some sections of the document `new`, or None if they are invalid without the others."""
    try:
        document = await composition.compile_source(
            ctx, await composition.splice_sections(active.texts, new.texts, sections)
        )
    except document_source.InvalidError, errors.UsageError:
        return None
    difference = await plan.run_in_thread_if_large(
        document, diff.difference, active.document, document.document, ctx.catalogue
    )
    concerned = await plan.run_in_thread_if_large(
        document, application_changes.affected_applications, difference, active.document, document.document
    )
    return _SectionGroup(sections, document, difference, concerned)


async def _split_into_independent_groups(
    ctx: context.RequestContext, active: _Prepared, whole: _SectionGroup
) -> list[_SectionGroup]:
    """Divide a change into the largest number of independent releases."""
    if len(whole.sections) <= 1:
        return [whole]
    alone = {name: await _group(ctx, active, whole.document, frozenset((name,))) for name in sorted(whole.sections)}
    valid = {name: one for name, one in alone.items() if one is not None and one.document.digest != active.digest}
    bound = {name for name, one in alone.items() if one is None}
    bound |= {_SHARED} & whole.sections if bound else set()
    for name, one in valid.items():
        others = (other for other in valid.values() if other is not one and not other.only_adds)
        if not one.only_adds and any(not one.applications.isdisjoint(other.applications) for other in others):
            bound.add(name)
    for name, one in valid.items():
        if name != _SHARED and _takes_edited_settings(whole.document.document, one):
            bound |= {name, _SHARED} & whole.sections
    groups = [one for name, one in valid.items() if name not in bound]
    idle = whole.sections - bound - valid.keys()  # their edits change nothing, so any release can carry them
    if idle and not bound and groups:
        bound = set(groups.pop().sections)
    if not groups:
        return [whole]
    if bound:
        joint = await _group(ctx, active, whole.document, frozenset(bound | idle))
        taken = {name for one in groups if not one.only_adds for name in one.applications}
        if joint is None or not taken.isdisjoint(joint.applications):
            return [whole]
        groups.append(joint)
    return sorted(groups, key=lambda one: (_SHARED not in one.sections, sorted(one.applications)))


def _takes_edited_settings(new: model.Document, group: _SectionGroup) -> bool:
    """Return whether a release would follow a window, a time zone or a `rollout` section that the change edits in the
    shared part. Each release is planned against the active document, so a separate one would show the former settings.
    """
    alone = group.document.document
    sites = {place.site for one in group.difference.roles for place in one.locations}

    def settings_in(document: model.Document, name: str) -> tuple[object, ...]:
        own = document.applications.get(name)
        return msgspec.structs.replace(rollout_settings.of_application(document, name), window=""), {
            site: (window, rollout_settings.zone_name(document, site))
            for site in sites & new.sites.keys()
            if (window := (own and own.window) or maintenance_windows.of_site(document, site))
        }

    return bool(sites) and any(settings_in(alone, name) != settings_in(new, name) for name in group.applications)


async def _part(ctx: context.RequestContext, change: request.ChangeRequest, group: _SectionGroup) -> ReleasePart:
    names = tuple(sorted(group.applications))
    change = msgspec.structs.replace(change, applications=names, sections=group.sections)
    if len(names) == 1 and change.kind not in _UPGRADES and not await _depends_on_joint_rollout(ctx, change, names[0]):
        return ReleasePart(tracks.context_for_track(ctx, names[0]), change, group.document)
    return ReleasePart(tracks.context_for_change(ctx, names), change, group.document)


async def _depends_on_joint_rollout(
    ctx: context.RequestContext, change: request.ChangeRequest, application: str
) -> bool:
    """Return whether a change of one application must pass, replace or wait for the joint rollout in progress."""
    record = ctx.state.latest_rollout.in_progress
    if record is None or application not in (record.applications or (application,)):
        return False
    if not record.activated:
        return True
    if record.is_replaceable or (change.options.urgent and not change.options.replace):
        return False
    scope = await scopes.of_revision(tracks.context_for_track(ctx, application), record.own_revision)
    return scope is None or any(one.action is not diff.RoleAction.START for one in scope.difference.roles)


# --- a request for one application ------------------------------------------------------------------------------------


async def with_section(
    ctx: context.RequestContext, caller: context.Caller, application: str, source: base.Source
) -> _Prepared:
    """Return the active document with one application's section from another source. Raises `UsageError` if that source
    has no such section, `RefusedError` if no source fits the active revision, and the errors of an invalid document.
    """
    current = await kept_source.current(ctx)
    has_source = kept_source.is_source(current)
    if not (has_source or ctx.state.document.applications):
        raise errors.RefusedError(
            "the active revision has no tiercast/2 source in which an application's section could be replaced",
            hint="apply the whole document without --app",
        )
    given = await document_source.files_of(ctx, source)
    if source.revision and not given and application != _SHARED:
        given = await section_history.files_with_section(ctx, application, source.revision) if has_source else ()
        if not given:
            await lost_source.check_rollback_of_team(ctx, caller, application, source.revision)
            return await lost_source.with_roles_of_revision(ctx, application, source.revision)
    if source.files:
        await composition.check_formats(given)
    declared = await composition.declared_applications(given)
    if application != _SHARED and application not in declared:
        origin = given[0].name if len(given) == 1 else "the document"
        origin = f"revision {source.revision}" if source.revision else origin
        raise application_sections.missing_section_error(origin, application, declared)
    if not has_source and caller.team is not None:
        return await lost_source.with_section_of_team(ctx, application, given, is_upload=not source.revision)
    if not has_source:
        return await lost_source.with_section(ctx, application, given)
    result = await pinning.resolve(ctx, await composition.with_section(ctx, current, given, application))
    staged = (
        await kept_source.files_of_revision(ctx, ctx.state.prepared.record.revision) if ctx.state.prepared else current
    )
    ignored = declared | ({_SHARED} if await composition.has_shared_part(given) else set())
    for known in () if source.revision else (current, staged or current):
        ignored &= await section_history.differing_sections(known, given)
    if source.revision or not (ignored := ignored - {application}):
        return result
    names = ", ".join("the part outside `applications`" if one == _SHARED else one for one in sorted(ignored))
    message = f"only the section of {application} is applied, although the file also differs in: {names}"
    path = () if _SHARED in ignored else ("applications", min(ignored))
    warning = await composition.locate_finding(findings.Finding("S01", "warning", ("schema",), message), given, path)
    return msgspec.structs.replace(result, warnings=(*result.warnings, warning))


async def moved_template_hint(ctx: context.RequestContext, application: str, revision: int) -> str:
    """Say how to get an application's old version back, if one of its templates has moved since a revision."""
    moved = application_changes.reassigned_templates(
        await ctx.document(revision) or ctx.state.document, ctx.state.document
    )
    moves = [f"{name} has moved from {old} to {new}" for name, (old, new) in moved.items() if application in {old, new}]
    return wording.listing(moves) and (
        f"since revision {revision}, the template {wording.listing(moves)}; copy the old values from `tiercast show "
        f"{revision} --document` into the current section and apply it, or ask an administrator to restore all "
        f"applications with `tiercast rollback --to {revision}`"
    )
