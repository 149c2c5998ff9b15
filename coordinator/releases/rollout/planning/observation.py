"""Collects the state of the servers, from which `decide` chooses the next action of a rollout."""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator

import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.migration import admin_endpoints as migration_admin_endpoints
from coordinator.releases.migration import api_handover, observe
from coordinator.releases.revisions import plan, prepare_status, returning
from coordinator.releases.rollout.planning import faults, owed_releases, replicas, restart_queue, withdrawn_changes
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state import holds, rollout_record
from coordinator.state.rollout_record import Record
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document.changes import diff
from tiercast_core.document.migration import admin_endpoints, kinds, steps
from tiercast_core.propagation import convergence, restart_gate, role_states, server_facts
from tiercast_core.propagation.protocol import effective, messages, restarts

CHECK_S = 30.0  # a server that has not checked the revision by then is evaluated by how it runs the revision
RETURN_S = 120.0  # a canary that cannot get its turn may need the new release for that
PLANNING_SHARE = 10  # planning for thousands of servers is slow, so it gets at most a tenth of the time

_Sync, _Health = convergence.Sync, decide.Health
_HEALTH = {
    _Sync.REVERTED: _Health.FAILED,
    _Sync.STRANDED: _Health.FAILED,
    _Sync.LOST: _Health.LOST,
    _Sync.MAINTENANCE: _Health.MAINTENANCE,
}

Check = Callable[[context.RequestContext, Record, decide.Observed], Awaitable[decide.Wait | decide.Stop | None]]


def is_released_to_server(ctx: context.RequestContext, record: Record, server: names.ServerId) -> bool:
    """Return whether a server has been instructed to run the revision of this rollout."""
    target, entry = ctx.state.content.target, ctx.convergence.targets.get(server)
    if record.activated or target is None or entry is None or not record.in_progress:
        return record.activated
    return effective.is_reached_by_staged_rollout(target.content, server, entry.site)


def _wait_code(ctx: context.RequestContext, server: names.ServerId, ack: messages.AckState | None) -> str:
    """Return the code of a server's last ack, unless that ack reports a window that no longer applies to the server."""
    if ack is None:
        return ""
    if restarts.wait_reason(ack) is restarts.Reason.WINDOW:
        restart = pending.restart_of(ctx, server)
        if restart is not None and not restart.conditions.period:
            return messages.TURN_PENDING
    return ack.code


