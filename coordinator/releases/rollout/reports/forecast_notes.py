"""Finds what can delay the restarts of a forecast, and which of them interrupt a service."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from coordinator.releases.rollout.planning import lost_canaries, replicas, strategy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context
from coordinator.restarts import projection, rotations, turn_taking
from coordinator.state import rollout_record
from coordinator.state import state as mic_state
from tiercast.api import forecast
from tiercast.common import durations, wording
from tiercast_core import names
from tiercast_core.document import expansion, model, replica_sets, topology
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import objects, restarts

LAST_REPLICA, KEEP, BUSY = "last_replica", "keep", "busy"
STAGES, ROLLOUT, REVERT, SECRET = "stages", "rollout", "revert", "secret"


def for_restarts(
    ctx: context.RequestContext,
    after: mic_state.State,
    found: Sequence[projection.Restart],
    proposal: request.Proposal | None,
) -> Iterator[forecast.Note]:
    """Yield the notes about the restarts that a change causes or moves, the most serious first."""
    moved = [one for one in found if one.cause not in {forecast.WAITING, forecast.HANDOVER}]
    documents = (ctx.state.document, after.document if proposal is None else proposal.document.document)
    stopping = [one for one in moved if one.server.online and one.stopped and one.server.site in documents[1].sites]
    yield from dict.fromkeys(
        note for document in documents for note in _replica_shortage_notes(ctx, stopping, document)
    )
    yield from _secret_rotation_notes(ctx, moved)
    if proposal is not None:
        omitted = strategy.migration_warnings(ctx, proposal.policy, proposal.migration_steps)
        yield from (forecast.Note(STAGES, message) for message in omitted)
        if proposal.amendment is not None:
            yield from _emptied_stage_notes(proposal.running, after.latest_rollout.staged, "the release")
    yield from _postponing_program_notes(ctx, moved)
    if proposal is not None and not proposal.is_unchanged:
        yield from (forecast.Note(ROLLOUT, message) for message in _rollout_notes(after, proposal))
    if (record := after.latest_rollout.in_progress) is not None:
        passing = proposal if proposal is not None and proposal.passes and not proposal.is_unchanged else None
        yield from (forecast.Note(REVERT, message) for message in _auto_revert_notes(record, passing))


def for_stop_delays(found: Sequence[projection.Restart], turns: turn_taking.TurnTaking) -> Iterator[forecast.Note]:
    """Warn if `stop.delay` takes the last replicas of a site out of the list of services while they still serve."""
    together: dict[projection.Timing, list[projection.Restart]] = {}
    for one in found:
        if one.cause not in {forecast.WAITING, forecast.HANDOVER}:
            together.setdefault(one.timing, []).append(one)
    without_keep, alone = set[str](), set[str]()
    for timing, group in together.items():
        if emptied := turns.sets_emptied_by_delay(group):
            interrupted = turns.evaluate(group)[1]
            alone.update(emptied.intersection(interrupted))
            without_keep.update(() if timing.keep else emptied.difference(interrupted))
    if without_keep:
        yield forecast.Note(
            LAST_REPLICA,
            f"the replicas of {wording.listing(sorted(without_keep))} restart together, so `stop.delay` lengthens the "
            "outage; to keep one in the list of services, pass --keep 1",
        )
    if alone:
        yield forecast.Note(
            LAST_REPLICA,
            f"no replica of {wording.listing(sorted(alone))} stays up at its site, so `stop.delay` lengthens the "
            "outage there; add a replica on another server, or remove the delay",
        )


def _note(kind: str, message: str, concerned: Iterable[projection.Restart]) -> Iterator[forecast.Note]:
    if servers := sorted({one.server.name for one in concerned}):
        yield forecast.Note(kind, f"{message}: {wording.listing(servers)}", tuple(servers))


def _replica_shortage_notes(
    ctx: context.RequestContext, found: Sequence[projection.Restart], document: model.Document
) -> Iterator[forecast.Note]:
    """Ask the gate about each restart at a site where some of the replicas in `document` may not be ready."""
    active, view = ctx.state.expanded, ctx.convergence
    working = {
        entry.name
        for server, entry in view.targets.items()
        if not replicas.is_offline(view, server) and replicas.unready_roles(view.facts[server]) == frozenset()
    }
    troubled = {site for server, site in topology.site_by_server(document).items() if server not in working}
    stops = [
        (one, tuple((role, replica_sets.name_of(active, active.roles[role])) for role in roles))
        for one in found
        if one.server.site in troubled and (roles := [role for role in one.stopped if role in active.roles])
    ]
    if not stops:
        return
    budget = replicas.restart_budget(ctx, {name for _, own in stops for _, name in own}, expansion.expand(document))
    for one, own in stops:
        name = one.server.name
        restart = restart_gate.Restart(name, one.server.site, one.conditions, own)
        verdict = budget.verdict(restart)
        if isinstance(verdict, restart_gate.Wait):
            yield forecast.Note(KEEP, f"{name} does not restart until {verdict.subject} is ready (--keep)", (name,))
            continue
        at_site = msgspec.structs.replace(restart, conditions=objects.RestartConditions("", 1, replica_sets.SITE))
        for shortfall in list(budget.shortfalls(at_site)) or verdict.shortfalls:
            yield forecast.Note(LAST_REPLICA, f"the restart of {name} {shortfall}", (name,))


def _secret_rotation_notes(ctx: context.RequestContext, found: Sequence[projection.Restart]) -> Iterator[forecast.Note]:
    """Name the servers that the change does not affect, and that restart earlier because of a waiting rotation."""
    bound = rotations.servers_pulled_into_rotation(ctx, {one.server.name for one in found if one.is_changed})
    yield from _note(
        SECRET,
        "the change starts a waiting rotation of a secret, so the other servers that use the secret restart too",
        (one for one in found if one.server.name in bound and not one.is_changed),
    )


def _postponing_program_notes(
    ctx: context.RequestContext, found: Sequence[projection.Restart]
) -> Iterator[forecast.Note]:
    postponing, facts = replica_sets.postponing_roles(ctx.state.document), ctx.convergence.facts
    asking = [one for one in found if one.can_programs_postpone and not postponing.isdisjoint(one.stopped)]
    roles: set[names.RoleName] = {role for one in asking for role in one.stopped if role in postponing}
    longest_s = max((replica_sets.max_postponement_s(ctx.state.expanded.roles[role]) for role in roles), default=0.0)
    message = f"programs on these servers can postpone their restart for up to {durations.format_duration(longest_s)}"
    yield from _note(BUSY, f"{message} (restart_when)", asking)
    busy = (
        one
        for one in asking
        if one.server.id and (ack := facts[one.server.id].ack) and restarts.wait_reason(ack) is restarts.Reason.BUSY
    )
    yield from _note(BUSY, "programs on these servers are busy now", busy)


def _rollout_notes(after: mic_state.State, proposal: request.Proposal) -> Iterator[str]:
    policy, record, running = proposal.policy, after.latest_rollout.in_progress, proposal.running
    if proposal.staged is not None and record is not None and running is not None:
        yield f"the staged rollout of {running.name} continues, and includes this change"
        amendment = proposal.amendment
        if amendment and (excluded := lost_canaries.excluded_servers(amendment.before, amendment.after)):
            yield f"these servers no longer get the whole release: {wording.listing(sorted(excluded))}"
    elif proposal.migration_steps and policy.stages:
        yield "each step is rolled out in stages if its changes allow that"
    elif record is not None and len(record.steps) > 1 and not (proposal.repeats_staged_rollout or proposal.passes):
        used = {step.stage for step in record.steps}
        if dropped := [stage for stage in policy.stages if stage not in used]:
            yield f"omitted because they would add no server: stage {', stage '.join(dropped)}"
    if policy.origins.get("stage_time") == "option" and not (policy.stages or policy.auto_revert):
        yield "--stage-time has no effect, because the change has neither stages nor --auto-revert"


def for_other_tracks(ctx: context.RequestContext, whole: mic_state.State) -> Iterator[forecast.Note]:
    """Yield the notes about the staged releases of other tracks, given the state of the whole system after a change."""
    for name, latest in ctx.root.state.tracks.items():
        if name != ctx.track and name in whole.tracks and (record := latest.staged) is not None:
            release = f"the release of {wording.listing(record.applications)}"
            yield from _emptied_stage_notes(record, whole.tracks[name].staged, release)


def _emptied_stage_notes(
    old: rollout_record.Record | None, new: rollout_record.Record | None, release: str
) -> Iterator[forecast.Note]:
    if old is None or new is None:
        return
    approval = rollout_record.Precondition.APPROVAL
    for earlier, planned, step, following in zip(old.steps, old.steps[1:], new.steps, new.steps[1:], strict=False):
        if earlier.servers == step.servers or approval not in following.preconditions:
            continue
        outcome = f"so the rollout pauses before stage {following.stage}"
        if not step.servers:
            yield forecast.Note(STAGES, f"no server of stage {step.stage} tests {release} any more, {outcome}")
        elif approval not in planned.preconditions:
            yield forecast.Note(STAGES, f"stage {step.stage} no longer tests every program of {release}, {outcome}")


def _auto_revert_notes(record: rollout_record.Record, passing: request.Proposal | None) -> Iterator[str]:
    """Describe the reverts of the rollout in progress, and of a change that is `passing` that rollout."""
    policy = record.policy
    subject = "the migration" if record.migration else record.name
    reverted = f"{subject} is reverted, and its programs restart again or stop"
    if passing is not None and passing.policy.auto_revert and passing.plan.difference.roles:
        yield (
            f"if a server fails before it has been healthy for {durations.format_duration(passing.policy.healthy_s)}, "
            "this change is reverted"
        )
    if policy.auto_revert and passing is not None:
        yield f"the rollout of {subject} keeps its own automatic revert"
    elif policy.auto_revert:
        yield (
            "if a server fails before it has been healthy for "
            f"{durations.format_duration(policy.healthy_s)}, {reverted}"
        )
    if record.awaits_confirmation:
        yield f"unless you confirm within {durations.format_duration(policy.confirm_s)} of its start, {reverted}"
        if record.migration is not None and record.migration.total > 1:
            yield (
                "a server that is offline at the deadline undoes only the last step that it has received, and keeps "
                "the earlier steps until it reconnects, so apply new versions of programs separately"
            )
