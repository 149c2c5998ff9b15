"""Applies `restart_gate` to the pending restarts that a site cannot evaluate on its own, whether or not a rollout is in
progress.

A site relay sees only the servers that are connected to it. The coordinator evaluates the replicas at other sites,
behind another relay, or at a site without a relay. It publishes its verdicts in the target: a *queued* server must
wait, and the turn of a *cleared* server has come. It also tells the sites about freezes.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from coordinator.releases.revisions import plan
from coordinator.releases.rollout.planning import replicas
from coordinator.request import context, health, tracks
from coordinator.restarts import pending, server_lists
from coordinator.state import failover, holds, records
from coordinator.state import state as mic_state
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, replica_sets, topology
from tiercast_core.propagation import convergence, restart_gate
from tiercast_core.propagation.protocol import activity, id_ranges, messages, objects, restarts

SKEW_S = 60.0  # a server whose window opens this soon may already be restarting by its own clock
DOCUMENTS_KEPT = 4  # the servers that restart at one time run few different revisions
_MISCOUNTED = "--keep may count replicas on servers that were never installed, because there are too many of those"

_Reason = restart_gate.Reason


class _Documents(dict[names.Digest, expansion.Expanded]):
    """Caches the expanded documents of the revisions that waiting servers run."""


class _YieldedTurns(dict[names.ServerId, int]):
    """The servers that have given up their turn because of `restart_when`, each with the revision that it awaited."""

    is_per_track = True


def describe_replica_wait(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Return which replicas a connected server's pending restart waits for or does without, or an empty string."""
    text = ctx.rollout_progress.replica_notes.get(server, "")
    return text if text and ctx.convergence.is_waiting_for_window(server) else ""


async def update_restart_policy(
    ctx: context.RequestContext, state: mic_state.State, restart_policy: objects.RestartPolicy
) -> objects.RestartPolicy:
    """Return the restart policy of `state` with the current freezes, and with the queued and the cleared servers."""
    owing, view = pending.restarts_by_server(ctx, state), ctx.convergence
    sites = {view.targets[server].site for server in owing}
    if state.holds is not ctx.state.holds:  # a site gets a new name, which the view does not have yet
        sites.update(state.document.sites)
    frozen = _relevant_freezes(holds.unexpired_holds(state.holds, ctx.clock.wall(), holds.FREEZE), sites)
    restart_policy = msgspec.structs.replace(restart_policy, frozen=frozen, cleared=restart_policy.cleared or ())
    if not ctx.settled:
        return restart_policy
    in_turn = [server for server, owed in owing.items() if owed.conditions.keep]
    uninstalled = _uninstalled_servers(ctx, state) if in_turn else frozenset()
    restart_policy = _with_uninstalled(ctx, state, restart_policy, uninstalled)
    gate = _SchedulingPass(ctx, state, restart_policy, owing)
    await gate.prepare()
    queued = gate.queue()
    cleared = gate.clear(queued)
    notes = ctx.rollout_progress.replica_notes = dict(gate.notes)
    for server in in_turn if restart_policy.uninstalled_among(uninstalled) != uninstalled else ():
        notes[server] = "; ".join(filter(None, (notes.get(server), _MISCOUNTED)))
    # The other cleared servers follow when these have restarted.
    restart_policy = msgspec.structs.replace(restart_policy, cleared=tuple(sorted(cleared)[: limits.EARLY_SERVERS]))
    return _with_queue(ctx, restart_policy, sorted(queued))


def _uninstalled_servers(ctx: context.RequestContext, state: mic_state.State) -> frozenset[names.ServerName]:
    """Return the servers with roles that have never connected."""
    targets = ctx.convergence.targets
    installed = {entry.name for server, entry in targets.items() if health.has_ever_connected(ctx, server)}
    return frozenset(name for name, roles in state.expanded.by_server.items() if roles) - installed


