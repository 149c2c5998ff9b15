"""Implements the coordinator's side of maintenance windows.

The module builds the window settings that servers receive in the signed target, and rejects changes that cannot
wait for a window. Each server agent decides on its own when its window is open. `decide` chooses the servers that
must not restart yet.
"""

from collections.abc import Iterator

from coordinator import errors, limits, names
from coordinator.config import core_params, expansion, replica_sets, rollout_settings, standby
from coordinator.config.changes import diff
from coordinator.mic.config import plan
from coordinator.mic.request import context
from coordinator.mic.rollout import request
from coordinator.mic.state import failover
from coordinator.mic.state.rollout_record import Record
from coordinator.propagation.protocol import activity, messages, objects
from coordinator.support import wording


def instruction(record: Record, hold: objects.Hold | None = None) -> objects.Window | None:
    """Return the maintenance window settings to send to the servers, or None if the rollout has no window. `hold`
    lists the servers that must not restart yet.
    """
    policy = record.policy
    if not policy.window:
        return None
    period = "" if record.ignores_window else policy.window
    keep = 0 if record.restarts_together else policy.keep
    return objects.Window(
        period, keep, policy.keep_per, hold or objects.Hold(), record.promoted, record.exempt
    )


def promoted(ctx: context.RequestContext) -> tuple[names.ServerName, ...]:
    """Return the servers on which a standby has taken over as the active instance of its program."""
    states = ctx.component(failover.Board).instances
    servers = {
        instance.server
        for contest in standby.contests(ctx.state.expanded).values()
        for instance in contest.instances[1:]
        if states.get((instance.server, instance.role)) == activity.ACTIVE
    }
    return tuple(sorted(servers)[: limits.EARLY_SERVERS])


def left_over(ctx: context.RequestContext) -> dict[names.ServerId, tuple[str, ...]]:
    """Return the servers that have not started an earlier change yet, because they are waiting for a maintenance
    window. The result maps each server to the replica sets of its pending restarts.
    """
    view, earlier = ctx.master.convergence, ctx.state.latest_rollout.record
    restarts = {} if earlier is None else earlier.restarts
    return {server: restarts.get(server, ()) for server in view.asked if view.defers(server)}


def short_of_replicas(ctx: context.RequestContext) -> tuple[names.ServerId, ...]:
    """Return the connected servers that may not restart because too few other replicas are up. The site relay makes
    this decision.
    """
    return tuple(
        server
        for server, facts in ctx.master.convergence.facts.items()
        if facts.links
        and facts.ack is not None
        and facts.ack.code == messages.REPLICAS_DOWN
        and server in ctx.master.convergence.asked
    )


def awaited(ctx: context.RequestContext) -> str:
    """Return the daily window for which servers are waiting, or an empty string if no server is waiting for one."""
    target = ctx.state.content.target
    window = None if target is None else target.content.window
    return window.period if window is not None and left_over(ctx) else ""


def describe_opening(ctx: context.RequestContext) -> str:
    """Return a line for a plan that lists the servers waiting for their maintenance window. The line says that
    `--now` restarts those servers. Return an empty string if no server is waiting.
    """
    if not awaited(ctx):
        return ""
    listed = wording.listing(sorted(ctx.master.convergence.asked[server].name for server in left_over(ctx)))
    return f"with --now, the servers that wait for the maintenance window restart now, in turn: {listed}"


async def turns(ctx: context.RequestContext, record: Record) -> dict[names.ServerName, int]:
    """Return the order in which the servers restart during the maintenance window. Each server computes the same
    order on its own.
    """
    window = instruction(record)
    document = None if window is None else await ctx.document(record.version.revision)
    if window is None or document is None:
        return {}
    return await plan.beside(
        ctx.state,
        lambda: replica_sets.turns(expansion.expand(document), window.keep, window.keep_per, window.promoted),
    )


def check(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change with a maintenance window if its servers could not safely restart at different times."""
    if proposal.policy.window and (obstacle := next(_obstacles(ctx, proposal), "")):
        raise errors.RefusedError(
            f"the change cannot wait for a maintenance window: {obstacle}",
            hint="apply the change with --now at a suitable time",
        )


def _obstacles(ctx: context.RequestContext, proposal: request.Proposal) -> Iterator[str]:
    difference, active = proposal.plan.difference, ctx.state.expanded
    for change in difference.roles:
        if (
            change.placed or active.roles[change.role]
        ).type == core_params.MIC and change.action is not diff.Action.HOT:
            yield f"{change.role} is a coordinator"
        if change.old is None or change.new is None:
            continue
        old_zone = rollout_settings.zone_name(active.document, change.old.site)
        if old_zone != rollout_settings.zone_name(proposal.document.document, change.new.site):
            if change.action is diff.Action.MOVE:
                yield f"{change.role} moves to another time zone, so it would run twice or not at all for hours"
        elif not any(role.enabled for role in active.by_server.get(change.new.server, ())):
            yield f"{change.role} moves to {change.new.server}, which runs no role yet and would start it immediately"
