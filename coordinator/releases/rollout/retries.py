"""Tries a failed release again when its apply is repeated, or on `rollout retry`.

A server keeps a role on its last good parameters until the document changes, and a repeated request changes nothing.
The coordinator therefore orders the servers to try the wanted parameters again. A role that serves with earlier
parameters is interrupted by that, so it respects freezes and windows, and takes turns with its replicas.
"""

import collections
import functools
from collections.abc import Iterable, Iterator, Sequence

import anyio
import msgspec

from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import faults, guards, team_limits
from coordinator.releases.rollout.rules.policy import Kind
from coordinator.releases.rollout.tracks import request, scopes
from coordinator.request import context, rollout_history, tracks
from coordinator.state import holds, rollout_record
from coordinator.state.rollout_record import Record, State
from tiercast.api import base
from tiercast.common import wording
from tiercast_core import names, role
from tiercast_core.document import maintenance_windows, replica_sets, rollout_settings
from tiercast_core.propagation import operations, role_states
from tiercast_core.propagation.protocol import messages, orders

REPORT_S = 5.0  # a role that fails again immediately may never be reported without its failure

type _Failures = dict[base.RetriedRole, messages.RoleAck]


class Attempt(msgspec.Struct, frozen=True):
    """What a request tries again."""

    retry: base.Retry
    notes: tuple[str, ...] = ()
    """Why some failed roles are left alone."""


class _Timing(msgspec.Struct, frozen=True):
    window: str = ""
    """The window that replaces those of the document."""
    is_urgent: bool = False


async def for_apply(ctx: context.RequestContext, proposal: request.Proposal) -> Attempt:
    """Return what an apply tries again. That is nothing unless the apply repeats the active or the staged document."""
    change, running = proposal.request, proposal.running
    repeats_staged = (
        running is not None
        and not running.activated
        and running.migration is None
        and (proposal.repeats_staged_rollout or running.steps[0].digest == proposal.requested.digest)
    )
    repeats_active = proposal.plan.verdict == "unchanged" and not proposal.amends_staged
    if change.kind is not Kind.APPLY or change.adopted or not (repeats_staged or repeats_active):
        return Attempt(base.Retry())
    others = [tracks.context_for_track(ctx, name) for name in change.other_applications]
    failed = await _failed_roles(ctx, includes_staged=repeats_staged)
    for view in others:
        failed |= await _failed_roles(view, includes_staged=False)
    attempt = _in_turns(ctx, failed, _Timing(change.options.window, change.options.urgent or change.options.at_once))
    if attempt.notes or proposal.ends_rollout:
        return attempt
    releases = [
        one.id
        for view in (ctx, *others)
        for one in await team_limits.own_releases(view, proposal.caller, _stopped_releases(view))
        if one.activated or (one is running and (repeats_staged or proposal.merged is not None))
    ]
    return Attempt(msgspec.structs.replace(attempt.retry, releases=tuple(releases)))


async def for_tracks(views: Sequence[context.RequestContext]) -> Attempt:
    """Return the roles that `rollout retry` tries again in some tracks."""
    failed: _Failures = {}
    for view in views:
        failed |= await _failed_roles(view, includes_staged=True)
    policies = (one.policy for view in views for one in _stopped_releases(view))
    window = next((one.window for one in policies if one.window and not one.from_document), "")
    return _in_turns(views[0], failed, _Timing(window))


def _stopped_releases(ctx: context.RequestContext) -> list[Record]:
    return [one for one in ctx.state.latest_rollout.unfinished if one.state is State.STOPPED and not one.is_replaced]


async def _failed_roles(ctx: context.RequestContext, *, includes_staged: bool) -> _Failures:
    """Return the failed roles of a track's applications, or of the whole system if it has no applications."""
    found: _Failures = {}
    if any(faults.failing_roles(ctx.convergence)):
        for view in [tracks.context_for_track(ctx, name) for name in sorted(ctx.applications)] or [ctx]:
            found |= await _failed_roles_of_application(view, includes_staged=includes_staged)
    return found


async def _failed_roles_of_application(ctx: context.RequestContext, *, includes_staged: bool) -> _Failures:
    """Return the roles that do not run their wanted parameters, and those with which the last release has failed."""
    view, unfinished = (
        ctx.convergence,
        (*ctx.root.state.latest_rollout.unfinished, *ctx.state.latest_rollout.unfinished),
    )
    releases = [one for one in unfinished if not ctx.track or ctx.track in (one.applications or (ctx.track,))]
    if any(one.state is State.PAUSED for one in releases):
        return {}
    in_question = {one.own_revision for one in releases if one.activated or includes_staged}
    changed: set[names.RoleName] = set()
    for revision in in_question | {ctx.state.last_change.revision}:
        if (scope := await scopes.of_revision(ctx, revision)) is not None:
            changed.update(scope.roles)
    entry, found = ctx.state.rollouts.get(ctx.state.rollout), {}
    for server, ack in faults.failing_roles(view):
        is_canary = view.expected.is_reached_by_staged_rollout(server)
        if view.is_waiting_for_window(server) or (is_canary and not includes_staged):
            continue
        has_worked = not in_question and entry is not None and rollout_history.has_proven(ctx, entry, server)
        if (ack.role in changed and not has_worked) or (view.facts[server].links and not ack.health):
            found[base.RetriedRole(ack.role, view.targets[server].name, view.targets[server].site)] = ack
    return found


