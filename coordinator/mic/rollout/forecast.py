"""Computes the forecast of a change from the state that its transaction would commit.

This module gathers the inputs and groups the result. `restarts.projection` decides which programs restart when, and
`forecast_notes` finds what can delay or endanger those restarts.
"""

import shlex
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence

import msgspec

from coordinator import limits, names
from coordinator.apitypes import forecast
from coordinator.config import model
from coordinator.config.changes import diff
from coordinator.mic.config import document_source, plan
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending, projection
from coordinator.mic.rollout import conditions, engine, forecast_notes, policy, request, transaction
from coordinator.mic.state import holds, membership
from coordinator.mic.state import state as mic_state
from coordinator.mic.state.rollout_record import State
from coordinator.propagation.protocol import effective, messages, objects

_CAUSES = (forecast.CHANGE, forecast.EARLY, forecast.RESCHEDULED, forecast.WAITING)


async def of(
    ctx: context.RequestContext, after: mic_state.State, proposal: request.Proposal | None = None
) -> forecast.Forecast:
    """Return the restarts that follow if the state `after` is committed. `proposal` is None for a command that only
    steers a rollout.
    """
    record = after.latest_rollout.in_progress
    is_staged = record is not None and bool(record.steps) and not record.activated
    revision = record.version.revision if record is not None and is_staged else after.version.revision
    found = [] if ctx.state.content.target is None else await _restarts(ctx, after, proposal)
    settings = () if proposal is None or proposal.is_unchanged else policy.settings(proposal.policy)
    groups, left_out = await plan.beside(after, _grouped, found)
    waiting = {number for group in groups for number in group.waiting_revisions}
    records = (ctx.state.records[number] for number in sorted(waiting & ctx.state.records.keys()))
    return forecast.Forecast(
        revision=revision,
        policy=tuple(forecast.Setting(*setting) for setting in settings),
        restarts=groups,
        notes=tuple(forecast_notes.of(ctx, after, found, proposal)),
        early=_early(found, proposal),
        messages={one.revision: one.message for one in records if one.message},
        left_out=left_out,
    )


# --- inputs -----------------------------------------------------------------------------------------------------------


async def _restarts(
    ctx: context.RequestContext, after: mic_state.State, proposal: request.Proposal | None
) -> list[projection.Restart]:
    before, servers = ctx.state, list(_servers(ctx))
    revisions = await _revisions(ctx, after, servers, proposal)
    old, new = (_instructions(ctx, _target(state), state.document) for state in (before, after))
    staged = await _staged(ctx, after, revisions)
    steps = [step async for step in _later_steps(ctx, after, proposal, is_staged=staged is not None)]

    def project() -> list[projection.Restart]:
        projected = projection.Projection(revisions, old, new, staged)
        found = [restart for server in servers for restart in projected.restarts(server)]
        if proposal is not None and proposal.migration_steps:
            found = [projection.in_first_step(restart) for restart in found]
        return found + [restart for step in steps for restart in projection.in_step(step, servers)]

    return await plan.beside(max(before, after, key=lambda state: len(state.body)), project)


def _target(state: mic_state.State) -> objects.Target:
    assert state.content.target is not None
    return state.content.target.content


def _servers(ctx: context.RequestContext) -> Iterator[projection.Server]:
    view = ctx.master.convergence
    for server, entry in view.asked.items():
        facts, since = view.facts[server], pending.runs(ctx, server)
        if membership.enrolled(server):
            yield projection.Server(
                server,
                entry.name,
                entry.site,
                bool(facts.links),
                since if since in ctx.state.records else _probable_revision(ctx, server),
                since,
                view.defers(server),
                messages.PROTOCOL if facts.ack is None else facts.ack.speaks,
            )


def _probable_revision(ctx: context.RequestContext, server: names.ServerId) -> int:
    """Return the revision of a server that has not reported one since a recovery, or to this coordinator."""
    view, records = ctx.master.convergence, ctx.state.records
    ack, owed = view.facts[server].ack, pending.restart_of(ctx, server)
    if same := [
        number for number, record in records.items() if ack is not None and record.digest == ack.digest
    ]:
        return same[0]
    before = history.parent(ctx, owed.changes[0]) if owed is not None and owed.changes[0] in records else 0
    return (
        before
        if before in records
        else effective.running(_target(ctx.state), server, view.asked[server].site).revision
    )


async def _revisions(
    ctx: context.RequestContext,
    after: mic_state.State,
    servers: Sequence[projection.Server],
    proposal: request.Proposal | None,
) -> projection.Revisions:
    """Load the documents that the servers run or will run. The active document stands in for one that is lost."""
    before, revisions = ctx.state, projection.Revisions(ctx.catalogue)
    revisions.documents = {state.content.digest: state.document for state in (before, after)}
    if proposal is not None:
        revisions.differences[before.content.digest, proposal.document.digest] = proposal.plan.difference
        revisions.documents |= {
            one.digest: one.document for one in (proposal.document, proposal.staged) if one
        }
    targets = (_target(before), _target(after))
    pointers = (pointer for target in targets for pointer in (target.active, target.prepared) if pointer)
    revisions.digests = {number: before.records[number].digest for number in {one.runs for one in servers}}
    revisions.digests |= {pointer.revision: pointer.digest for pointer in pointers}
    prepared = after.prepared
    for number, digest in revisions.digests.items():
        if digest not in revisions.documents:
            body = prepared.body if prepared and prepared.record.digest == digest else await ctx.body(number)
            revisions.documents[digest] = before.document if body is None else await ctx.decoded(body)
    return revisions