def _with_uninstalled(
    ctx: context.RequestContext,
    state: mic_state.State,
    restart_policy: objects.RestartPolicy,
    uninstalled: Collection[names.ServerName],
) -> objects.RestartPolicy:
    """Write the servers that have never connected into a restart policy. If neither their names nor their ranges fit,
    the policy lists only some of them.
    """
    listed = tuple(server_lists.fitting_prefix(ctx, sorted(uninstalled)))
    if len(listed) < len(uninstalled):
        known = (*state.document.servers, *(entry.name for entry in ctx.convergence.targets.values()))
        if len(ranges := id_ranges.encode(uninstalled, known)) <= server_lists.share_bytes(ctx):
            return msgspec.structs.replace(restart_policy, uninstalled=(), uninstalled_ranges=ranges)
    return msgspec.structs.replace(restart_policy, uninstalled=listed, uninstalled_ranges=b"")


def _with_queue(
    ctx: context.RequestContext, restart_policy: objects.RestartPolicy, queued: Sequence[names.ServerId]
) -> objects.RestartPolicy:
    """Write the queue into a restart policy. A long queue becomes `id_ranges`."""
    if len(queued) <= limits.EARLY_SERVERS:
        return msgspec.structs.replace(restart_policy, queued=tuple(queued), queued_ranges=b"")
    ranges = id_ranges.encode(queued, ctx.convergence.targets)
    return msgspec.structs.replace(restart_policy, queued=(), queued_ranges=ranges)


def _relevant_freezes(freezes: Iterable[records.Hold], owing: Collection[names.SiteName]) -> tuple[objects.Freeze, ...]:
    by_end: dict[float, list[names.SiteName]] = {}
    for hold in freezes if owing else ():
        if not hold.site or hold.site in owing:
            by_end.setdefault(hold.until, []).append(names.SiteName(hold.site))
    return tuple(
        objects.Freeze(end, tuple(sorted(sites)) if all(sites) else ()) for end, sites in sorted(by_end.items())
    )


