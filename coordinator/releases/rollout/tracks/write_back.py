"""Writes the result of a transaction on one track back into the state of the whole system; see `request.tracks`.

Invariants:

- The pending changes, the stages and the holds of the other tracks stay as they are.
- If the active revision changes, every rollout in progress continues with it.
"""

from collections.abc import Collection, Iterable, Mapping

import msgspec

from coordinator.releases.revisions import plan
from coordinator.releases.rollout.tracks import renumbering, scopes
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state import rollout_record, rollout_store
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.common import limits
from tiercast_core.document import applications, model
from tiercast_core.document.changes import application_changes, diff
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects

_Latest = rollout_store.Latest
_JOINT = tracks.JOINT
_replace = msgspec.structs.replace


def with_target(state: mic_state.State, target: objects.Target) -> mic_state.State:
    """Return a state with a target that has yet to be signed."""
    return _replace(state, content=state.content.with_object(mirror.SignedTarget(b"", target)))


def with_track_records(state: mic_state.State, found: Mapping[str, _Latest]) -> mic_state.State:
    """Return a state with other records."""
    own = {
        name: _Latest(latest.record, owed=latest.owed)
        for name, latest in sorted(found.items())
        if name != _JOINT and (latest.record or latest.owed)
    }
    return _replace(state, latest_rollout=found[_JOINT], application_rollouts=own)


def system_has_applications(ctx: context.RequestContext, after: mic_state.State) -> bool:
    """Return whether the system has applications before or after a transaction."""
    return bool(ctx.applications or after.document.applications)


def target_lacks_application(state: mic_state.State) -> bool:
    """Return whether the target lacks an application of the active document, as after a recovery by an
    older release.
    """
    return not set(applications.of_document(state.document)).issubset(tracks.application_names(state))


def changes_active_or_prepared(ctx: context.RequestContext, after: mic_state.State) -> bool:
    """Return whether a transaction activates, prepares or withdraws a revision."""
    return after.version != ctx.state.version or after.prepared is not ctx.state.prepared


def other_tracks_staged_rollouts(ctx: context.RequestContext) -> list[Record]:
    """Return the staged rollouts of the other tracks."""
    found = ctx.root.state.tracks.items()
    return [record for name, latest in found if name != ctx.track and (record := latest.staged) is not None]


async def merge_back_track(ctx: context.RequestContext, after: mic_state.State) -> mic_state.State:
    """Return the state of the whole system after a transaction has led the view `ctx` to the state `after`. The target
    is not signed. If another track is staged and the documents have moved, the caller must prepare a revision for it.

    Raises `RefusedError` if an application's track moves the documents while a rollout needs the whole target.
    """
    running = ctx.root.state.latest_rollout.in_progress
    if ctx.track and running is not None and running.is_system_wide and changes_active_or_prepared(ctx, after):
        raise errors.RefusedError(
            "a migration or an unconfirmed change is in progress", hint="try again when it has ended"
        )
    before, own = ctx.root.state, after.target
    found: Mapping[str, _Latest] = {**before.tracks, ctx.track: after.latest_rollout}
    if after.version != before.version:
        found = {
            name: latest if name == ctx.track else _after_overtaking(ctx, latest, after)
            for name, latest in found.items()
        }
    changes, parts = _all_pending_changes(ctx, after), _application_target_parts(ctx, after)
    joint = own.restart_policy if ctx.track == _JOINT else before.target.restart_policy
    early = own.early if ctx.track == _JOINT else before.target.early
    if not ctx.applications:
        changes = await _assign_changes_to_applications(ctx, after, changes)
        found, parts, joint = await _divide_into_tracks(ctx, after, found, joint or objects.RestartPolicy(""))
    is_kept = not changes_active_or_prepared(ctx, after) and (
        own.prepared == before.target.prepared or bool(other_tracks_staged_rollouts(ctx))
    )
    if not is_kept:  # the offer of an urgent fix has ended
        parts = {
            name: part if name == ctx.track or found.get(name, _Latest()).staged else _replace(part, early=None)
            for name, part in parts.items()
        }
    settings = _without_delays(joint or objects.RestartPolicy(""))
    needed = _needed_applications(after.document, found, changes)
    if not needed:
        changes = [pending.copy_for_application(one, "") for one in changes]
        settings = _replace(settings, cleared=())
    restart_policy = _replace(settings, pending=pending.encode_changes(changes, after.document))
    target = _replace(
        own,
        rollout=own.rollout if after.version != before.version else before.target.rollout,
        prepared=before.target.prepared if is_kept else own.prepared,
        early=early,
        window=restart_policy if needed or restart_policy.pending else None,
        second_schema=tuple(sorted({*own.second_schema, *before.target.second_schema})),
        applications=tuple(
            _inherit_joint_settings(ctx, parts.get(name, objects.Application(name)), found, early, settings)
            for name in needed
        ),
    )
    after = _replace(after, prepared=before.prepared if is_kept else after.prepared)
    latest_by_track = {name: found[name] for name in found.keys() & {_JOINT, *needed}}
    return with_track_records(with_target(after, target), latest_by_track)


