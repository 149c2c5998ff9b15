"""Chooses the conditions under which each server restarts for a change, and writes them into the restart policy of
the signed target. `pending` keeps the conditions of earlier changes.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.rollout.planning import windows
from coordinator.request import context, tracks
from coordinator.restarts import pending, rotations
from coordinator.state import membership
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Policy
from tiercast_core import names
from tiercast_core.document import core_params, expansion, maintenance_windows, model, references, replica_sets
from tiercast_core.document.changes import application_changes, diff
from tiercast_core.propagation import role_states
from tiercast_core.propagation.failover import departures
from tiercast_core.propagation.protocol import by_application, effective, objects, restarts


class Change(msgspec.Struct, frozen=True):
    """A revision that servers are about to receive, with the policy for their restarts."""

    revision: int
    document: model.Document
    difference: diff.Difference
    policy: Policy
    is_opened: bool = False
    """Whether an operator has overridden the window of the rollout."""
    is_gradual: bool = False
    """Whether the coordinator releases the revision to the servers in batches."""
    last_replicas: tuple[names.ServerId, ...] = ()
    """The servers that do not wait for the offline replicas of their site."""
    staged: frozenset[names.ServerId] = frozenset()
    """The servers that belong to a stage. A server that has joined during the rollout belongs to none."""
    is_step: bool = False
    """Whether the revision is a step of a migration, which all applications must start before the next one."""


def restart_kind_of(policy: Policy) -> str:
    """Return how a change with this policy treats the windows of earlier changes; see `protocol.restarts`."""
    return policy.kind or (restarts.PLANNED if policy.window or policy.respects_windows else restarts.IMMEDIATE)


def opens_all_windows(policy: Policy) -> bool:
    """Return whether a change also starts the waiting changes of the servers that it does not affect."""
    return policy.forced and not (policy.window or policy.respects_windows)


def restart_policy_for_prepare(
    ctx: context.RequestContext, state: mic_state.State, change: Change
) -> objects.RestartPolicy | None:
    """Return the restart policy for a target that distributes the revision of a staged rollout."""
    earlier = [owed for owed in pending.changes_of(ctx, state) if owed.change.revision != change.revision]
    changes = _update_per_application(
        ctx, earlier, lambda own, owed: (*owed, *_pending_entries(own, change, owed, is_active=False))
    )
    return _build_restart_policy(ctx, state, change, changes, state.document)


def restart_policy_for_activation(
    ctx: context.RequestContext, state: mic_state.State, change: Change, *, undone: int = 0, staged: int = 0
) -> objects.RestartPolicy | None:
    """Return the restart policy for a target that activates a revision.

    `undone` is a revision that the change reverts, whose conditions therefore end. `staged` is the revision of a staged
    rollout that the change passes.
    """
    listed = [owed for owed in pending.changes_of(ctx, state) if owed.change.revision != undone]
    changes = _update_per_application(
        ctx, listed, lambda own, owed: _changes_after_activation(own, state, change, owed, staged)
    )
    return _build_restart_policy(ctx, state, change, changes, change.document)


def _update_per_application(
    ctx: context.RequestContext,
    changes: Sequence[pending.PendingChange],
    update: Callable[[context.RequestContext, Sequence[pending.PendingChange]], Sequence[pending.PendingChange]],
) -> Sequence[pending.PendingChange]:
    """Update the pending changes of each application of a joint change separately."""
    if len(ctx.applications) <= 1:
        return update(ctx, changes)
    return [
        pending.copy_for_application(owed, name)
        for own in tracks.each_application(ctx)
        for name in own.applications
        for owed in update(
            own,
            [pending.copy_for_application(one, "") for one in changes if one.change.application in {"", name}],
        )
    ]


def _changes_after_activation(
    ctx: context.RequestContext,
    state: mic_state.State,
    change: Change,
    listed: Sequence[pending.PendingChange],
    staged: int,
) -> Sequence[pending.PendingChange]:
    if ctx.track == tracks.JOINT:  # a joint change passes the staged rollout of a single application
        own_tracks = (ctx.root.state.application_rollouts.get(name) for name in ctx.applications)
        staged = next((one.staged.version.revision for one in own_tracks if one and one.staged), staged)
    elif (joint := ctx.root.state.latest_rollout.staged) is not None:  # an undo passes a joint one
        staged = staged or joint.version.revision
    in_flight = (index for index, owed in enumerate(listed) if owed.change.revision in {change.revision, staged})
    # The entries after a staged rollout are urgent changes that passed it.
    split = next(in_flight, len(listed))
    earlier = pending.compact_changes(pending.carry_over(ctx, listed[:split]))
    later = pending.drop_started(ctx, [owed for owed in listed[split:] if owed.change.revision != change.revision])
    if opens_all_windows(change.policy) and _may_end_application_waits(ctx, change):
        earlier = tuple(without_windows(earlier, forced=change.policy.forced))
    application, documents = "".join(ctx.applications), (state.document, change.document)
    earlier, later = (
        pending.inline_removed_windows(ctx, pending.with_edited_window(part, application, *documents), *documents)
        for part in (earlier, later)
    )
    own = _pending_entries(ctx, change, (*earlier, *later), is_active=True)
    if not staged:
        return (*earlier, *own, *later)
    return (*earlier, *_with_fix_before_stage(ctx, (*later, *own), own, staged))


def _with_fix_before_stage(
    ctx: context.RequestContext,
    changes: Sequence[pending.PendingChange],
    passing: Sequence[pending.PendingChange],
    staged: int,
) -> Sequence[pending.PendingChange]:
    """Keep an urgent change from overriding the window of the `staged` revision on the servers that have yet to get
    that revision. Such a server starts the urgent change alone, even if it learns of both at once.
    """
    urgent = {one for owed in passing if restarts.overrides_halt(owed.change.conditions) for one in owed.servers}
    of_stage = [owed for owed in changes if owed.change.revision == staged and owed.change.conditions.period]
    waiting = urgent.intersection(one for owed in of_stage for one in owed.servers)
    if not waiting:
        return changes
    target = by_application.target_for_application(ctx.root.state.target, "".join(ctx.applications))
    unreached = {
        entry.name
        for server, entry in ctx.convergence.targets.items()
        if entry.name in waiting and not effective.is_reached_by_staged_rollout(target, server, entry.site)
    }
    first = (pending.PendingChange(one.change, one.servers & unreached) for one in changes if one not in of_stage)
    rest = (one if one in of_stage else pending.PendingChange(one.change, one.servers - unreached) for one in changes)
    return [owed for owed in (*first, *rest) if owed.servers]


def _may_end_application_waits(ctx: context.RequestContext, change: Change) -> bool:
    """Return whether a change may end the waits of the application of `ctx`."""
    if ctx.track or not ctx.applications or change.is_step:
        return True
    documents = ctx.state.document, change.document
    return bool(
        application_changes.restrict_difference(change.difference, ctx.applications, *documents).affected_servers
    )


def without_windows(changes: Iterable[pending.PendingChange], *, forced: bool) -> Iterable[pending.PendingChange]:
    """Remove the maintenance windows from pending changes. The replicas still restart in turn."""
    return (
        pending.with_conditions(owed, period="", forced=forced or owed.change.conditions.forced) for owed in changes
    )


def with_changes(state: mic_state.State, changes: Iterable[pending.PendingChange]) -> objects.RestartPolicy | None:
    """Return the restart policy of `state` with another list of pending changes."""
    restart_policy = state.target.restart_policy
    listed = pending.encode_changes(changes, state.document)
    if not listed:
        return None
    return msgspec.structs.replace(restart_policy or objects.RestartPolicy(""), pending=listed)


def _pending_entries(
    ctx: context.RequestContext, change: Change, earlier: Sequence[pending.PendingChange], *, is_active: bool
) -> tuple[pending.PendingChange, ...]:
    """Return the entries for the servers that a change affects. A server is left out if it has no conditions."""
    policy, kind, whole = change.policy, restart_kind_of(change.policy), change.difference
    own = application_changes.restrict_difference(whole, ctx.applications, ctx.state.document, change.document)
    change = msgspec.structs.replace(change, difference=own)
    postponing = () if policy.forced else postponing_servers(ctx, change.difference)
    relocating = _servers_relocating_data(ctx, change.difference)
    downloading = rotations.awaiting_downloads(ctx, change.difference)
    # The entry of a fix protects it from later windows, and from the hold of a joint release.
    is_fix = kind == restarts.URGENT and (policy.respects_windows or _has_halted_joint_release(ctx))
    has_conditions = policy.window or policy.keep or policy.skip_frozen or is_fix
    if not (has_conditions or postponing or relocating or downloading or earlier):
        return ()
    joining = rotations.joining_servers(ctx, change.difference, earlier)
    servers = _affected(ctx, change, joining)
    sharing = rotations.servers_sharing_secret(ctx, change.difference, has_stages=bool(policy.stages))
    in_turn = _restarting_in_turn(ctx, change, servers, sharing, is_active=is_active)
    simultaneous, bound = _coupled_servers(ctx, whole, policy)
    coordinators = _coordinator_change_servers(ctx, change.difference)
    frozen = freezes.frozen_sites(ctx) if policy.skip_frozen else ()
    overriding = frozenset[names.ServerName]().union(*(owed.servers for owed in earlier))
    result, is_planned = {}, kind == restarts.PLANNED and not (policy.forced or change.is_opened)
    sites = {ctx.convergence.targets[server].site for server in servers}
    periods = {site: _window_for_site(ctx, change, site, is_active=is_active) for site in sites}
    for server in servers:
        entry = ctx.convergence.targets[server]
        is_at_once = entry.name in coordinators or (policy.forced and not policy.keep)
        keep, keep_per = (policy.keep if server in in_turn and not is_at_once else 0), policy.keep_per
        owed = pending.restart_of(ctx, server) if entry.name in bound and not is_at_once else None
        # `together` replaces the `keep` of earlier changes, which a move must not lower.
        if owed is not None and owed.conditions.keep > keep:
            keep, keep_per = owed.conditions.keep, owed.conditions.keep_per
        keep = max(keep, 1) if entry.name in relocating else keep
        period = periods[entry.site] or (joining.get(entry.name, "") if is_planned else "")
        if (
            period
            or keep
            or is_fix
            or entry.site in frozen
            or ((entry.name in downloading or entry.name in postponing) and entry.name not in simultaneous)
            or (entry.name in overriding and kind != restarts.PLANNED)
        ):
            result[entry.name] = objects.RestartConditions(
                period,
                keep,
                keep_per,
                kind,
                together=is_at_once or entry.name in bound,
                forced=policy.forced or change.is_opened or entry.name in simultaneous,
                overdue=kind == restarts.REVERT and policy.forced,
                ignores_offline=server in change.last_replicas,
                rotates=entry.name in sharing or entry.name in joining,
            )
    return pending.group_by_conditions(change.revision, rotations.extend_to_rotation_peers(ctx, result, earlier))


def _has_halted_joint_release(ctx: context.RequestContext) -> bool:
    """Return whether an active joint release stays paused or stopped for the sake of other applications."""
    return any(
        one.is_halted and one.activated and one.has_other_applications(ctx.applications)
        for one in ctx.root.state.latest_rollout.unfinished
    )


def _coupled_servers(
    ctx: context.RequestContext, difference: diff.Difference, policy: Policy
) -> tuple[set[names.ServerName], set[names.ServerName]]:
    """Return the servers that must start a change at the same moment, and those that must start it in the
    same window.
    """
    simultaneous = changed_servers(freezes.indivisible_changes(ctx, difference))
    moves = [one for one in difference.roles if one.action is diff.RoleAction.MOVE and not policy.kind]
    return simultaneous, simultaneous | _servers_tied_to_moves(ctx, difference, moves)


def _servers_relocating_data(ctx: context.RequestContext, difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers whose instance of a standby group gets another `data_directory`. They always take turns,
    because an instance must keep the data while another one copies it.
    """
    roles = ctx.state.expanded.roles
    changes = (one for one in difference.roles if departures.changes_data_directory(roles.get(one.role), one.placed))
    return {location.server for change in changes for location in change.new_locations}