class Observer:
    """Collects the state of the servers for rollout decisions. The observer remembers how long each server has been
    healthy, and caches the migration planner's last result.
    """

    is_per_track = True

    def __init__(self) -> None:
        self._version = self._first_version = names.NO_VERSION
        self._earlier_s: dict[names.ServerId, float] = {}
        """How long each server had been healthy when a change that does not affect it passed the rollout."""
        self._healthy_since: dict[names.ServerId, float] = {}
        self._healthy_s: dict[names.ServerId, float] = {}
        self._downloading_at: dict[names.ServerId, float] = {}
        self._updating_at: dict[names.ServerId, float] = {}
        """Since when each server has been updating without a change of its own state, which `Facts.since`
        would show.
        """
        self._planned: tuple[object, int, steps.Outcome] | None = None
        self._plan_again_at = -math.inf
        self._handover: api_handover.Handover | None = None

    async def observe(self, ctx: context.RequestContext, record: Record) -> decide.Observed:
        """Return the observed state of a rollout in progress."""
        progress = ctx.rollout_progress
        restart_policy = None if ctx.state.content.target is None else ctx.state.content.target.content.restart_policy
        observed = decide.Observed(
            settled=ctx.settled,
            since=progress.since,
            confirm_by=progress.confirm_by,
            hold=None if restart_policy is None else restart_policy.hold,
            owed_hold=owed_releases.required_hold(ctx, ctx.state),
            narrowed_hold=owed_releases.hold_for_passing_changes(ctx, ctx.state, record),
            all_servers=frozenset(ctx.convergence.targets if record.is_halted and record.finishes_begun_sites else ()),
        )
        if record.migration is not None and record.is_halted:
            self._handover_for(record).note_halt(record)
        if not ctx.settled:
            return observed
        if record.current is not None:
            observed = await self._with_servers(ctx, record, observed)
        elif record.state is rollout_record.State.RUNNING:
            observed = msgspec.structs.replace(observed, next_step=await self._next_step(ctx, record))
        is_out = record.activated and record.current is not None and not record.policy.window
        for check in () if is_out else PRECONDITIONS:
            if blocked := await check(ctx, record, observed):
                return msgspec.structs.replace(observed, blocked=blocked)
        if isinstance(step := observed.next_step, steps.Step):
            return msgspec.structs.replace(observed, next_step=await self._handover_for(record).delay(ctx, step))
        return observed

    def _handover_for(self, record: Record) -> api_handover.Handover:
        if self._handover is None or not self._handover.is_for(record):
            self._handover = api_handover.Handover(record)
        return self._handover

    async def _with_servers(
        self, ctx: context.RequestContext, record: Record, observed: decide.Observed
    ) -> decide.Observed:
        if record.version != self._version:
            await self._follow(ctx, record)
        attribution, now = await faults.attributor_for_rollout(ctx, record), ctx.clock.monotonic()
        view, skipped, unawaited = ctx.convergence, frozenset(record.skipped), frozenset(record.skipped_until_start)
        frozen = freezes.frozen_sites(ctx) if record.policy.skip_frozen and record.migration is None else ()
        counted = await _replicas(ctx, record)
        ready: dict[names.ServerName, list[restart_gate.Replica]] = {}
        for replica in counted:
            if replica.health in {restart_gate.Health.READY, restart_gate.Health.RESTARTING}:
                ready.setdefault(replica.server, []).append(replica)
        target = ctx.state.content.target
        restart_policy = None if target is None else target.content.restart_policy
        servers = {}
        on_probation = frozenset(record.steps[record.step].servers).difference(record.released_offline)
        for server in filter(view.targets.__contains__, record.servers):
            entry, facts = view.targets[server], view.facts[server]
            is_exempt = server in skipped or entry.site in frozen
            # A skipped or frozen server can still prove its stage.
            actual = _verdict(view, server, attribution, now, is_active=record.activated)
            is_exempt |= actual.health is _Health.WAITING and server in unawaited
            health = _Health.MAINTENANCE if is_exempt else actual.health
            released = is_released_to_server(ctx, record, server)
            is_exposed = released and server in on_probation and not view.is_waiting_for_window(server)
            if is_exposed and health is _Health.OFFLINE and _left_before_ready(facts, record):
                health = _Health.LOST  # the previous coordinator saw it disconnect
            is_healthy = health is _Health.HEALTHY
            reasons = (
                ()
                if is_healthy
                else (actual.reason or view.reason(server), restart_queue.describe_replica_wait(ctx, server))
            )
            servers[server] = decide.Server(
                server,
                entry.name,
                entry.site,
                health,
                "; ".join(filter(None, reasons)),
                self._updating_since(server, actual.health, facts, now),
                released,
                self._time_healthy(server, actual.health, facts, now) if released else None,
                _replicas_to_stop(record.restarts.get(server, ()), ready.get(entry.name, ())),
                _has_started(facts, record),
                restart_policy is not None and restart_policy.is_queued(server),
                _wait_code(ctx, server, facts.ack),
                _absence(facts, actual.health, is_exposed=is_exposed),
            )
        earlier = tuple(sorted(attribution.already_failing))
        return msgspec.structs.replace(observed, servers=servers, replicas=counted, already_failing=earlier)

    async def _follow(self, ctx: context.RequestContext, record: Record) -> None:
        """Restart the stage's timers for a new revision. If a change has passed the rollout, the servers that it does
        not affect keep their time.
        """
        is_passed = record.first_version == self._first_version
        passing = await scopes.of_revision(ctx, ctx.state.version.revision) if is_passed else None
        if is_passed and tracks.application_names(ctx.state) and ctx.state.last_change <= self._version:
            passing = scopes.Scope(diff.Difference())  # only other applications have changed
        targets = ctx.convergence.targets
        self._earlier_s = {
            server: healthy_s
            for server, healthy_s in (self._earlier_s | self._healthy_s).items()
            if passing is not None and server in targets and targets[server].name not in passing.servers
        }
        self._version, self._first_version = record.version, record.first_version
        self._healthy_since, self._healthy_s = {}, {}

    def _updating_since(
        self, server: names.ServerId, health: decide.Health, facts: convergence.Facts, now: float
    ) -> float:
        """Return the time from which the server's deadline for becoming ready is measured. Time that the server
        spends downloading artifacts or stopping a program is excluded.
        """
        if server_facts.is_downloading(facts) or role_states.is_draining(facts.ack):
            self._downloading_at[server] = now
        since = facts.since
        if health is _Health.UPDATING and facts.sync in {_Sync.CONVERGED, _Sync.FAILED}:
            since = self._updating_at.setdefault(server, now)
        else:
            self._updating_at.pop(server, None)
        return max(since, self._downloading_at.get(server, -math.inf))

    def _time_healthy(
        self, server: names.ServerId, health: decide.Health, facts: convergence.Facts, now: float
    ) -> float | None:
        if health is _Health.HEALTHY:
            since = facts.since if facts.sync is _Sync.CONVERGED else self._healthy_since.setdefault(server, now)
            healthy_s = self._earlier_s.get(server, 0.0) + now - since
            self._healthy_s[server] = max(self._healthy_s.get(server, 0.0), healthy_s)
        else:
            self._healthy_since.pop(server, None)
            if health in {_Health.UPDATING, _Health.FAILED, _Health.STILL_FAILING}:
                self._healthy_s.pop(server, None)
            if health is not _Health.UPDATING or facts.done:  # otherwise the server only takes the new revision
                self._earlier_s.pop(server, None)
        return self._healthy_s.get(server)

    async def _next_step(self, ctx: context.RequestContext, record: Record) -> steps.Outcome:
        """Ask the migration planner for the next step. The planner runs immediately after a change that may
        satisfy a precondition, and otherwise at a limited rate.
        """
        migration = record.migration
        documents = ctx.state.latest_rollout.documents
        view = ctx.convergence
        if migration is None or documents is None:
            return steps.Done()
        access, index = ctx.component(migration_admin_endpoints.EndpointUsage), view.index
        is_followed = admin_endpoints.waits_for_clients(ctx.rollout_progress.waiting.gates)
        situation = (
            migration,
            ctx.state.version,
            view.summary.state,
            access.endpoints,
            is_followed and access.followed_at,
        )
        if self._planned is not None and self._planned[0] == situation:
            _, seen_index, outcome = self._planned
            depends_on_servers_only = isinstance(outcome, steps.Wait) and not any(g.closed for g in outcome.gates)
            is_recent = not isinstance(outcome, steps.Step) and ctx.clock.monotonic() < self._plan_again_at
            if is_recent or (depends_on_servers_only and seen_index == index):
                return outcome
        _, destination = documents.ends(migration)
        observed = await observe.observe(ctx, destination, frozenset(migration.stranded))
        observed = msgspec.structs.replace(observed, is_just_aborted=migration.back and not migration.done)
        started = ctx.clock.monotonic()
        outcome = await plan.run_in_thread_if_large(
            ctx.state, steps.next_step, ctx.state.document, destination, observed
        )
        if (
            isinstance(outcome, steps.Refused)
            and returning.may_pass_after_reconnect(outcome.refusals)
            and returning.reconnecting_servers(ctx)
        ):
            gate = kinds.Precondition(
                "the servers have reconnected",
                tuple(sorted(returning.reconnecting_servers(ctx))),
                "they disconnected moments ago",
            )
            outcome = steps.Wait((gate,))
        self._planned = situation, index, outcome
        self._plan_again_at = started + (1 + PLANNING_SHARE) * (ctx.clock.monotonic() - started)
        return outcome


