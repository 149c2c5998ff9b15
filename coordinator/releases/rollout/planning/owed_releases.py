"""Keeps the controls of a release in force after its rollout has ended.

A rollout ends without its offline servers, and a later change can take its place while servers wait for their windows.
Its record then becomes an *owed release* (`rollout_store.Latest.owed`), which remains until the last server has started
the release. Until then, an operator can pause or abort the release, and a failure halts or reverts it;
`decide.decide_owed` makes that decision.
"""

from collections.abc import Iterable

import msgspec

from coordinator.releases.rollout.planning import conditions, faults
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, tracks
from coordinator.restarts import pending, server_lists
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Record, State
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import effective, objects, restarts

KEPT = 16  # a branch that stays offline for months must not keep a record of every release alive

_Health = decide.Health


def unstarted_servers(view: convergence.Convergence, record: Record, listed: Iterable[str]) -> list[names.ServerId]:
    """Return those of the `listed` servers that have not reported a revision with a release."""
    wanted = frozenset(listed)
    return [
        server
        for server, entry in view.targets.items()
        if entry.name in wanted
        and (ack := view.facts[server].ack) is not None
        and not record.is_contained_in(ack.version)
    ]


def from_rollout(
    view: convergence.Convergence, record: Record, unproven: Iterable[names.ServerId] = ()
) -> Record | None:
    """Return the owed release of a rollout that has just ended, or None if no server owes the release. `Observer` later
    finds the servers that the release does not affect. The `unproven` servers must stay healthy even if they have
    started it.
    """
    if record.state is not State.DONE or not record.activated or record.migration is not None:
        return None
    everyone = (entry.name for entry in view.targets.values())
    owing = {view.targets[server].name for server in unstarted_servers(view, record, everyone)}
    owing.update(
        one.name for server, one in view.targets.items() if view.facts[server].sync is convergence.Sync.APPLYING
    )
    owing.update(view.targets[server].name for server in unproven if server in view.targets)
    if not owing:
        return None
    return msgspec.structs.replace(
        record,
        state=State.RUNNING,
        reason="",
        step=len(record.steps) - 1,
        owing=tuple(sorted(owing)),
        restarts={},
        released_offline=(),
        exempt=(),
    )


def append_release(owed: tuple[Record, ...], record: Record) -> tuple[Record, ...]:
    """Add a release to the list. If the list is full, the oldest release that nobody has halted makes way."""
    running = [one for one in owed if not one.is_halted]
    dropped = running[: max(0, len(owed) + 1 - KEPT)]
    return (*(one for one in owed if one not in dropped), record)


async def mark_replaced_releases(ctx: context.RequestContext, state: mic_state.State) -> tuple[Record, ...]:
    """Return the owed releases of `state`, noting which of them its active document has replaced."""
    result = []
    for record in state.latest_rollout.owed:
        scope = await scopes.of_revision(tracks.context_for_release(ctx, record), record.own_revision)
        is_replaced = scope is not None and scope.is_replaced(state.expanded)
        result.append(msgspec.structs.replace(record, is_replaced=is_replaced))
    return tuple(result)


def _held_servers(
    ctx: context.RequestContext, state: mic_state.State, application: str = ""
) -> frozenset[names.ServerId]:
    """Return the servers that owe a paused or stopped release, or its part for one `application`. A paused release by
    site finishes the sites that it has begun.
    """
    result: set[names.ServerId] = set()
    for record in state.latest_rollout.owed:
        if not record.is_halted or record.is_replaced:
            continue
        if application and record.applications and application not in record.applications:
            continue
        view = tracks.context_for_release(ctx, record).convergence
        own = tracks.context_for_track(ctx, ctx.track, (application,)).convergence if application else view
        servers, begun = unstarted_servers(own, record, record.owing), set[str]()
        if record.finishes_begun_sites and record.state is State.PAUSED:
            acks = ((server, view.facts[server].ack) for server in record.servers if server in view.targets)
            begun = {view.targets[one].site for one, ack in acks if ack and record.is_contained_in(ack.version)}
        result.update(
            server
            for server in servers
            if view.targets[server].site not in begun
            and server not in record.exempt
            and not _gets_replacement(state, record, server, view.targets[server].site)
        )
    return frozenset(result)


