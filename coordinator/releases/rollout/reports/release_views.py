"""Describes each unfinished release, and the change that the active revision makes, by the sites that run it, wait for
it or have failed.
"""

import collections
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from coordinator.releases.rollout.planning import faults
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, health, rollout_history, tracks
from coordinator.restarts import pending, restart_status
from coordinator.state import records
from coordinator.state.rollout_record import Record
from tiercast.api import stages
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages, restarts

PROGRAMS = 10  # that a release lists by name

_Sync, _Health = convergence.Sync, decide.Health
_Proof = Callable[[names.ServerId], bool]
"""Tells whether a server has finished with a release, so that its later failures do not count against that release."""
_FAILED = frozenset({_Health.FAILED, _Health.STILL_FAILING})
_STARTING = "starting"
"""A server whose result is still open, so that even a failure elsewhere is not the final outcome."""
_WORST_FIRST = (stages.FAILED, stages.RUNNING, stages.PAUSED, stages.SCHEDULED, stages.FROZEN, stages.DONE)


async def unfinished_releases(ctx: context.RequestContext) -> tuple[stages.Release, ...]:
    """Describe the releases that servers still owe, oldest first. A migration has its own view."""
    latest = ctx.state.latest_rollout
    described = [
        await _of_record(tracks.context_for_release(ctx, one), one)
        for one in latest.unfinished
        if one.steps and not one.is_replaced and not one.migration
    ]
    current = None if latest.in_progress is None else latest.in_progress.id
    return tuple(one for one in described if one.id == current or one.sites.waiting or one.sites.failed)


async def all_unfinished_releases(ctx: context.RequestContext, application: str = "") -> tuple[stages.Release, ...]:
    """Describe the unfinished releases of all tracks, or those in which an application takes part, oldest first."""
    found = [one for own in tracks.busy_contexts(ctx) for one in await unfinished_releases(own)]
    wanted = (one for one in found if not application or application in (one.applications or (application,)))
    return tuple(sorted(wanted, key=lambda one: one.revision)) if tracks.application_names(ctx.state) else tuple(wanted)


async def limit_to_application(
    ctx: context.RequestContext, releases: Sequence[stages.Release], application: str
) -> tuple[stages.Release, ...]:
    """Return the releases of an application, with the sites of a joint release described by that application alone."""
    view = tracks.context_for_track(ctx, tracks.JOINT, (application,))
    joint = {one.id: one for one in view.state.latest_rollout.unfinished}
    return tuple(
        [
            await _of_record(view, joint[one.id]) if one.id in joint else one
            for one in releases
            if application in (one.applications or (application,))
        ]
    )


async def _of_record(ctx: context.RequestContext, record: Record) -> stages.Release:
    attribution, targets = await faults.attributor_for_rollout(ctx, record), ctx.convergence.targets
    owing = frozenset(() if record.is_halted else record.owing)
    return stages.Release(
        id=record.id,
        revision=record.first_version.revision,
        current_revision=record.own_revision,
        author=record.author,
        message=record.message,
        programs=_programs(attribution.scope),
        state=record.state,
        sites=_sites(ctx, attribution, lambda server: bool(owing) and targets[server].name not in owing),
        reason=record.reason if record.is_halted else "",
        auto_revert=record.policy.auto_revert,
        applications=record.applications,
    )


def _programs(scope: scopes.Scope | None) -> tuple[str, ...]:
    return () if scope is None else scope.programs[:PROGRAMS]


def _sites(
    ctx: context.RequestContext, attribution: faults.FailureAttributor, has_proven: _Proof, *, is_active: bool = False
) -> stages.Sites:
    view, scope, now = ctx.convergence, attribution.scope, ctx.clock.monotonic()
    found: dict[str, set[str]] = collections.defaultdict(set)
    for server, entry in view.targets.items():
        if scope is not None and entry.name not in scope.servers:
            continue
        if not attribution.has_started(server):
            if not health.has_ever_connected(ctx, server):
                found["not_installed"].add(entry.site)
                continue
            if (
                is_active
                and entry.leaving
                and not view.facts[server].links
                and entry.site in ctx.state.document.structure
            ):
                continue  # a removed server may never return, and its site does not wait for it
            found["waiting"].add(entry.site)
            if not view.facts[server].links:
                found["offline"].add(entry.site)
        elif attribution.verdict(server, now).health in _FAILED and not has_proven(server):
            found["failed"].add(entry.site)
        else:
            found["running"].add(entry.site)
    found["waiting"] -= found["failed"]
    found["offline"] &= found["waiting"]
    found["begun"] = found["running"] & found["waiting"]
    found["running"] -= found["failed"] | found["waiting"]
    found["not_installed"] -= found["running"] | found["failed"] | found["waiting"]
    return stages.Sites(**{name: tuple(sorted(sites)) for name, sites in found.items()})