def _has_started(facts: convergence.Facts, record: Record) -> bool:
    return facts.ack is not None and facts.ack.version == record.version


def _verdict(
    view: convergence.Convergence,
    server: names.ServerId,
    attribution: faults.FailureAttributor,
    now: float,
    *,
    is_active: bool,
) -> faults.ServerVerdict:
    facts = view.facts[server]
    if server in view.in_maintenance or view.keeps_newer_revision(server):
        return faults.ServerVerdict(_Health.MAINTENANCE)
    if facts.links and view.is_waiting_for_window(server):
        # An earlier revision counts only if it has the release, and the wait is for a later change. Once the release
        # is active, its rollout has no reason to wait for that change.
        own = attribution.verdict(server, now) if attribution.has_started(server) else None
        if own is not None and (own.health is _Health.FAILED or (is_active and own.health is _Health.HEALTHY)):
            return own
        return faults.ServerVerdict(_Health.WAITING)
    if facts.sync in {_Sync.CONVERGED, _Sync.FAILED}:
        if view.expected.is_reached_by_staged_rollout(server) and not attribution.has_started(
            server
        ):  # it runs an urgent fix first
            return faults.ServerVerdict(_Health.WAITING)
        return attribution.verdict(server, now)
    return faults.ServerVerdict(_HEALTH.get(facts.sync, _Health.UPDATING if facts.reachable else _Health.OFFLINE))


