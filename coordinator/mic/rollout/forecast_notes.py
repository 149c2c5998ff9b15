"""Finds what can delay the restarts of a forecast, and which of them interrupt a service."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from coordinator import features, names
from coordinator.apitypes import forecast
from coordinator.config import replica_sets
from coordinator.host import durations
from coordinator.mic.request import context
from coordinator.mic.restarts import projection
from coordinator.mic.rollout import replicas, request
from coordinator.mic.state import state as mic_state
from coordinator.propagation import restart_gate
from coordinator.propagation.protocol import restarts
from coordinator.support import wording

LAST_REPLICA, KEEP, BUSY, OLDER_AGENT, ROLLOUT = "last_replica", "keep", "busy", "older_agent", "rollout"


def of(
    ctx: context.RequestContext,
    after: mic_state.State,
    found: Sequence[projection.Restart],
    proposal: request.Proposal | None,
) -> Iterator[forecast.Note]:
    """Yield the notes about the restarts that a change causes or moves, the most serious first."""
    moved = [one for one in found if one.cause != forecast.WAITING]
    yield from _replicas(ctx, [one for one in moved if one.server.online and one.stopped])
    yield from _older_agents(moved)
    yield from _busy(ctx, moved)
    if proposal is not None and not proposal.is_unchanged:
        yield from (forecast.Note(ROLLOUT, message) for message in _rollout(after, proposal))


def _note(kind: str, message: str, concerned: Iterable[projection.Restart]) -> Iterator[forecast.Note]:
    if servers := sorted({one.server.name for one in concerned}):
        yield forecast.Note(kind, f"{message}: {wording.listing(servers)}", tuple(servers))


def _replicas(ctx: context.RequestContext, found: Sequence[projection.Restart]) -> Iterator[forecast.Note]:
    """Ask the gate about each restart while other replicas of its site are not ready."""
    expanded, view = ctx.state.expanded, ctx.master.convergence
    troubled = {
        entry.site for server, entry in view.asked.items() if replicas.down(view.facts[server]) != frozenset()
    }
    stops = [
        (one, tuple((role, replica_sets.name_of(expanded, expanded.roles[role])) for role in roles))
        for one in found
        if one.server.site in troubled and (roles := [role for role in one.stopped if role in expanded.roles])
    ]
    situation = restart_gate.Situation(
        budget=replicas.budget(ctx, {name for _, own in stops for _, name in own})
    )
    for one, own in stops:
        restart = restart_gate.Restart(one.server.name, one.server.site, one.conditions, own)
        verdict = restart_gate.may_restart(restart, situation)
        if isinstance(verdict, restart_gate.Wait):
            message = f"{one.server.name} does not restart until {verdict.subject} is ready (--keep)"
            yield forecast.Note(KEEP, message, (one.server.name,))
            continue
        assert situation.budget is not None
        at_site = msgspec.structs.replace(one.conditions, keep=1, keep_per=replica_sets.SITE)
        for shortfall in situation.budget.shortfalls(msgspec.structs.replace(restart, conditions=at_site)):
            message = (
                f"{one.server.name} stops the last working replica of {shortfall.replica_set} at {one.server.site}; "
                f"not ready: {wording.listing(map(str, shortfall.missing), 2)}"
            )
            yield forecast.Note(LAST_REPLICA, message, (one.server.name,))


def _older_agents(found: Sequence[projection.Restart]) -> Iterator[forecast.Note]:
    ignoring = [one for one in found if one.ignored is not None and one.stopped]
    needed = features.release(features.PENDING_RESTARTS.since)
    yield from _note(
        OLDER_AGENT,
        f"these servers cannot take turns for this change, because their agents are older than {needed}",
        (one for one in ignoring if one.ignored and one.ignored.keep and not one.timing.keep),
    )
    yield from _note(
        OLDER_AGENT,
        f"these servers cannot wait for their window or freeze, because their agents are older than {needed}",
        (one for one in ignoring if one.ignored and one.ignored.period and not one.timing.window),
    )


def _busy(ctx: context.RequestContext, found: Sequence[projection.Restart]) -> Iterator[forecast.Note]:
    postponing, facts = replica_sets.postponing(ctx.state.document), ctx.master.convergence.facts
    asking = [one for one in found if one.asks_programs and not postponing.isdisjoint(one.stopped)]
    roles: set[names.RoleName] = {role for one in asking for role in one.stopped if role in postponing}
    longest_s = max((replica_sets.postpones_s(ctx.state.expanded.roles[role]) for role in roles), default=0.0)
    message = f"programs on these servers can postpone their restart for up to {durations.written(longest_s)}"
    yield from _note(BUSY, f"{message} (restart_when)", asking)
    busy = (
        one
        for one in asking
        if (ack := facts[one.server.id].ack) and restarts.wait_reason(ack) is restarts.Reason.BUSY
    )
    yield from _note(BUSY, "programs on these servers are busy now", busy)


def _rollout(after: mic_state.State, proposal: request.Proposal) -> Iterator[str]:
    policy, record, running = proposal.policy, after.latest_rollout.in_progress, proposal.running
    if proposal.staged is not None and record is not None and running is not None:
        yield (
            f"the staged rollout of revision {running.version.revision} continues as revision "
            f"{record.version.revision}, and includes this change"
        )
    elif proposal.migration_steps and policy.stages:
        yield "each step is rolled out in stages if its changes allow that"
    elif record is not None and len(record.steps) > 1 and not (proposal.repeats_running or proposal.passes):
        used = {step.stage for step in record.steps}
        if dropped := [stage for stage in policy.stages if stage not in used]:
            yield f"omitted because they would add no server: stage {', stage '.join(dropped)}"
    if policy.origins.get("stage_time") == "option" and not (policy.stages or policy.auto_revert):
        yield "--stage-time has no effect, because the change has neither stages nor --auto-revert"
    if policy.auto_revert:
        yield f"the change is reverted if a server fails before it has been healthy for {durations.written(policy.healthy_s)}"
    if policy.confirm_s:
        yield f"the change is reverted unless it is confirmed within {durations.written(policy.confirm_s)} of its start"