class _SchedulingPass:
    """One pass over the connected servers that owe a restart with `keep`."""

    def __init__(
        self,
        ctx: context.RequestContext,
        state: mic_state.State,
        restart_policy: objects.RestartPolicy,
        owing: Mapping[names.ServerId, pending.Restart],
    ) -> None:
        self._ctx, self._state, self._view = ctx, state, ctx.convergence
        self._restart_policy = msgspec.structs.replace(
            restart_policy, hold=restart_policy.hold.union(tracks.held_by_other_track(ctx))
        )
        acks = {server: self._view.facts[server].ack for server in owing if self._view.facts[server].links}
        self._acks = {server: ack for server, ack in acks.items() if ack is not None}
        self._owing = {
            server: owing[server]
            for server in self._acks
            if owing[server].conditions.keep and server not in restart_policy.exempt
        }
        self._reasons = {server: restarts.wait_reason(self._acks[server]) for server in self._owing}
        self._removed_sites: dict[names.ServerId, model.Document] = {}
        """For each server of a removed site, the document that it runs, which still has the site's time zone."""
        self._due = {server for server in self._owing if self._waits_only_for_replicas(server)}
        self._degraded = _degraded_sites(self._view) if self._owing else set()
        self._unseen = _sites_relay_cannot_see(self._view, state.expanded) | self._degraded if self._owing else set()
        self._restarts: dict[names.ServerId, restart_gate.Restart] = {}
        self._guarded: dict[names.ServerId, set[str]] = {}
        """For each server, the replica sets of which its relay keeps enough replicas up for the whole system."""
        self._losing = set[names.ServerId]()
        """The servers whose restart removes a replica; see `replica_sets.is_losing_replica`."""
        self._budget = restart_gate.DisruptionBudget()
        self.notes: dict[names.ServerId, str] = {}

    def _is_unblocked(self, server: names.ServerId, wall: float | None = None) -> bool:
        """Return whether no freeze, halted rollout, shared secret or, at the time `wall`, window delays a server."""
        entry = self._view.targets[server]
        owed = self._owing[server].conditions
        document = self._removed_sites.get(server, self._state.document)
        situation = restart_gate.situation(self._restart_policy, owed, server, (entry.site,), document, wall)
        verdict = restart_gate.may_restart(restart_gate.Restart(entry.name, entry.site, owed), situation)
        return isinstance(verdict, restart_gate.RestartAllowed) and self._reasons[server] is not _Reason.SECRET

    def _waits_only_for_replicas(self, server: names.ServerId) -> bool:
        """Return whether a server waits for nothing but other replicas. Only the server knows if its window is open."""
        is_in_window = self._acks[server].code in {messages.TURN_PENDING, messages.REPLICAS_DOWN}
        return (is_in_window or not self._owing[server].conditions.period) and self._is_unblocked(server)

    async def prepare(self) -> None:
        """Look up what each restart stops. While no server is due, only sites with an offline server matter."""
        for server, owed in self._owing.items():
            entry = self._view.targets[server]
            if self._due or entry.site in self._degraded:
                running = _revision_with_running_document(self._ctx, self._state, server)
                current = await expanded_revision(self._ctx, self._state, running)
                wanted = await expanded_revision(self._ctx, self._state, owed.revision)
                stops = _stopped_replicas(self._ctx, self._state, entry.name, current, wanted)
                keep = replica_sets.min_available(("", entry.site), owed.conditions.keep, owed.conditions.keep_per)
                if replica_sets.is_losing_replica(current, wanted, entry.name, keep):
                    self._losing.add(server)
                if entry.site not in self._state.document.sites:
                    self._removed_sites[server] = current.document
                self._restarts[server] = restart_gate.Restart(entry.name, entry.site, owed.conditions, stops)
                self._guarded[server] = self._relay_protected_sets(self._restarts[server], wanted)
        sets = {name for restart in self._restarts.values() for _, name in restart.stops}
        self._budget = replicas.restart_budget(self._ctx, sets, self._state.expanded, self._owing)

    def _relay_protected_sets(self, restart: restart_gate.Restart, wanted: expansion.Expanded) -> set[str]:
        """Return the sets for which one replica suffices, and of which the site has another one. Queueing a server for
        these sets would only make it depend on its line.
        """
        if restart.site in self._unseen or (restart.conditions.keep, restart.conditions.keep_per) != (1, ""):
            return set()
        return {name for _, name in restart.stops if any(replica_sets.others_at_site(wanted, restart.server, name))}

    def _without_protected_stops(self, server: names.ServerId) -> restart_gate.Restart:
        restart = self._restarts[server]
        stops = tuple(stop for stop in restart.stops if stop[1] not in self._guarded[server])
        return msgspec.structs.replace(restart, stops=stops)

    def _spend(self, server: names.ServerId) -> None:
        """Count a server's replicas as restarting, except for the last one that its relay keeps up."""
        restart = self._restarts[server]
        at_site = msgspec.structs.replace(restart, conditions=objects.RestartConditions("", 1, replica_sets.SITE))
        kept = self._guarded[server] & {one.replica_set for one in self._budget.shortfalls(at_site)}
        self._budget.record_allowed_restart(
            msgspec.structs.replace(restart, stops=tuple(stop for stop in restart.stops if stop[1] not in kept))
        )

    def _is_removed(self, server: names.ServerId) -> bool:
        """Return whether the document no longer has the server, so that its relay cannot find the other replicas."""
        return topology.placement_of(self._state.document, self._view.targets[server].name) is None

    def _verdict(self, server: names.ServerId) -> restart_gate.RestartAllowed | restart_gate.Wait:
        """Evaluate a restart, but leave the count within a site to a relay that sees the whole site."""
        restart = self._without_protected_stops(server)
        if restart.site not in self._unseen and not self._is_removed(server):
            if restart.conditions.keep_per == replica_sets.SITE:
                return restart_gate.RestartAllowed()
            system_wide = msgspec.structs.replace(restart.conditions, keep_per=replica_sets.SYSTEM)
            restart = msgspec.structs.replace(restart, conditions=system_wide)
        return self._budget.verdict(restart)

    def _must_wait(self, server: names.ServerId) -> bool:
        match self._verdict(server):
            case restart_gate.Wait(subject=subject):
                self.notes[server] = f"its restart waits for {subject}"
                return True
            case restart_gate.RestartAllowed(shortfalls):
                if shortfalls:
                    self.notes[server] = f"its restart {shortfalls[0]}"
                return False

    def _postpones_return(self, server: names.ServerId) -> bool:
        """Return whether a canary reports that it leaves a withdrawn revision only after a window or a freeze. That
        happens if the revision has changed none of its roles, or if its agent is older. Such a server must not use up
        the budget in the meantime, so it stays queued until it reports that it may restart.
        """
        owed = self._owing[server]
        return (
            owed.conditions.kind == restarts.REVERT
            and self._reasons[server] in {_Reason.WINDOW, _Reason.FREEZE}
            and restarts.awaited_revision(self._acks[server]) >= owed.revision
            and bool(self._without_protected_stops(server).stops)
        )

    def queue(self) -> set[names.ServerId]:
        """Let as many servers restart as `keep` allows, and return the others. Standbys go before active instances, and
        servers that are removed or lose a replica go last.

        A server that would wait for an offline replica is queued before its window opens. A server whose program
        postpones the restart goes to the end of the queue, once for each revision. Its turn passes to another server
        only after it has acknowledged that, because the program may agree at any moment.
        """
        queued = {
            server
            for server, restart in self._restarts.items()
            if server not in self._due and restart.site in self._degraded and self._must_wait(server)
        }
        instances = self._ctx.component(failover.FailoverState).instances
        active = {server for (server, _), status in instances.items() if status == activity.ACTIVE}
        waiting = set(filter(self._restart_policy.is_queued, self._due))
        yielded = self._ctx.component(_YieldedTurns)

        def position(one: names.ServerId) -> tuple[bool, bool, bool, bool, str]:
            name, is_last = self._view.targets[one].name, yielded.get(one) == self._owing[one].revision
            has_waited = one in waiting and self._reasons[one] is not _Reason.BUSY
            return self._is_removed(one) or one in self._losing, has_waited, name in active, is_last, name

        for server in sorted(self._due, key=position):
            restart, revision = self._restarts[server], self._owing[server].revision
            if self._postpones_return(server) or self._must_wait(server):
                queued.add(server)
                continue
            self._spend(server)
            may_yield = bool(waiting and restart.stops) and yielded.get(server) != revision
            if self._reasons[server] is _Reason.BUSY and (server in waiting or may_yield):
                yielded[server] = revision
                queued.add(server)
        return queued

    def clear(self, queued: Collection[names.ServerId]) -> set[names.ServerId]:
        """Return the servers that may restart, and that wait for a turn or for replicas which their site cannot see."""
        granted = self._due.difference(queued)
        cleared = granted.intersection(self._restart_policy.cleared or ())
        asking = [one for one in granted - cleared if self._reasons[one] in {_Reason.TURN, _Reason.KEEP}]
        if not asking:
            return cleared
        wall = self._ctx.clock.wall()
        opening = {
            server
            for server in self._restarts.keys() - self._due - set(queued)
            if self._is_unblocked(server, wall) or self._is_unblocked(server, wall + SKEW_S)
        }
        for server in opening:  # their reports may still be on the way
            self._spend(server)
        absent = self._restart_policy.uninstalled_among(self._state.expanded.by_server)
        installed = replica_sets.without_servers(self._state.expanded, absent)
        layout = replica_sets.ReplicaDistribution(installed, self._restart_policy.promoted)
        unfinished = {
            self._view.targets[server].name
            for server in (self._due | opening) - self._losing
            if self._reasons[server] is not _Reason.BUSY and server not in self._ctx.component(_YieldedTurns)
        }
        unfinished.update(
            entry.name
            for server, entry in self._view.targets.items()
            if self._view.facts[server].sync is convergence.Sync.APPLYING
        )
        # A server that loses a replica goes last, unless the others wait for their relay, possibly because of that
        # server.
        restarting_sites = {
            self._restarts[server].site
            for server in (self._due | opening) - self._losing
            if server in queued or self._reasons[server] is not _Reason.KEEP
        }
        return cleared | {
            server
            for server in asking
            if self._needs_clearance(self._restarts[server], layout)
            and not (server in self._losing and self._restarts[server].site in restarting_sites)
            and unfinished.isdisjoint(layout.standbys.get(self._restarts[server].server, ()))
            and isinstance(self._verdict(server), restart_gate.RestartAllowed)
        }

    def _needs_clearance(self, restart: restart_gate.Restart, layout: replica_sets.ReplicaDistribution) -> bool:
        owed, sets = restart.conditions, {name for _, name in restart.stops}
        return restart.site in self._unseen or bool(
            owed.period and not layout.is_local(restart.server, sets, owed.keep, owed.keep_per)
        )