async def describe_active_change(
    ctx: context.RequestContext, entry: records.Rollout, *, with_later_failures: bool = True
) -> stages.Release:
    """Describe the change that the active revision makes, whatever the state of the programs that it leaves alone."""

    def has_proven(server: names.ServerId) -> bool:
        return not with_later_failures and rollout_history.has_proven(ctx, entry, server)

    scope = await scopes.of_revision(ctx, entry.version.revision)
    record = ctx.state.records[entry.version.revision]
    own = next((one for one in ctx.state.latest_rollout.unfinished if one.own_revision == record.revision), None)
    attribution = faults.FailureAttributor(
        ctx.convergence,
        scope,
        ctx.state.expanded,
        lambda version: version >= entry.version or (own is not None and own.is_contained_in(version)),
        (*entry.already_failing, *(own.already_failing if own else ())),
    )
    hurried = {
        server: await _has_failed_by_changes(ctx, server, revisions, entry)
        for server, revisions in _early_starting_servers(ctx).items()
    }
    states = {stages.DONE, *_server_progress_states(ctx, attribution, entry, hurried, has_proven)}
    is_open = _STARTING in states or not ctx.settled
    return stages.Release(
        id=entry.id if own is None else own.id,
        revision=record.revision,
        current_revision=record.revision,
        author=record.author,
        message=record.message,
        programs=_programs(scope),
        state=stages.RUNNING if is_open else min(states, key=_WORST_FIRST.index),
        sites=_sites(ctx, attribution, has_proven, is_active=True),
        applications=entry.applications,
    )


def _server_progress_states(
    ctx: context.RequestContext,
    attribution: faults.FailureAttributor,
    entry: records.Rollout,
    hurried: Mapping[names.ServerId, bool],
    has_proven: _Proof,
) -> Iterator[str]:
    """Yield the progress of each reachable server that the change has to wait for. `hurried` holds the servers that
    start earlier changes with it, and whether those changes have failed there.
    """
    view, scope, now = ctx.convergence, attribution.scope, ctx.clock.monotonic()
    for server, place in view.targets.items():
        facts, is_affected = view.facts[server], scope is None or place.name in scope.servers
        if (
            not facts.reachable
            or has_proven(server)
            or view.keeps_newer_revision(server)
            or (view.expected.is_reached_by_staged_rollout(server) and not is_affected)
        ):
            continue
        if facts.sync in {_Sync.APPLYING, _Sync.LEAVING}:
            yield _STARTING
        elif facts.sync not in {_Sync.CONVERGED, _Sync.FAILED, _Sync.HELD}:
            yield stages.FAILED
        elif _must_leave_later_revision(ctx, server, entry):
            yield stages.RUNNING
        elif not attribution.has_started(server):
            wait = _wait_reason(ctx, server)
            if is_affected or (server in hurried and wait == stages.RUNNING):
                yield wait
        elif hurried.get(server):
            yield stages.FAILED
        elif is_affected:
            result = attribution.verdict(server, now).health
            yield (stages.FAILED if result in _FAILED else stages.DONE if result is _Health.HEALTHY else stages.RUNNING)


def _must_leave_later_revision(ctx: context.RequestContext, server: names.ServerId, entry: records.Rollout) -> bool:
    """Return whether a canary of a withdrawn release still waits for its turn to return to the active revision."""
    restart, runs = pending.restart_of(ctx, server), pending.running_revision(ctx, server)
    return restart is not None and runs > entry.version.revision and runs in restart.changes


def _early_starting_servers(ctx: context.RequestContext) -> dict[names.ServerId, set[int]]:
    """Return the servers that start earlier changes together with the active revision, without a window, each with the
    revisions of its pending changes. The active revision answers for those changes too.
    """
    active, target = ctx.state.last_change.revision, ctx.state.content.target
    result: dict[names.ServerName, set[int]] = {}
    for server, listed in () if target is None else pending.by_server(target.content, ctx.state.document).items():
        for application in {change.application for change in listed}:
            changes = [one for one in listed if one.revision <= active and one.application == application]
            owed = restarts.combine_conditions(change.conditions for change in changes)
            if owed is not None and not owed.period and any(change.revision < active for change in changes):
                result.setdefault(server, set()).update(change.revision for change in changes)
    for release in ctx.state.latest_rollout.owed:  # one pending change can stand for several releases
        for server in filter(result.__contains__, release.owing):
            result[server].add(release.own_revision)
    return {server: result[one.name] for server, one in ctx.convergence.targets.items() if one.name in result}


async def _has_failed_by_changes(
    ctx: context.RequestContext, server: names.ServerId, revisions: Collection[int], entry: records.Rollout
) -> bool:
    """Return whether a server has a new failure in a role that the active revision or one of the
    `revisions` affects.
    """
    facts, name = ctx.convergence.facts[server], ctx.convergence.targets[server].name
    roles = () if facts.ack is None or facts.sync is not _Sync.FAILED else facts.ack.roles
    failed = {one.role for one in roles if one.outcome is not messages.Outcome.OK}.difference(entry.already_failing)
    if not failed:
        return False
    for revision in sorted({entry.version.revision, *revisions}):
        scope = await scopes.of_revision(ctx, revision)
        if scope is None or any(scope.servers_that_can_break_role(one, name, ctx.state.expanded) for one in failed):
            return True
    return False


def _wait_reason(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Return what keeps a connected server from starting the revision that it should run."""
    ack, restart = ctx.convergence.facts[server].ack, pending.restart_of(ctx, server)
    if ack is None or restart is None or restarts.awaited_revision(ack) != restart.revision:
        return stages.RUNNING
    if restart_status.frozen_until(ctx, restart.conditions, ctx.convergence.targets[server].site):
        return stages.FROZEN
    if restart.conditions.period and ack.code == messages.WINDOW_CLOSED:
        return stages.SCHEDULED
    is_halted = any(one.is_halted for one in ctx.root.state.unfinished_releases)
    return stages.PAUSED if is_halted and restarts.wait_reason(ack) is restarts.Reason.ROLLOUT else stages.RUNNING
