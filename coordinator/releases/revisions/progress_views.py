"""Describes the progress of a rollout, and the servers for which it waits, from the state in memory."""

import heapq
from collections.abc import Iterator

import msgspec

from coordinator.releases.revisions import revision_traces
from coordinator.request import context, health, long_poll, rollout_history, tracks
from coordinator.restarts import pending, restart_status
from coordinator.state import holds, membership, records, rollout_record
from tiercast.api import base, stages
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import conditions

NAMED = 50  # blocking and absent servers listed in one answer
RANK = {sync: number for number, sync in enumerate(convergence.WORST_FIRST)}


async def rollout(ctx: context.RequestContext, _caller: context.Caller, request: base.WaitRollout) -> base.RolloutView:
    """Return the state of a rollout. For the active rollout, first wait until the coordinator's state has changed
    since the `index` in the request, for at most `wait_s` seconds. Raises `NotFoundError` if there is no such
    rollout.
    """
    entry = rollout_history.continuation(ctx, rollout_history.find(ctx, request.rollout))
    if rollout_history.is_active(ctx, entry):  # other rollouts do not change any more
        await long_poll.wait_until_above(ctx, request.index, request.wait_s)
    own = rollout_history.find(ctx, request.rollout)
    entry = rollout_history.continuation(ctx, own)
    response = msgspec.structs.replace(
        rollout_view(ctx, entry), id=own.id, version=own.version, digest=own.digest, first_revision=own.first_revision
    )
    if convergence.RolloutState.REACHED in {response.state, response.outcome}:
        reached_ms = await revision_traces.time_to_ready_ms(ctx, entry)
        response = msgspec.structs.replace(response, reached_after_ms=reached_ms)
    if not request.by_site or not rollout_history.is_active(ctx, entry):
        return response
    return msgspec.structs.replace(response, by_site=tuple(_progress(ctx)))


def _progress(ctx: context.RequestContext) -> Iterator[base.SiteProgress]:
    observed = ctx.convergence
    for site, servers in sorted(by_site(ctx).items()):
        facts = [
            observed.facts[server] for server in servers if not observed.expected.is_reached_by_staged_rollout(server)
        ]
        worst = min((item.sync for item in facts), key=RANK.__getitem__, default=convergence.Sync.CONVERGED)
        ready = sum(item.sync is convergence.Sync.CONVERGED for item in facts)
        yield base.SiteProgress(site, str(worst), ready, sum(item.reachable for item in facts), asked=len(facts))


def by_site(ctx: context.RequestContext) -> dict[names.SiteName, list[names.ServerId]]:
    """Return the servers that must acknowledge the active revision, grouped by site. A site without servers is
    included with an empty list.
    """
    sites: dict[names.SiteName, list[names.ServerId]] = {site: [] for site in ctx.state.document.structure}
    for server, item in ctx.convergence.targets.items():
        sites.setdefault(item.site, []).append(server)
    return sites


def rollout_view(ctx: context.RequestContext, held: records.Rollout) -> base.RolloutView:
    """Return the current state of a rollout."""
    now = rollout_history.with_current_state(ctx, held)
    blocking, absent = (
        blocking_and_offline_servers(ctx, ahead=False) if rollout_history.is_active(ctx, held) else ((), ())
    )
    return base.RolloutView(
        id=now.id,
        version=now.version,
        digest=now.digest,
        state=str(now.state),
        ready=now.ready,
        reachable=now.reachable,
        asked=now.asked,
        elapsed_s=rollout_history.elapsed_s(ctx, held),
        converged_after_ms=now.converged_ms,
        roles=now.roles,
        sites=now.sites,
        blocking=blocking,
        absent=absent,
        index=long_poll.index(ctx),
        outcome=rollout_history.outcome(ctx, now.version.revision),
        first_revision=now.first_revision,
        staged=ctx.convergence.expected.reached_count if rollout_history.is_active(ctx, held) else 0,
        scheduled=restart_status.count_scheduled(ctx) if blocking else 0,
        not_installed=_count_planned(ctx) if absent else 0,
        interrupted=tuple(restart_status.interrupted_servers(ctx)[:NAMED]) if absent else (),
        left_waiting=restart_status.count_waiting_on_others(ctx) if blocking else 0,
        waiting_for_window=_count_waiting_for_window(ctx) if blocking and blocking[0].sync in {"held", "failed"} else 0,
    )


def _is_planned(ctx: context.RequestContext, server: names.ServerId) -> bool:
    facts = ctx.convergence.facts[server]
    return facts.ack is None and health.server_condition(ctx, server).presence == conditions.NOT_INSTALLED


def _count_planned(ctx: context.RequestContext) -> int:
    observed = ctx.convergence
    return sum(
        _is_planned(ctx, server) and not observed.expected.is_reached_by_staged_rollout(server)
        for server in observed.targets
    )