def _degraded_sites(view: convergence.Convergence) -> set[str]:
    """Return the sites that have a server which is offline or in maintenance."""
    return {entry.site for server, entry in view.targets.items() if replicas.is_offline(view, server)}


def _sites_relay_cannot_see(view: convergence.Convergence, expanded: expansion.Expanded) -> set[str]:
    """Return the sites whose servers are not all connected through the same relay."""
    links: dict[str, set[names.LinkId]] = {}
    unseen = set[str]()
    for server, entry in view.targets.items():
        facts = view.facts[server]
        if entry.site not in links and not topology.site_relays(expanded, entry.name):
            unseen.add(entry.site)
        links.setdefault(entry.site, set()).update(facts.links)
    return unseen | {site for site, used in links.items() if len(used) > 1}


def _revision_with_running_document(ctx: context.RequestContext, state: mic_state.State, server: names.ServerId) -> int:
    """Return a revision with the document that a server runs, or 0. Only the digest identifies a document from before a
    recovery.
    """
    ack = ctx.convergence.facts[server].ack
    if (revision := pending.running_revision(ctx, server)) or ack is None:
        return revision
    return max((number for number, one in state.records.items() if one.digest == ack.digest), default=0)


def _stopped_replicas(
    ctx: context.RequestContext,
    state: mic_state.State,
    name: names.ServerName,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
) -> tuple[tuple[names.RoleName, str], ...]:
    """Return the replicas that a restart stops. The budget knows a renamed replica by its new name, so that is
    included.
    """
    stops = replica_sets.changing_roles(current, wanted, name)
    if ctx.applications:
        is_own = applications.membership_predicate(current.document, state.document, ctx.applications)
        stops = tuple(stop for stop in stops if is_own(current.roles[stop[0]]))
    vacated = {replica_set for role, replica_set in stops if role not in wanted.roles}
    added = (role for role in wanted.by_server.get(name, ()) if vacated and role.name not in current.roles)
    successors = ((role.name, replica_sets.name_of(wanted, role)) for role in added)
    return (*stops, *(one for one in successors if one[1] in vacated))


async def expanded_revision(ctx: context.RequestContext, state: mic_state.State, revision: int) -> expansion.Expanded:
    """Return the expanded document of a revision. The active document stands in for one that is not stored."""
    record, cache = state.records.get(revision), ctx.component(_Documents)
    if record is None or record.digest == state.content.digest:
        return state.expanded
    if record.digest == ctx.state.content.digest:
        cache[record.digest] = ctx.state.expanded
    elif record.digest not in cache:
        document = await ctx.document(revision)
        if document is None:
            return state.expanded
        cache[record.digest] = await plan.run_in_thread_if_large(state, expansion.expand, document)
    found = cache[record.digest] = cache.pop(record.digest)
    while len(cache) > DOCUMENTS_KEPT:
        del cache[next(iter(cache))]
    return found