def _without_delays(joint: objects.RestartPolicy) -> objects.RestartPolicy:
    """Return the settings of the joint track without the lists that each application maintains for itself."""
    joint = _replace(joint, uninstalled=(), uninstalled_ranges=b"")
    return _replace(joint, queued=(), queued_ranges=b"", frozen=(), cleared=None, pending=())


def _after_overtaking(ctx: context.RequestContext, latest: _Latest, after: mic_state.State) -> _Latest:
    record = latest.in_progress
    if record is None or not record.activated:
        return latest
    return latest.with_record(
        renumbering.renumber_activated_rollout(ctx.root, record, after.version, after.content.digest, record.rollout)
    )


def _all_pending_changes(ctx: context.RequestContext, after: mic_state.State) -> list[pending.PendingChange]:
    """Return the pending changes of all applications, ordered by application."""
    root = ctx.root
    if not ctx.applications:
        return list(pending.changes_of(ctx, after))
    names = [name for name in tracks.application_names(root.state) if name not in ctx.applications]
    others = tuple(_changes_per_application(pending.changes_of(root, root.state), names))
    if after.version != root.state.version:
        others = pending.carry_over(root, others)
        others = pending.inline_removed_windows(root, others, root.state.document, after.document)
    own = _changes_per_application(pending.changes_of(ctx, after), sorted(ctx.applications))
    return sorted((*others, *own), key=lambda owed: owed.change.application)


def _changes_per_application(
    changes: Iterable[pending.PendingChange], names: Collection[str]
) -> Iterable[pending.PendingChange]:
    """Yield the changes of these applications. A change that names no application becomes one for each."""
    return (
        pending.copy_for_application(owed, name)
        for owed in changes
        for name in names
        if owed.change.application in {"", name}
    )


def _application_target_parts(ctx: context.RequestContext, after: mic_state.State) -> dict[str, objects.Application]:
    """Return each application's part of the target, with the settings that the transaction has chosen."""
    own, parts = after.target, {one.name: one for one in ctx.root.state.target.applications}
    if ctx.track != _JOINT:
        restart_policy = own.restart_policy and _replace(own.restart_policy, pending=())
        return parts | {ctx.track: objects.Application(ctx.track, own.early, restart_policy)}
    earlier = ctx.state.target.restart_policy or objects.RestartPolicy("")
    settings = own.restart_policy or objects.RestartPolicy("")
    added = [server for server in settings.exempt if server not in earlier.exempt]
    is_new = changes_active_or_prepared(ctx, after)
    for name in ctx.applications if added or is_new else ():
        part = parts.get(name, objects.Application(name))
        restart_policy = part.restart_policy or objects.RestartPolicy("", pending=())
        exempt = tuple(dict.fromkeys((*restart_policy.exempt, *added)))[-limits.EARLY_SERVERS :]
        promoted = settings.promoted if is_new and settings.pending else restart_policy.promoted
        parts[name] = _replace(part, restart_policy=_replace(restart_policy, exempt=exempt, promoted=promoted))
    return parts


def _needed_applications(
    document: model.Document, found: Mapping[str, _Latest], changes: Iterable[pending.PendingChange]
) -> list[str]:
    """Return the applications that the target must list. A removed application stays until no server owes
    it anything.
    """
    names = {*applications.of_document(document), *(one.change.application for one in changes if one.servers)}
    for name, latest in found.items():
        names.update(one for record in latest.unfinished for one in (name, *record.applications))
    names.discard("")
    is_last = names <= {applications.DEFAULT} and not found.get(applications.DEFAULT, _Latest()).unfinished
    return [] if is_last else sorted({*names, applications.DEFAULT})


def _inherit_joint_settings(
    ctx: context.RequestContext,
    part: objects.Application,
    found: Mapping[str, _Latest],
    early: objects.EarlyServers | None,
    settings: objects.RestartPolicy,
) -> objects.Application:
    """Pass the stages and the hold of the joint track on to an application that takes part in its releases."""

    def includes(record: Record | None) -> bool:
        return record is not None and (not record.applications or part.name in record.applications)

    joint = found[_JOINT]
    if includes(joint.staged):
        part = _replace(part, early=early)
    elif includes(ctx.root.state.latest_rollout.staged):
        part = _replace(part, early=None)
    holding = [one for one in joint.unfinished if one.is_halted or one is joint.in_progress]
    is_held = not holding or any(map(includes, holding))
    return _replace(part, joint_hold=settings.hold if is_held else objects.HeldServers())


def with_restart_policy(
    state: mic_state.State, application: str, restart_policy: objects.RestartPolicy
) -> mic_state.State:
    """Return the state of the whole system with other settings for one application."""
    target, restart_policy = state.target, _replace(restart_policy, pending=())
    parts = tuple(
        _replace(one, restart_policy=restart_policy) if one.name == application else one for one in target.applications
    )
    return with_target(state, _replace(target, applications=parts))