def _instructions(
    ctx: context.RequestContext, target: objects.Target, active: model.Document
) -> projection.Instructions:
    """Return a target with the freezes that its commit adds."""
    wall = ctx.clock.wall()
    if target.window is not None:
        frozen = tuple(
            objects.Freeze(hold.until, (names.SiteName(hold.site),) if hold.site else ())
            for hold in holds.in_force(ctx.state.holds, wall, holds.FREEZE)
        )
        target = msgspec.structs.replace(target, window=msgspec.structs.replace(target.window, frozen=frozen))
    return projection.Instructions(target, active, ctx.state.document, wall)


def _activation(
    ctx: context.RequestContext, after: mic_state.State, change: conditions.Change
) -> projection.Instructions:
    """Return the target with which the rollout engine will activate a revision."""
    active, window = (
        objects.Pointer(change.revision, names.Digest("")),
        conditions.activated(ctx, after, change),
    )
    target = msgspec.structs.replace(_target(after), active=active, prepared=None, early=None, window=window)
    return _instructions(ctx, target, change.document)


async def _staged(
    ctx: context.RequestContext, after: mic_state.State, revisions: projection.Revisions
) -> projection.Staged | None:
    record, earlier = after.latest_rollout.in_progress, ctx.state.latest_rollout.in_progress
    if record is None or not record.steps or record.activated or after.prepared is None:
        return None
    number = record.version.revision
    difference = await plan.beside(after, revisions.difference, after.version.revision, number)
    document = document_source.Prepared(
        revisions.document(number), after.prepared.body, revisions.digests[number], (), ()
    )
    change = engine.change_of(record, transaction.Revision(document, difference, ""))
    is_new = earlier is None or earlier.id != record.id
    return projection.Staged(record, _activation(ctx, after, change), is_new)


async def _later_steps(
    ctx: context.RequestContext, after: mic_state.State, proposal: request.Proposal | None, *, is_staged: bool
) -> AsyncIterator[projection.Step]:
    """Yield the steps of the migration in progress that have not begun in the state `after`."""
    record, documents = after.latest_rollout.in_progress, after.latest_rollout.documents
    if record is None or record.migration is None or documents is None:
        return
    migration, steps = record.migration, () if proposal is None else proposal.migration_steps
    has_begun = is_staged or (bool(steps) and migration.done > 0)
    is_own = bool(steps) or (proposal is None and migration.back)
    if not steps:
        steps = (await engine.way_to(ctx, documents.ends(migration)[1], migration.stranded)).steps
    for number, step in enumerate(steps[has_begun:], migration.done + is_staged + 1):
        if step.plan is not None:
            revision = max(after.records) + number
            difference = step.plan.difference
            change = conditions.Change(
                revision, step.document, _of_active_roles(ctx, difference), record.policy
            )
            is_paused = record.state is not State.RUNNING or migration.done < migration.pause_after < number
            activation = _activation(ctx, after, change)
            yield projection.Step(number, step.document, difference, activation, is_own, is_paused)


def _of_active_roles(ctx: context.RequestContext, difference: diff.Difference) -> diff.Difference:
    """Leave out the roles that an earlier step adds. The conditions of a restart look up roles in the active document."""
    known = (
        change for change in difference.roles if change.old is None or change.role in ctx.state.expanded.roles
    )
    return msgspec.structs.replace(difference, roles=tuple(known))


# --- the result -------------------------------------------------------------------------------------------------------


def _grouped(found: Iterable[projection.Restart]) -> tuple[tuple[forecast.Restarts, ...], int]:
    """Group the restarts, earliest first. Also return the number of servers that the groups do not list."""
    alike: dict[tuple[projection.Timing, str, bool], list[projection.Restart]] = {}
    for restart in sorted(found, key=lambda one: (one.server.site, one.server.name)):
        alike.setdefault((restart.timing, restart.cause, not restart.server.online), []).append(restart)
    groups, room, left_out = [], limits.FORECAST_PROGRAMS, 0
    for timing, cause, offline in sorted(
        alike, key=lambda key: (key[0].order, key[2], _CAUSES.index(key[1]))
    ):
        members, listed = alike[timing, cause, offline], list[forecast.Server]()
        for one in members:
            room -= len(one.programs)
            if room >= 0 or not listed:
                listed.append(forecast.Server(one.server.name, one.server.site, one.programs))
        left_out += len(members) - len(listed)
        groups.append(
            forecast.Restarts(
                cause=cause,
                when=timing.when,
                at=timing.at,
                local_time=timing.local_time,
                window=timing.window,
                stage=timing.stage,
                step=timing.step,
                keep=timing.keep,
                offline=offline,
                waiting_revisions=tuple(sorted({n for one in members for n in one.waiting_revisions})),
                sites=tuple(dict.fromkeys(one.server.site for one in members)),
                server_count=len(members),
                program_count=sum(len(one.programs) for one in members),
                servers=tuple(listed),
            )
        )
    return tuple(groups), left_out


def _early(found: Sequence[projection.Restart], proposal: request.Proposal | None) -> forecast.Early | None:
    early = [one for one in found if one.cause == forecast.EARLY]
    if not early:
        return None
    changed = {one.server.site for one in found if one.is_changed}
    sites = {one.server.site for one in early} - changed
    instead = "" if proposal is None else _instead(proposal, {one.earlier_window for one in early})
    return forecast.Early(len(sites), len({one.server.name for one in early}), instead)


def _instead(proposal: request.Proposal, windows: set[str]) -> str:
    """Return the options with which a change leaves the servers waiting for these windows, if there are any."""
    if proposal.is_unchanged or proposal.stores_only_source:
        return ""
    is_upgrade = proposal.request.kind in {policy.Kind.UPGRADE, policy.Kind.UPGRADE_ROLLBACK}
    if not (is_upgrade or proposal.policy.stages):  # an upgrade affects every server
        return "--urgent"
    return shlex.join(("--window", *windows)) if len(windows) == 1 else ""