def _absence(facts: convergence.Facts, health: decide.Health, *, is_exposed: bool) -> decide.Absence | None:
    """Say how a server has gone offline, if the revision was sent to it before that."""
    if facts.links or not is_exposed or health not in {_Health.LOST, _Health.OFFLINE}:
        return None
    is_announced = facts.ack is not None and facts.ack.code == messages.SHUTTING_DOWN
    return decide.Absence.SHUT_DOWN if is_announced else decide.Absence.SILENT


def _left_before_ready(facts: convergence.Facts, record: Record) -> bool:
    """Return whether an offline server disconnected before it became ready on the revision of this rollout."""
    was_ready = (
        facts.ack is not None and facts.ack.version == record.version and facts.ack.level >= messages.Level.READY
    )
    return not (was_ready or facts.silent)


async def _replicas(ctx: context.RequestContext, record: Record) -> tuple[restart_gate.Replica, ...]:
    """Return the replicas that matter while the rollout releases its revision in batches. With a window, the servers
    get the revision together, and `restart_queue` watches their replicas.
    """
    if not (record.policy.keep and record.restarts) or record.policy.window or record.activated:
        return ()
    wanted = await restart_queue.expanded_revision(ctx, ctx.state, record.version.revision)
    view = ctx.convergence

    def not_ready(server: names.ServerId) -> frozenset[names.RoleName] | None:
        facts, released = view.facts[server], is_released_to_server(ctx, record, server)
        if released and view.is_waiting_for_window(server):
            return None  # it is about to restart
        is_untouched = facts.sync is _Sync.FAILED and not released and not _has_started(facts, record)
        return replicas.unready_roles(facts, is_untouched=is_untouched)

    sets = {name for restarted in record.restarts.values() for name in restarted}
    counted = replicas.list_replicas(ctx, sets, ctx.state.expanded, not_ready)
    started = {
        view.targets[one].name
        for one in record.restarts
        if one in view.targets and is_released_to_server(ctx, record, one)
    }
    # The revision may remove or rename a replica, so the replicas of these servers come from the new document.
    return (
        *_with_owed_restarts(view, (one for one in counted if one.server not in started)),
        *(one for one in replicas.list_replicas(ctx, sets, wanted, not_ready) if one.server in started),
    )


def _with_owed_restarts(
    view: convergence.Convergence, counted: Iterable[restart_gate.Replica]
) -> Iterator[restart_gate.Replica]:
    """Count a replica as restarting if its server may get its turn for an earlier change at any moment.

    The same applies while its server applies an urgent change. That server is not ready, but the replica may still
    serve, whereas a replica that is down could restart without regard to `keep`.
    """
    applying = {entry.name for one, entry in view.targets.items() if view.facts[one].sync is _Sync.APPLYING}
    due = {
        entry.name
        for server, entry in view.targets.items()
        if view.is_waiting_for_window(server)
        and (ack := view.facts[server].ack) is not None
        and ack.code in {messages.TURN_PENDING, messages.REPLICAS_DOWN}
    }
    for replica in counted:
        is_due = replica.health is restart_gate.Health.READY and replica.server in due
        is_due |= replica.health is restart_gate.Health.DOWN and replica.server in applying
        yield msgspec.structs.replace(replica, health=restart_gate.Health.RESTARTING) if is_due else replica


def _replicas_to_stop(sets: Iterable[str], ready: Iterable[restart_gate.Replica]) -> replicas.Stops:
    """Choose one of a server's `ready` replicas for each entry of `sets`. The record does not name the roles."""
    remaining, stops = Counter(sets), []
    for replica in ready:
        if remaining[replica.replica_set]:
            remaining[replica.replica_set] -= 1
            stops.append((replica.role, replica.replica_set))
    return tuple(stops)


# --- preconditions of a whole step ------------------------------------------------------------------------------------


async def _wait_for_freeze(
    ctx: context.RequestContext, record: Record, observed: decide.Observed
) -> decide.Wait | None:
    step, hint = observed.next_step, "end the freeze with `tiercast thaw`"
    if isinstance(step, steps.Step) and step.plan is not None:
        reason = freezes.rejection_reason(ctx, step.plan.difference, step.document)
        return decide.Wait("freeze", reason, hint) if reason else None
    pending_sites = {server.site for server in observed.servers.values() if not server.has_started}
    for hold in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE) if observed.servers else ():
        if not hold.site:
            return decide.Wait("freeze", f"all changes are frozen {holds.format_hold(hold)}", hint)
        if hold.site in pending_sites and not (record.policy.skip_frozen and record.migration is None):
            hint = f"end the freeze with `tiercast thaw --site {hold.site}`"
            return decide.Wait("freeze", f"site {hold.site} is frozen {holds.format_hold(hold)}", hint)
    return None