def message(staged: Collection[Record]) -> str:
    """Return the message of the revision that carries some staged releases."""
    if len(staged) == 1:
        return next(iter(staged)).message
    return f"the staged releases of {', '.join(sorted({name for one in staged for name in one.applications}))}"


def with_prepared(
    ctx: context.RequestContext,
    state: mic_state.State,
    prepared: mic_state.Prepared,
    staged: Mapping[str, Record],
) -> mic_state.State:
    """Return the state of the whole system with a new prepared revision, and with the records that continue with it."""
    target, changes, record = state.target, pending.changes_of(ctx, state), prepared.record
    for one in staged.values():
        changes = tuple(renumbering.renumber_pending_changes(changes, one.earlier_revisions[-1], record.revision))

    def selection(name: str, early: objects.EarlyServers | None) -> objects.EarlyServers | None:
        own = staged.get(name) or staged.get(_JOINT)
        return early if own is None else renumbering.stable_canary_selection(early, own)

    target = _replace(
        target,
        prepared=objects.RevisionPointer(record.revision, record.digest, len(prepared.body)),
        early=selection(_JOINT, target.early),
        window=_replace(
            target.restart_policy or objects.RestartPolicy(""),
            pending=pending.encode_changes(changes, state.document),
        ),
        applications=tuple(_replace(one, early=selection(one.name, one.early)) for one in target.applications),
    )
    found = {name: one.with_record(staged[name]) if name in staged else one for name, one in state.tracks.items()}
    return with_track_records(with_target(_replace(state, prepared=prepared), target), found)


# --- the first revision with applications -----------------------------------------------------------------------------


def _changed_applications(difference: diff.Difference, *documents: model.Document) -> tuple[str, ...]:
    names = applications.of_document(documents[-1])
    return tuple(
        one for one in names if application_changes.restrict_difference(difference, (one,), *documents).affected_servers
    )


async def _assign_changes_to_applications(
    ctx: context.RequestContext, after: mic_state.State, changes: Iterable[pending.PendingChange]
) -> list[pending.PendingChange]:
    """Give each pending change to the applications that differ between the revisions of its servers and the newest one.
    If that is unknown, the change applies to all applications.
    """
    view = ctx.convergence
    names = applications.of_document(after.document)
    result = list[pending.PendingChange]()
    runs = {entry.name: pending.running_revision(ctx, server) for server, entry in view.targets.items()}
    newest = after.document if after.prepared is None else await ctx.decode_document(after.prepared.body)
    differing: dict[int, Collection[str]] = {}
    for owed in changes:
        revisions = {runs.get(server, 0) for server in owed.servers} | {owed.change.revision}
        revisions -= {
            after.version.revision,
            0 if after.prepared is None else after.prepared.record.revision,
        } - {0}
        for revision in revisions - differing.keys():
            document = await ctx.document(revision)
            differing[revision] = names
            if document is not None:
                difference = await plan.run_in_thread_if_large(after, diff.difference, document, newest, ctx.catalogue)
                differing[revision] = _changed_applications(difference, document, after.document)
        result += _changes_per_application(
            (owed,), sorted({name for one in revisions for name in differing[one]}) or names
        )
    return sorted(result, key=lambda owed: owed.change.application)


async def _divide_into_tracks(
    ctx: context.RequestContext,
    after: mic_state.State,
    found: Mapping[str, _Latest],
    settings: objects.RestartPolicy,
) -> tuple[Mapping[str, _Latest], dict[str, objects.Application], objects.RestartPolicy]:
    """Find the applications of the unfinished releases. If they all belong to one application, it takes them over.
    Return the tracks, each application's part of the target, and the settings of the joint track.
    """
    latest, names = found[_JOINT], applications.of_document(after.document)
    current = latest.in_progress and await _narrow_record(ctx, after, latest.in_progress)
    owed = tuple([await _narrow_record(ctx, after, record) for record in latest.owed])
    latest = _replace(latest if current is None else latest.with_record(current), owed=owed)
    unheld = _replace(settings, hold=objects.HeldServers(), pending=())
    parts = {name: objects.Application(name, restart_policy=unheld) for name in names}
    owners = {record.applications for record in latest.unfinished}
    if len(owners) != 1 or len(owner := owners.pop()) != 1 or latest.staged is not None:
        return {_JOINT: latest}, parts, settings
    parts[owner[0]] = objects.Application(owner[0], restart_policy=_replace(settings, pending=()))
    if current is not None:
        latest = latest.with_record(rollout_record.with_state(current, rollout_record.State.DONE))
    return {_JOINT: _replace(latest, owed=()), owner[0]: _Latest(current, owed=owed)}, parts, unheld


async def _narrow_record(ctx: context.RequestContext, after: mic_state.State, record: Record) -> Record:
    revision = record.own_revision if record.activated else record.first_version.revision
    scope = None if record.is_system_wide else await scopes.of_revision(ctx, revision)
    names = () if scope is None else _changed_applications(scope.difference, after.document)
    return _replace(record, applications=names, changes_shared_part=True)