def _count_waiting_for_window(ctx: context.RequestContext) -> int:
    known = ctx.convergence.facts
    return sum(
        (facts := known[server]).sync in {convergence.Sync.HELD, convergence.Sync.FAILED}
        and facts.ack is not None
        and facts.ack.code == messages.WINDOW_CLOSED
        for server, restart in pending.restarts_by_server(ctx).items()
        if restart.conditions.period  # an operator may have ended the wait since the server last reported
        and not ctx.convergence.expected.is_reached_by_staged_rollout(server)
    )


def blocking_and_offline_servers(
    ctx: context.RequestContext, *, ahead: bool
) -> tuple[tuple[base.Blocking, ...], tuple[base.Blocking, ...]]:
    """Return the servers that a rollout is waiting for, as two lists: the reachable servers that are not ready, and
    the offline servers. Each list is ordered by severity, and servers that are not installed come last.

    A staged rollout tells some servers to run its revision early. If `ahead` is set, the lists cover only those
    servers. Otherwise, the lists cover all other servers.
    """
    observed = ctx.convergence
    reachable: dict[convergence.Sync, list[names.ServerId]] = {}
    offline: dict[convergence.Sync, list[names.ServerId]] = {}
    unjoined: dict[convergence.Sync, list[names.ServerId]] = {}
    for server in observed.targets:
        facts = observed.facts[server]
        if (
            facts.sync is not convergence.Sync.CONVERGED
            and observed.expected.is_reached_by_staged_rollout(server) is ahead
        ):
            absent = unjoined if _is_planned(ctx, server) else offline
            (reachable if facts.reachable else absent).setdefault(facts.sync, []).append(server)
    return _worst_servers(ctx, reachable), (_worst_servers(ctx, offline) + _worst_servers(ctx, unjoined))[:NAMED]


def _worst_servers(
    ctx: context.RequestContext, by_state: dict[convergence.Sync, list[names.ServerId]]
) -> tuple[base.Blocking, ...]:
    """Return up to `NAMED` of the servers that a rollout is waiting for, ordered by severity and name. The function
    avoids sorting all servers, because that would dominate the request's cost.
    """
    targets = ctx.convergence.targets
    result: list[names.ServerId] = []
    for sync in convergence.WORST_FIRST:
        remaining = NAMED - len(result)
        if remaining and sync in by_state:
            result += heapq.nsmallest(remaining, by_state[sync], key=lambda server: targets[server].name)
    return tuple(blocking_server_view(ctx, server) for server in result)


def since_s(ctx: context.RequestContext, server: names.ServerId) -> float:
    """Return for how many seconds a server has been in its current state. For a connected server, the count
    restarts when a revision is activated.
    """
    observed = ctx.convergence
    facts = observed.facts[server]
    since = max(facts.since, observed.activated) if facts.links else facts.since
    return max(0.0, ctx.clock.monotonic() - since)


def blocking_server_view(ctx: context.RequestContext, server: names.ServerId) -> base.Blocking:
    observed = ctx.convergence
    facts, target = observed.facts[server], observed.targets[server]
    return base.Blocking(target.name, target.site, str(facts.sync), reason(ctx, server), since_s(ctx, server))


def reason(ctx: context.RequestContext, server: names.ServerId) -> str:
    if not membership.is_enrolled(server):
        return membership.NOT_ENROLLED
    observed = ctx.convergence
    if observed.facts[server].sync is convergence.Sync.MAINTENANCE:
        maintenance = holds.maintenance_of(ctx.state.holds, observed.targets[server], ctx.clock.wall())
        return "" if maintenance is None else holds.format_hold(maintenance)
    if observed.facts[server].links:
        timers = (
            tracks.timers_of(ctx, name)
            for name in ctx.applications or tracks.application_names(ctx.state) or (tracks.JOINT,)
        )
        notes = (one.replica_notes.get(server, "") for one in timers) if observed.is_waiting_for_window(server) else ()
        owes = "; ".join(filter(None, notes))
    else:
        owes = restart_status.describe_for_server(ctx, server)
    return "; ".join(filter(None, (restart_status.with_release_name(ctx, server, observed.reason(server)), owes)))


def rollout_reason(ctx: context.RequestContext, record: rollout_record.Record) -> str:
    """Return what a rollout is waiting for, or else why it has halted or ended."""
    waiting = ctx.rollout_progress.waiting.text if record is ctx.state.latest_rollout.in_progress else ""
    return waiting or ("" if record.state is rollout_record.State.RUNNING else record.reason)


def confirmation_view(ctx: context.RequestContext, record: rollout_record.Record) -> stages.Trial:
    """Describe the confirmation that a rollout needs. The confirmation period starts when the first server gets
    the change.
    """
    assert record.confirmation is not None
    until = record.confirmation.until or ctx.clock.wall() + record.policy.confirm_s
    return stages.Trial(
        record.version, record.base, until, record.author, record.confirmation.state, record.confirmation.by
    )