def is_replaced_by(record: Record, successor: Record) -> bool:
    """Return whether a halted release holds no server back from a later release, because of the setting `replace`. A
    team's release replaces only the releases of its own section.
    """
    return (
        record.is_halted
        and successor.policy.has_replaced
        and not record.has_other_applications(successor.applications)
        and not (successor.policy.is_of_team and record.changes_shared_part)
        and record.own_revision < successor.first_version.revision
    )


def _gets_replacement(state: mic_state.State, record: Record, server: names.ServerId, site: names.SiteName) -> bool:
    staged, target = state.latest_rollout.staged, state.content.target
    if staged is None or target is None or not is_replaced_by(record, staged):
        return False
    return effective.is_reached_by_staged_rollout(target.content, server, site)


def required_hold(ctx: context.RequestContext, state: mic_state.State) -> objects.HeldServers:
    """Return the hold that the owed releases need, whatever the rollout in progress does."""
    return server_lists.hold(ctx, _held_servers(ctx, state))


def hold_for_passing_changes(
    ctx: context.RequestContext, state: mic_state.State, record: Record
) -> objects.HeldServers | None:
    """Return the hold of a halted rollout in progress that lets the changes which have passed it use their windows. It
    covers only the sites at which a server would start the rollout's own change, because the servers of a site follow
    each other to a new secret. Return None if no such change is waiting.
    """
    view, target = ctx.convergence, state.content.target
    if not (record.is_halted and record.first_revision and record.policy.window) or target is None:
        return None
    first = record.own_revision if record.activated else record.first_revision
    passing = {
        entry.version.revision
        for entry in state.rollouts.values()
        if first < entry.version.revision <= state.version.revision
        and set(entry.applications) <= set(record.applications or entry.applications)
    }
    waiting = pending.drop_started(ctx, pending.changes_of(ctx, state))
    if not any(owed.change.conditions.period and owed.change.revision in passing for owed in waiting):
        return None
    started = started_servers(view, record)
    entries = {server: view.targets[server] for server in record.servers if server in view.targets}
    may_finish = record.finishes_begun_sites and record.state is State.PAUSED
    begun = {entry.site for entry in entries.values() if may_finish and entry.name in started}
    sites = {
        entry.site
        for server, entry in entries.items()
        if entry.name not in started
        and (record.activated or effective.is_reached_by_staged_rollout(target.content, server, entry.site))
    } - begun
    return server_lists.hold(ctx, [server for server, entry in view.targets.items() if entry.site in sites])


def with_pending_changes(ctx: context.RequestContext, state: mic_state.State) -> objects.RestartPolicy | None:
    """Return the restart policy of `state` with a pending change for each held server that has none. A server obeys
    a hold only if its restart has conditions, and it checks each application separately.
    """
    changes, added = pending.changes_of(ctx, state), []
    is_joint = len(ctx.applications) > 1
    for own in tracks.each_application(ctx) if is_joint else (ctx,):
        name = "".join(own.applications) if is_joint else ""
        servers = frozenset(
            own.convergence.targets[server].name
            for server in _held_servers(ctx, state, name)
            if pending.running_revision(own, server) < state.version.revision
            and not pending.has_conditions(ctx, server, state, name)
        )
        change = objects.PendingChange(state.version.revision, objects.RestartConditions(), application=name)
        added += [pending.PendingChange(change, servers)] if servers else []
    if not added:
        return state.target.restart_policy
    return conditions.with_changes(state, (*changes, *added))


async def is_overwritten_untried(ctx: context.RequestContext, record: Record, wanted: expansion.Expanded) -> bool:
    """Return whether a document overwrites a value of a release that is still in the active document, and that no
    server has started.
    """
    scope = await scopes.of_revision(ctx, record.own_revision) if record.activated and record.steps else None
    if scope is None:
        return False
    started = started_servers(ctx.convergence, record)
    return any(map(started.isdisjoint, scope.servers_of_overwritten_values(ctx.state.expanded, wanted)))


def started_servers(view: convergence.Convergence, record: Record) -> frozenset[names.ServerName]:
    """Return the servers that have reported a revision with a release, whether or not the release affects them."""
    acks = ((entry.name, view.facts[server].ack) for server, entry in view.targets.items())
    return frozenset(name for name, ack in acks if ack is not None and record.is_contained_in(ack.version))