def _in_turns(ctx: context.RequestContext, failed: _Failures, timing: _Timing) -> Attempt:
    """Divide failed roles into those that start now, those that wait for a replica, and those that must not restart."""
    view = ctx.convergence
    online = {target.name for server, target in view.targets.items() if view.facts[server].links} if failed else ()
    expanded, now, later = ctx.state.expanded, list[base.RetriedRole](), list[base.RetriedRole]()
    kept: dict[str, list[str]] = collections.defaultdict(list)
    begun = set()
    for one in sorted(failed, key=lambda item: (failed[item].serves, item.server, item.role)):
        placed = expanded.roles.get(names.RoleName(one.role))
        replica_set = one.site, one.role if placed is None else replica_sets.name_of(expanded, placed)
        if one.server not in online:
            kept["while its server is offline"].append(one.role)
            continue
        if failed[one].health not in {"", role.Health.FAILED}:  # a program may be converting its data
            kept["while it is still starting"].append(one.role)
        elif not failed[one].serves:
            now.append(one)
        elif obstacle := _obstacle(ctx, names.SiteName(one.site), timing):
            kept[obstacle].append(one.role)
        elif placed is not None and _has_starting_replica(ctx, placed.server, replica_set[1]):
            kept["until its replicas have started; repeat the command then"].append(one.role)
        else:
            (later if replica_set in begun else now).append(one)
        begun.add(replica_set)
    notes = (f"{wording.listing(roles)} cannot be tried again {obstacle}" for obstacle, roles in kept.items())
    return Attempt(base.Retry(tuple(now), tuple(later)), tuple(notes))


def _obstacle(ctx: context.RequestContext, site: names.SiteName, timing: _Timing) -> str:
    """Return why a working program at a site must not restart now, or an empty string."""
    document, wall = ctx.state.document, ctx.clock.wall()
    if any(not one.site or one.site == site for one in holds.unexpired_holds(ctx.state.holds, wall, holds.FREEZE)):
        return "during a freeze"
    window = "" if timing.is_urgent else timing.window or maintenance_windows.of_site(document, site)
    if window and not maintenance_windows.Window.parse(window).is_open(wall, rollout_settings.timezone(document, site)):
        return "outside the maintenance window; to try it now, apply the document with --urgent"
    return ""


def _has_starting_replica(ctx: context.RequestContext, server: names.ServerName | None, replica_set: str) -> bool:
    view = ctx.root.convergence
    others = dict(replica_sets.others_at_site(ctx.state.expanded, server, replica_set)) if server else {}
    for other, target in view.targets.items() if others else ():
        if target.name in others and view.facts[other].links and (ack := view.facts[other].ack) is not None:
            listed = (one for one in ack.roles if one.role == others[target.name] and not one.serves)
            if any(role_states.from_ack(one) is role_states.State.PROGRESSING for one in listed):
                return True
    return False


def describe(retry: base.Retry) -> Iterator[str]:
    """Yield a sentence about the roles that start again, and one about those that wait for their turn."""
    if retry.roles:
        yield f"trying the failed parameters of {_listing(retry.roles)} again"
    if retry.waiting:
        yield f"not tried yet, because replicas take turns: {_listing(retry.waiting)}"


def _listing(roles: Iterable[base.RetriedRole]) -> str:
    return wording.listing(f"{one.role} on {one.server}" for one in roles)


async def carry_out(ctx: context.RequestContext, caller: context.Caller, retry: base.Retry) -> tuple[str, ...]:
    """Order the servers to try the roles again, and continue the stopped releases. Return a warning if a server has not
    accepted its order. Afterwards, the reports describe the new attempt instead of the old failure.
    """
    unconfirmed = await _send_orders(ctx.root, caller, retry.roles) if retry.roles else []
    if unconfirmed:
        return (f"these roles may not have been tried again, because no confirmation came: {_listing(unconfirmed)}",)
    if retry.releases:
        async with ctx.lock_for_change():
            for track in tuple(ctx.root.state.tracks):
                await _continue_releases(tracks.context_for_track(ctx, track), caller, retry)
    return ()


async def _send_orders(
    ctx: context.RequestContext, caller: context.Caller, roles: Sequence[base.RetriedRole]
) -> list[base.RetriedRole]:
    """Send the orders, wait until the failures are no longer reported, and return the roles without a confirmation."""
    async with ctx.lock_for_change():
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"retry of {_listing(roles)}"))
    ids = {str(target.name): server for server, target in ctx.convergence.targets.items()}
    order = functools.partial(orders.Order, is_retry=True)
    calls = {
        one: (ids[one.server], functools.partial(order, role=names.RoleName(one.role)))
        for one in roles
        if one.server in ids
    }
    responses = await ctx.servers.call_each(operations.RESTART, calls)
    accepted = {(ids[one.server], one.role) for one, failure in responses.items() if failure is None}
    with anyio.move_on_after(REPORT_S):
        while any((server, ack.role) in accepted for server, ack in faults.failing_roles(ctx.convergence)):
            await ctx.notifier.wait()
    return [one for one, failure in responses.items() if failure is not None]


async def _continue_releases(ctx: context.RequestContext, caller: context.Caller, retry: base.Retry) -> None:
    """Let stopped releases run again. They still watch the servers that had failed, and so stop at the same fault."""
    for record in (one for one in _stopped_releases(ctx) if one.id in retry.releases):
        own = tracks.context_for_track(ctx, ctx.track, record.applications)
        txn, reason = transaction.Transaction(own, caller), f"retried by {caller.name}"
        txn.detail = f"{guards.describe(record)}: retry"
        running = rollout_record.with_state(record, State.RUNNING, reason)
        txn.add_event(running, State.RUNNING, reason)
        if record in own.state.latest_rollout.owed:
            txn.save_owed(running)
        else:
            txn.save(msgspec.structs.replace(running, retried=bool(retry.waiting)))
        await txn.commit()