def needs_server_checks(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether the servers must still check the rollout's revision. That is the case while the revision has
    been distributed but no server has been instructed to run it.
    """
    target = ctx.state.content.target
    is_untried = target is not None and target.content.early is None and ctx.state.prepared is not None
    return is_untried and record.current is not None and not record.activated


async def _check_servers_can_run(
    ctx: context.RequestContext, record: Record, observed: decide.Observed
) -> decide.Wait | decide.Stop | None:
    if ctx.state.prepared is None or not needs_server_checks(ctx, record):
        return None
    every = sorted(prepare_status.servers(ctx, ctx.state.prepared), key=lambda server: server.server)
    # A new machine at an adopted site may lack a lost secret, which can be set again only after the activation.
    is_adoption = ctx.master.offers.offer_adopted_by_document(ctx.state.prepared.record.digest) is not None
    adopted_sites = ctx.master.newer_sites if is_adoption else {}
    for server in every:
        if server.state == "refused" and server.site not in adopted_sites:
            causes = "; ".join(problem.message for problem in server.troubles)
            return decide.Stop(f"{server.server} ({server.site}) cannot run the revision: {causes}")
    if rollout_record.Precondition.DOWNLOAD in record.steps[record.step].preconditions:
        affected: dict[str, names.ServerId] = {
            server.name: server.id for server in observed.servers.values() if server.is_online
        }
        for server in every:
            if server.state == "coming" and server.server in affected:
                text = f"waiting for {server.server} ({server.site}): {server.reason or 'downloading the revision'}"
                return decide.Wait("download", text, decide.SKIP, decide.Skip((affected[server.server],)))
    if ctx.clock.monotonic() - ctx.rollout_progress.since >= CHECK_S:
        return None
    view = ctx.convergence
    never_sent = {entry.name for server, entry in view.targets.items() if view.keeps_newer_revision(server)}
    checking = [
        server.server for server in every if server.state in {"coming", "silent"} and server.server not in never_sent
    ]
    text = f"waiting up to {CHECK_S:.0f} s for {wording.listing(checking, 3)} to download and check the revision"
    return decide.Wait("checks", text) if checking else None


async def _wait_for_reconnecting(
    ctx: context.RequestContext, record: Record, observed: decide.Observed
) -> decide.Wait | None:
    if record.current is None:
        return None
    in_stage = {observed.servers[server].name for server in record.current.servers if server in observed.servers}
    if reconnecting := sorted(returning.reconnecting_servers(ctx) & in_stage):
        return decide.Wait("reconnect", f"waiting a few seconds for {wording.listing(reconnecting, 3)} to reconnect")
    return None


async def _wait_for_former_canaries(
    ctx: context.RequestContext, record: Record, observed: decide.Observed
) -> decide.Wait | None:
    """Let the canaries of a withdrawn release finish their turns. The window of this rollout would otherwise apply to
    their return, and their site would run two versions until it opens.
    """
    is_late = ctx.clock.monotonic() - ctx.rollout_progress.since >= RETURN_S
    if is_late or not (record.policy.window and needs_server_checks(ctx, record)):
        return None
    withdrawn = [owed for owed in pending.changes_of(ctx, ctx.state) if owed.change.withdrawn]
    idle = await withdrawn_changes.idle_canaries(ctx) if withdrawn else {}
    canaries = sorted(
        {
            server.name
            for owed in withdrawn
            for server in observed.servers.values()
            if server.name in owed.servers
            and server.id not in idle
            and ctx.convergence.facts[server.id].links
            and pending.running_revision(ctx, server.id, owed.change.application) == owed.change.revision
        }
    )
    text = f"waiting up to {RETURN_S:.0f} s for {wording.listing(canaries, 3)} to return from a withdrawn release"
    return decide.Wait("checks", text) if canaries else None


PRECONDITIONS: tuple[Check, ...] = (
    _wait_for_freeze,
    _check_servers_can_run,
    _wait_for_reconnecting,
    _wait_for_former_canaries,
)
"""The checks that run, in this order, before a step releases or activates anything. They run under the write
lock, so they must not wait for the network. A check that returns `Stop` fails the step.
"""
