"""Finds the servers that owe an urgent fix behind a later release, so that they can get the fix alone.

A server runs one whole revision. If it was offline during an urgent change, it would start that change only together
with the later release, in its window. The target therefore names the fix's own revision; see `earlier_revisions`.
"""

from collections.abc import Collection, Iterator, Mapping

from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import records as state_records
from coordinator.state import state as mic_state
from tiercast.api import problems
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import effective, restarts

PROBLEM = problems.URGENT_FIX


def postponed_servers(ctx: context.RequestContext, state: mic_state.State) -> dict[names.ServerId, int]:
    """Return the servers whose urgent fix would wait for a later change, each with the revision of the fix."""
    view, target, changes = ctx.convergence, state.target, pending.changes_of(ctx, state)
    fixing = set[str]().union(*(owed.servers for owed in changes if restarts.overrides_halt(owed.change.conditions)))
    result = {}
    for server, entry in view.targets.items() if fixing else ():
        if entry.name not in fixing or view.facts[server].ack is None:
            continue
        runs = pending.running_revision(ctx, server)
        wanted = max(target.active.revision, effective.running_revision(target, server, entry.site).revision)
        own = [
            one.change
            for one in changes
            if entry.name in one.servers and restarts.applies_to_switch(one.change, runs, wanted)
        ]
        fix = pending.postponed_fix(ctx, server, target, own)
        if fix and not _has_same_document(state, runs, fix):
            result[server] = fix
    return result


def passed_revisions(state: mic_state.State, applications: Collection[str], revision: int) -> list[int]:
    """If a revision has passed a staged release that is still in force, return the staged revisions from before it. The
    release has continued with the next revision, which a server that runs one of them must start instead.

    `state` is that of the whole system.
    """
    entries = state.rollouts.values()
    releases = [
        (one.first_version.revision, one.version.revision)
        for latest in state.tracks.values()
        if (one := latest.staged) and (not (applications and one.applications) or {*applications} & {*one.applications})
    ]
    releases += (
        (one.first_revision, one.version.revision)
        for one in entries
        if one.first_revision and tracks.affects_applications(one, applications) and not _is_undone(state, one)
    )
    first = min((first for first, last in releases if first < revision < last), default=revision)
    active = {one.version.revision for one in entries if one.state != convergence.RolloutState.ABORTED}
    return [one for one in range(first, revision) if one not in active and revision + 1 in state.records]


def _is_undone(state: mic_state.State, entry: state_records.Rollout) -> bool:
    """Return whether a release was aborted or reverted. The outcome `failed` alone may also mean that it has stayed."""
    outcomes = {entry.state, rollout_history.recorded_outcome(entry)}
    if convergence.RolloutState.FAILED not in outcomes:
        return not outcomes.isdisjoint((rollout_history.REVERTED, convergence.RolloutState.ABORTED))
    return restarts.has_undo(state.target, entry.version.revision)


def _has_same_document(state: mic_state.State, one: int, other: int) -> bool:
    records = state.records
    return one in records and other in records and records[one].digest == records[other].digest


def undeliverable_sites(ctx: context.RequestContext, state: mic_state.State) -> Mapping[names.SiteName, int]:
    """Return the sites that cannot get their urgent fix alone, each with the revision of the fix."""
    targets, postponed = ctx.convergence.targets, postponed_servers(ctx, state)
    return {targets[server].site: revision for server, revision in postponed.items() if revision not in state.records}


def open_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    """Yield a problem for each site that cannot get its urgent fix alone."""
    views = () if ctx.state.content.target is None else tracks.busy_contexts(ctx)
    single = (one for one in views if one.track or not one.applications)
    for site, revision in {
        key: value for one in single for key, value in undeliverable_sites(one, one.state).items()
    }.items():
        yield problems.OpenProblem(
            f"{PROBLEM}/{site}",
            PROBLEM,
            problems.WARNING,
            f"site {site} still lacks the urgent revision {revision}",
            "a later release delays the fix, whose own document is no longer stored",
            "tiercast rollout",
            site=site,
        )