def resume_release(view: convergence.Convergence, record: Record, reason: str) -> Record:
    """Return a halted release in the running state. The failures that have stopped it no longer count."""
    waiting = sorted(view.targets[server].name for server in unstarted_servers(view, record, record.owing))
    owing = tuple(waiting) if record.state is State.STOPPED else record.owing
    return msgspec.structs.replace(record, state=State.RUNNING, reason=reason, owing=owing)


def without_finished_servers(record: Record, observed: decide.ObservedOwed) -> Record:
    """Return the record of an owed release without the servers that have finished."""
    owing = tuple(sorted((*observed.unstarted, *observed.unproven)))
    return msgspec.structs.replace(record, owing=owing, already_failing=observed.already_failing)


class Observer:
    """Observes the servers of the owed releases, and remembers since when each of them has been healthy."""

    is_per_track = True

    def __init__(self) -> None:
        self._healthy_since: dict[tuple[str, names.ServerId], float] = {}

    async def observe(self, ctx: context.RequestContext, record: Record) -> decide.ObservedOwed:
        view, now = ctx.convergence, ctx.clock.monotonic()
        attribution = await faults.attributor_for_rollout(ctx, record)
        scope = attribution.scope
        listed = frozenset(record.owing) if scope is None else scope.servers.intersection(record.owing)
        unstarted, unproven, failures = [], [], []
        for server in (one for one, entry in view.targets.items() if entry.name in listed):
            if not attribution.has_started(server):
                unstarted.append(view.targets[server].name)
            elif view.facts[server].links and server not in view.in_maintenance and server not in record.skipped:
                verdict = attribution.verdict(server, now)
                if not self._has_finished(record, server, verdict.health, now):
                    unproven.append(view.targets[server].name)
                if verdict.health is _Health.FAILED and await _is_blamed_on_release(ctx, record, server, verdict):
                    failures.append(_describe_failure(ctx, scope, server, verdict))
        return decide.ObservedOwed(
            tuple(unstarted),
            tuple(unproven),
            tuple(failures),
            has_rollout_in_progress=ctx.state.latest_rollout.in_progress is not None,
            already_failing=tuple(sorted(attribution.already_failing)),
        )

    def forget(self, record: Record) -> None:
        """Drop the timers of a release that has ended."""
        self._healthy_since = {key: at for key, at in self._healthy_since.items() if key[0] != record.id}

    def _has_finished(self, record: Record, server: names.ServerId, health: decide.Health, now: float) -> bool:
        if health is not _Health.HEALTHY:
            self._healthy_since.pop((record.id, server), None)
            return health is _Health.STILL_FAILING
        return now - self._healthy_since.setdefault((record.id, server), now) >= record.policy.healthy_s


async def _is_blamed_on_release(
    ctx: context.RequestContext, record: Record, server: names.ServerId, verdict: faults.ServerVerdict
) -> bool:
    """Return whether a failure counts against a release. It does not if a repair is on its way to the server, or if a
    later release, which has its own controls, changes the failed roles too.
    """
    restart = pending.restart_of(ctx, server)
    is_repairing = restart is not None and restarts.overrides_halt(restart.conditions)
    if is_repairing or ctx.convergence.facts[server].sync is convergence.Sync.APPLYING:
        return False
    ack, roles = ctx.convergence.facts[server].ack, set(verdict.roles)
    for later in ctx.state.latest_rollout.unfinished:
        is_started = bool(later.steps) and ack is not None and later.is_contained_in(ack.version)
        if is_started and later.own_revision > record.own_revision:
            scope = await scopes.of_revision(ctx, later.own_revision)
            roles.difference_update(() if scope is None else scope.roles)
    return bool(roles) or not verdict.roles


def _describe_failure(
    ctx: context.RequestContext,
    scope: scopes.Scope | None,
    server: names.ServerId,
    verdict: faults.ServerVerdict,
) -> decide.OwedFailure:
    entry = ctx.convergence.targets[server]
    reason = f"{entry.name} ({entry.site}): failed, {verdict.reason or ctx.convergence.reason(server)}"
    if scope is None or not verdict.roles:
        return decide.OwedFailure(reason, is_sole_cause=False)
    return decide.OwedFailure(
        reason, all(scope.role_keeps_revision_params(role, ctx.state.expanded) for role in verdict.roles)
    )