def _coordinator_change_servers(ctx: context.RequestContext, difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers that take no turns, because their coordinator changes. A server on which a program restarts
    too takes its turn, unless a coordinator gets another endpoint, which all coordinators must learn together.
    """
    roles = ctx.state.expanded.roles
    placed = ((one, one.placed or roles.get(one.role)) for one in difference.roles)
    changes = [one for one, role in placed if role and role.type == core_params.MIC]
    servers = changed_servers(diff.Difference(roles=tuple(changes)))
    if not servers or not all(_keeps_endpoint(roles.get(one.role), one.placed) for one in changes):
        return servers
    return servers - {
        location.server
        for one in difference.roles
        if one.action is diff.RoleAction.RESTART and roles[one.role].type not in model.CORE_TYPES
        for location in one.old_locations
    }


def _keeps_endpoint(old: expansion.PlacedRole | None, new: expansion.PlacedRole | None) -> bool:
    if old is None or new is None:
        return False
    return (old.server, old.address, old.params.get("port")) == (
        new.server,
        new.address,
        new.params.get("port"),
    )


def _servers_tied_to_moves(
    ctx: context.RequestContext, difference: diff.Difference, moves: Sequence[diff.RoleChange]
) -> set[names.ServerName]:
    """Return the servers that cannot start hours before or after a move: those that refer to a moved role, and all
    servers of its sites, which may look the role up.
    """
    if not moves:
        return set()
    moved = {one.role for one in moves}
    sites = {location.site for one in moves for location in one.locations}
    referring = {
        location.server
        for change in difference.roles
        if change.placed and not moved.isdisjoint(map(references.role_of, change.placed.references))
        for location in change.new_locations
    }
    return referring | {entry.name for entry in ctx.convergence.targets.values() if entry.site in sites}


def _affected(
    ctx: context.RequestContext, change: Change, joining: Collection[names.ServerName] = ()
) -> list[names.ServerId]:
    """Return the servers that run a role or are `joining` a rotation, that the change affects, and that have not
    started the change. A server that is not enrolled counts only if it replaces another machine.
    """
    changed, running = changed_servers(change.difference), ctx.state.expanded.by_server
    return [
        server
        for server, entry in ctx.convergence.targets.items()
        if entry.name in changed
        and (membership.is_enrolled(server) or pending.last_version(ctx, server))
        and (
            running.get(entry.name)
            or entry.name in joining
            or change.policy.skip_frozen
            or pending.restart_of(ctx, server)
        )
        and pending.running_revision(ctx, server) < change.revision
    ]


def changed_servers(difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers that a change affects."""
    return set(difference.affected_servers)


def postponing_servers(ctx: context.RequestContext, difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers on which a change stops or restarts a program that has `restart_when`."""
    postponing = replica_sets.postponing_roles(ctx.state.document)
    return {
        location.server
        for change in (difference.roles if postponing else ())
        if change.role in postponing
        for location in change.interrupted_locations
    }


def _restarting_in_turn(
    ctx: context.RequestContext,
    change: Change,
    servers: Sequence[names.ServerId],
    sharing: Collection[names.ServerName],
    *,
    is_active: bool,
) -> Collection[names.ServerId]:
    """Return the servers that must enforce `keep` themselves. In a staged rollout without a window, the coordinator
    enforces it for the sites whose affected servers are all connected and belong to a stage. It does not wait for a
    server in maintenance, which may serve nevertheless, and it releases the servers in `sharing` together.
    """
    policy, view = change.policy, ctx.convergence
    if policy.window or policy.kind:
        return frozenset(servers)
    if not policy.keep:
        return ()
    if not change.is_gradual:
        return frozenset(servers if is_active else ())
    sites = {view.targets[one].site for one in servers if one in view.in_maintenance and _is_serving(ctx, one)}
    sites |= {view.targets[one].site for one in servers if view.targets[one].name in sharing}
    if is_active:
        sites |= {
            view.targets[one].site for one in servers if not view.facts[one].links or view.keeps_newer_revision(one)
        }
        unstaged = (view.targets[one] for one in servers if one not in change.staged)
        sites |= {entry.site for entry in unstaged if not entry.leaving}
        sites |= {names.SiteName(site) for site in freezes.frozen_sites(ctx)}
    return frozenset(server for server in servers if view.targets[server].site in sites)


def _is_serving(ctx: context.RequestContext, server: names.ServerId) -> bool:
    facts = ctx.convergence.facts[server]
    return bool(facts.links) and facts.ack is not None and role_states.unready_roles(facts.ack) == frozenset()


def _window_for_site(ctx: context.RequestContext, change: Change, site: names.SiteName, *, is_active: bool) -> str:
    if change.is_opened or not change.policy.from_document:
        return "" if change.is_opened else change.policy.window
    window = window_of(ctx, change.policy, change.document, site)
    is_of_site = is_active and site in change.document.sites and not windows.application_window(ctx, change.document)
    return restarts.DOCUMENT if window and is_of_site else window


def window_of(ctx: context.RequestContext, policy: Policy, document: model.Document, site: names.SiteName) -> str:
    """Return the window in which a site restarts for a change to `document`."""
    if not policy.from_document:
        return policy.window
    return windows.application_window(ctx, document) or maintenance_windows.of_change(
        ctx.state.document, document, site
    )


def _build_restart_policy(
    ctx: context.RequestContext,
    state: mic_state.State,
    change: Change,
    changes: Sequence[pending.PendingChange],
    active: model.Document,
) -> objects.RestartPolicy | None:
    before = state.target.restart_policy or objects.RestartPolicy("")
    listed = pending.encode_changes(changes, active)
    if not listed and not change.policy.window:
        return None
    is_new = all(owed.change.revision != change.revision for owed in pending.changes_of(ctx, state))
    is_urgent = change.policy.kind == restarts.URGENT  # the rollout in progress may continue
    promoted = windows.promoted_servers(ctx) if is_new else before.promoted
    exempt = before.exempt if is_urgent or not is_new else ()
    hold = before.hold if change.policy.window or is_urgent else objects.HeldServers()
    return msgspec.structs.replace(
        before,
        period="",
        keep=0,
        keep_per="",
        hold=hold,
        promoted=promoted,
        exempt=exempt,
        pending=listed,
    )
