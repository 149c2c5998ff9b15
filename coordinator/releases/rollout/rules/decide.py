"""Decides the next action of a rollout or an owed release from its record and the observed state of the servers.

The module is pure, and `decide` keeps no memory, so a new coordinator continues a rollout from the record alone.
docs/design/rollouts.md explains the rules.
"""

import enum
from collections.abc import Mapping, Sequence

import msgspec

from coordinator.releases.rollout.rules import cohorts
from coordinator.state import rollout_record
from coordinator.state.rollout_record import OnFailure, Record, State
from tiercast.common import durations, limits, wording
from tiercast_core import names
from tiercast_core.document import maintenance_windows
from tiercast_core.document.migration import kinds, steps
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import messages, objects, role_details

DEADLINE_S = 600.0  # a server that is still not ready after this long will not recover without help
RETRY_GRACE_S = 60.0  # after a retry, a failed program may need this long to start again
OFFLINE_GRACE_S = 120.0  # a longer outage of one healthy server does not delay a stage that others can prove
SKIP = "to stop waiting, run `tiercast rollout skip`"
ABORT = "to undo the change, run `tiercast rollout abort`"


class Health(enum.StrEnum):
    """The state of a server, as far as a rollout is concerned."""

    HEALTHY = "healthy"
    UPDATING = "updating"
    WAITING = "waiting"
    """The server has a newer revision, and waits for its maintenance window or for its turn."""
    FAILED = "failed"
    STILL_FAILING = "still failing"
    """A role that the revision changes had failed before, and the revision has not repaired it."""
    LOST = "lost"
    """The server disconnected before it was ready, so the revision itself may have cut it off."""
    OFFLINE = "offline"
    MAINTENANCE = "maintenance"


class Absence(enum.Enum):
    """How a server has gone offline after the revision was sent to it."""

    SILENT = enum.auto()
    SHUT_DOWN = enum.auto()


class Server(msgspec.Struct, frozen=True):
    """One server that the revision affects."""

    id: names.ServerId
    name: names.ServerName
    site: names.SiteName
    health: Health
    reason: str = ""
    since: float = 0.0
    """The monotonic time at which the server entered this state."""
    released: bool = False
    """Whether the server has been instructed to run the new revision."""
    healthy_s: float | None = None
    """The longest time for which the server was healthy on the new revision without a break, or None if it
    never was.
    """
    stops: tuple[tuple[names.RoleName, str], ...] = ()
    """The ready replicas that this server stops when it restarts, each with its replica set."""
    has_started: bool = False
    """Whether the server has reported that it runs the new revision."""
    is_queued: bool = False
    """Whether the server has the revision, and `restart_queue` makes it wait for other replicas."""
    code: str = ""
    """The code in the server's ack, which explains why a waiting server has not started the new revision."""
    absence: Absence | None = None

    @property
    def is_online(self) -> bool:
        return self.health not in {Health.LOST, Health.OFFLINE, Health.MAINTENANCE}

    def __str__(self) -> str:
        return f"{self.name} ({self.site}): {self.health}{self.reason and f', {self.reason}'}"


class Release(msgspec.Struct, frozen=True):
    """The decision to tell these servers to run the new revision."""

    servers: tuple[names.ServerId, ...]


class Activate(msgspec.Struct, frozen=True):
    """The decision to make the new revision the active one."""


class Advance(msgspec.Struct, frozen=True):
    """The decision to continue with the next step of the rollout."""


class Skip(msgspec.Struct, frozen=True):
    """The decision to continue the rollout without waiting for the listed servers."""

    servers: tuple[names.ServerId, ...]
    overrides_keep: bool = False
    """Whether the servers may also restart without a permit from their site relay."""
    is_until_start: bool = False
    """Whether the servers count again once they start the revision."""


class ReplacePilots(msgspec.Struct, frozen=True):
    """The decision to let other servers try the revision, because the listed pilots cannot."""

    servers: tuple[names.ServerId, ...]


class Stop(msgspec.Struct, frozen=True):
    """The decision to halt the rollout until an operator retries or aborts it."""

    reason: str
    is_earlier_fault: bool = False
    """Whether the failure began before the change, so that a revert would not end it."""


class Pause(msgspec.Struct, frozen=True):
    """The decision to halt the rollout until an operator resumes or aborts it."""

    reason: str
    is_for_clients: bool = False
    """Whether clients still use an address that the next step of a migration closes."""


class Revert(msgspec.Struct, frozen=True):
    """The decision to return every server to the document that the rollout started from."""

    reason: str
    is_expired: bool = False
    """Whether the revert is caused by a missing confirmation rather than by a failure."""


class Migrate(msgspec.Struct, frozen=True):
    """The decision to begin the next step of a migration, which is either a document or an action."""

    step: steps.Step


class Finish(msgspec.Struct, frozen=True):
    """The decision to end the rollout."""


class Wait(msgspec.Struct, frozen=True):
    """The decision to wait, because the rollout cannot continue yet."""

    code: str
    """What the rollout is waiting for. `tiercast.api.stages.StagesView.waiting_for` lists the values."""
    text: str = ""
    hint: str = ""
    """How an operator can end the wait."""
    override: Release | Activate | Advance | Skip | None = None
    """The decision that replaces this wait if an operator runs `tiercast rollout skip`."""
    gates: tuple[kinds.Precondition, ...] = ()
    ends_at: float | None = None
    """When the wait ends if nothing else happens, if that is known."""


Decision = (
    objects.HeldServers | Release | Activate | Advance | Skip | ReplacePilots
    | Stop | Pause | Revert | Migrate | Finish | Wait
)  # fmt: skip


class Observed(msgspec.Struct, frozen=True):
    """The state of the servers and the timers, which `decide` needs in addition to the rollout record."""

    servers: Mapping[names.ServerId, Server] = {}
    replicas: Sequence[restart_gate.Replica] = ()
    settled: bool = True
    """Whether the servers have had time to connect to this coordinator."""
    since: float = 0.0
    """The monotonic time from which this coordinator has seen the rollout in its current step and state."""
    confirm_by: float | None = None
    """The monotonic time at which the confirmation expires."""
    blocked: Wait | Stop | None = None
    """The first unmet precondition that blocks all servers of the current step, such as a freeze."""
    next_step: steps.Outcome = steps.Done()
    """The migration planner's proposal for the step that follows the active document."""
    hold: objects.HeldServers | None = None
    """The servers that are currently forbidden to restart, or None if the rollout's maintenance window has not been
    sent to the servers.
    """
    owed_hold: objects.HeldServers = objects.HeldServers()
    """The servers that are held for earlier releases, which this rollout must not let go."""
    already_failing: tuple[names.RoleName, ...] | None = None
    """The current value for `Record.already_failing`, or None if the servers have not been observed."""
    narrowed_hold: objects.HeldServers | None = None
    """The servers that a halted rollout holds while a change that has passed it waits for a window."""
    all_servers: frozenset[names.ServerId] = frozenset()
    """The argument of `HeldServers.select`, which only a halted rollout that finishes its sites needs."""


class OwedFailure(msgspec.Struct, frozen=True):
    """The failure of a server that has started an owed release."""

    reason: str
    is_sole_cause: bool
    """Whether the release alone explains the failure, because no later change has touched the failed roles."""


class ObservedOwed(msgspec.Struct, frozen=True):
    """The state of the servers of an owed release, which `decide_owed` needs in addition to the record."""

    unstarted: tuple[names.ServerName, ...] = ()
    unproven: tuple[names.ServerName, ...] = ()
    """The connected servers that have started the release, and have not yet been healthy on it for long enough."""
    failures: tuple[OwedFailure, ...] = ()
    has_rollout_in_progress: bool = False
    already_failing: tuple[names.RoleName, ...] = ()
    """The current value for `Record.already_failing`."""


def decide(record: Record, observed: Observed, now: float) -> Decision:
    """Return the next action of a rollout in progress. `now` is the monotonic time."""
    decision = _next_action(record, observed, now)
    if record.policy.window and observed.servers and isinstance(decision, Wait | Release | Activate):
        hold = _servers_to_hold(record, observed).union(observed.owed_hold)
        return decision if hold == observed.hold else hold
    return observed.owed_hold if _is_hold_obsolete(record, observed) else decision


def decide_owed(record: Record, observed: ObservedOwed) -> Finish | Stop | Revert | Wait:
    """Return the next action of an owed release, whose rollout has ended before every server has started it."""
    needs_watch = bool(observed.unproven) and record.policy.auto_revert and not record.is_halted
    # An abort of the rollout in progress can bring a replaced release back.
    is_obsolete = record.is_replaced and not observed.has_rollout_in_progress
    if is_obsolete or not (observed.unstarted or needs_watch):
        return Finish()
    if record.is_halted:
        return Wait("operator")
    if record.is_replaced or not observed.failures:
        return Wait("servers")
    failure = observed.failures[0]
    is_reverted = record.policy.auto_revert and failure.is_sole_cause
    return Revert(failure.reason) if is_reverted else Stop(failure.reason)


def _is_hold_obsolete(record: Record, observed: Observed) -> bool:
    """Return whether a hold must end that an abort or a restore has left, although the rollout has no window."""
    if record.policy.window or record.state is not State.RUNNING or observed.hold in {None, observed.owed_hold}:
        return False
    if record.migration is None:
        return True
    # The next revision ends the hold of an abort. A wait or an action may depend on the servers that are held.
    step = observed.next_step
    return isinstance(step, steps.Wait) or (isinstance(step, steps.Step) and step.action is not None)


def _servers_to_hold(record: Record, observed: Observed) -> objects.HeldServers:
    """Return the servers that must not restart yet, even if their maintenance window is open.

    Each server chooses the time of its own restart, so the coordinator can only hold a server back. Servers are
    held back during a pause, after a failure and during a freeze. However, some paused rollouts may finish the
    sites that they have begun.
    """
    if observed.narrowed_hold is not None:
        return observed.narrowed_hold
    stage = frozenset(_current_step_servers(record))
    due = [
        server
        for server in observed.servers.values()
        if server.is_online
        and not server.has_started
        and (server.released or server.id in stage or server.health is Health.WAITING)
    ]
    is_frozen = isinstance(observed.blocked, Wait) and observed.blocked.code == "freeze"
    if record.state is State.RUNNING and not is_frozen:
        return objects.HeldServers()
    may_finish = record.finishes_begun_sites and record.state is State.PAUSED and not is_frozen
    begun = {server.site for server in observed.servers.values() if server.has_started and may_finish}
    if not any(server.site in begun for server in due):
        return objects.HeldServers(everyone=True)
    held = {server.id for server in due if server.site not in begun}
    if len(held) > limits.EARLY_SERVERS:
        held |= observed.all_servers - {server.id for server in observed.servers.values() if server.site in begun}
    return objects.HeldServers.select(held, observed.all_servers)


def _current_step_servers(record: Record) -> tuple[names.ServerId, ...]:
    """Return the servers of the rollout's current step. For the last step, return all affected servers, because
    some servers may have missed the update in their own stage.
    """
    return record.steps[record.step].servers if record.step < len(record.steps) - 1 else record.servers


def _next_action(record: Record, observed: Observed, now: float) -> Decision:
    if record.awaits_confirmation and observed.confirm_by is not None and now >= observed.confirm_by:
        confirm_time = durations.format_duration(record.policy.confirm_s)
        return Revert(f"revision {record.version.revision} was not confirmed within {confirm_time}", is_expired=True)
    if record.state is not State.RUNNING:
        return _while_halted(record, observed)
    if not observed.settled:
        return Wait("coordinator", "waiting for the servers to connect to the new coordinator")
    step = record.current
    if step is None:
        return _decide_after_last_step(record, observed)
    decision = (
        _check_for_failure(record, step, observed, now)
        or (_check_trial(record, observed, now) if record.policy.is_trial else None)
        or observed.blocked
        or _progress(record, step, observed, now)
    )
    if isinstance(decision, Stop) and step.on_failure is OnFailure.REVERT and not decision.is_earlier_fault:
        return Revert(
            f"{record.name} was reverted automatically: {role_details.without_momentary_state(decision.reason)}"
        )
    return decision


def _while_halted(record: Record, observed: Observed) -> Decision:
    """Decide what a paused or stopped rollout does. A paused rollout still finishes any site that is partly
    updated, so that the site does not keep running two versions.
    """
    servers = list(observed.servers.values())
    if failed := next((server for server in servers if server.released and server.health is Health.FAILED), None):
        return Wait("operator", str(failed))  # more recent than the reason in the record
    if record.state is State.PAUSED and observed.settled and observed.blocked is None:
        begun = _begun_sites(record, observed)
        later = {server for step in record.steps[record.step + 1 :] for server in step.servers}
        pending = [one for one in servers if one.site in begun and not one.released and one.id not in later]
        if batch := _next_batch(record, observed, [server for server in pending if server.is_online]):
            return Release(batch)
    return Wait("operator")


def _decide_after_last_step(record: Record, observed: Observed) -> Decision:
    match observed.next_step:
        case steps.Step() as step:
            return observed.blocked or Migrate(step)
        case steps.Wait(gates) if halting := next((gate for gate in gates if gate.halts or gate.pauses), None):
            return Stop(halting.closed) if halting.halts else Pause(halting.closed, is_for_clients=True)
        case steps.Wait(gates):
            blocking = sorted({server for gate in gates if not gate.closed for server in gate.servers})
            cause = gates[0].closed or wording.listing(blocking)
            hint = "to stop waiting for an offline server, apply the document again with `--strand SERVER`"
            can_skip = blocking and not any(gate.protects_data for gate in gates)
            hint = next((gate.hint for gate in gates if gate.hint), hint if can_skip else "")
            return Wait("migration", f"waiting until {gates[0].text} ({cause})", hint, gates=gates)
        case steps.Refused(refusals):
            causes = (f"{refusal.rule}: {refusal.message}" for refusal in refusals)
            return Wait("error", wording.listing(causes, separator="; "), ABORT)
        case _ if record.awaits_confirmation:
            return Wait(
                "confirmation",
                "waiting for a confirmation",
                "to keep the change, run `tiercast rollout confirm`",
            )
        case _:
            return Finish()


def _check_for_failure(record: Record, step: rollout_record.Step, observed: Observed, now: float) -> Stop | Wait | None:
    """Check whether a server that runs the new revision has failed. The servers of earlier steps are checked too."""
    for server in observed.servers.values():
        if not server.released:
            continue
        if server.health is Health.FAILED:
            if record.retried and now - observed.since < RETRY_GRACE_S:
                return Wait("recovery", f"waiting for the recovery of {server}", SKIP, Skip((server.id,)))
            return Stop(str(server))
        is_late = now - max(server.since, observed.since) > DEADLINE_S
        if is_late and server.health in {Health.UPDATING, Health.LOST}:
            return Stop(f"{server}; not ready after {durations.format_duration(DEADLINE_S)} in stage {step.stage}")
    return None


def _check_trial(record: Record, observed: Observed, now: float) -> Stop | Wait | Skip | ReplacePilots | None:
    """Deal with the servers that cannot show how the default stages went. An offline server never holds a trial up, but
    a change never moves on because a pilot has fallen silent with it.
    """
    servers = observed.servers.values()
    has_pilots = record.step == 0 and len(record.steps) > 1
    silent = [one for one in servers if one.absence is Absence.SILENT and one.health is not Health.MAINTENANCE]
    is_proven = record.step > 0 or any(one.released and one.health is Health.HEALTHY for one in servers)
    overdue = [one for one in silent if now - max(one.since, observed.since) >= limits.TRIAL_SILENCE_S]
    if silent and (has_pilots or not is_proven):
        if not overdue:
            return _wait_for("reconnect", silent, "to reconnect")
        return Stop(f"{overdue[0].name} ({overdue[0].site}) has fallen silent since it got the change")
    if has_pilots:
        return _check_pilots(record, observed)
    lost = tuple(one.id for one in overdue if one.health is Health.LOST)
    return Skip(lost) if lost else None


def _check_pilots(record: Record, observed: Observed) -> Stop | ReplacePilots | None:
    """Replace the pilots that are offline, or that were failing before the change and still are."""
    pilots = [observed.servers[one] for one in record.steps[0].servers if one in observed.servers]
    if len(left := sorted({one.site for one in pilots if one.absence is Absence.SHUT_DOWN and one.has_started})) > 1:
        return Stop(f"the pilots at {wording.listing(left)} have shut down since they got the change")
    has_spare = any(one.health is Health.HEALTHY and not one.released for one in observed.servers.values())
    unfit = tuple(
        one.id
        for one in pilots
        if one.id not in record.skipped
        and (one.healthy_s or 0.0) < record.steps[0].healthy_s
        and (not one.is_online or (has_spare and one.released and one.health is Health.STILL_FAILING))
    )
    return ReplacePilots(unfit) if unfit else None


def _progress(record: Record, step: rollout_record.Step, observed: Observed, now: float) -> Decision:
    is_last = record.step == len(record.steps) - 1
    stage = [observed.servers[server] for server in _current_step_servers(record) if server in observed.servers]
    released = [server for server in observed.servers.values() if server.released]
    if lost := [server for server in released if server.health is Health.LOST]:
        return _wait_for("reconnect", lost, "to reconnect")
    ready = [server for server in stage if server.is_online and not server.released]
    if (
        is_last
        and not record.activated
        and (not step.is_gradual or (ready and _satisfies_keep(record, observed, ready)))
    ):
        return Activate()
    if batch := _next_batch(record, observed, ready):
        return Release(batch)
    if updating := [server for server in released if server.health is Health.UPDATING]:
        return _wait_for("servers", updating, "to become ready")
    # If a target cannot address the remaining servers of an early stage, they follow in the last one.
    if ready and (is_last or not _satisfies_keep(record, observed, ready[:1])):
        return _wait_for_replicas(record, observed, ready, Activate() if is_last else Advance())
    if is_last and not record.activated:
        return Activate()
    if waiting := [server for server in stage if server.health is Health.WAITING]:
        return _wait_for_window(record, waiting)
    if unrepaired := _still_failing_server(stage):
        if record.retried and now - observed.since < RETRY_GRACE_S:
            return Wait("recovery", f"waiting for the recovery of {unrepaired}", SKIP, Skip((unrepaired.id,)))
        return Stop(f"{unrepaired}; the fault is older than the change, but no other server can test the change", True)
    return _decide_stage_exit(step, stage, now, needs_proof=not is_last)


def _still_failing_server(stage: Sequence[Server]) -> Server | None:
    """Return a server that was failing before the change, if no server of the stage has been healthy on the change."""
    if any(server.healthy_s is not None for server in stage):
        return None
    return next((one for one in stage if one.released and one.health is Health.STILL_FAILING), None)


def _satisfies_keep(record: Record, observed: Observed, servers: Sequence[Server]) -> bool:
    """Return whether the new revision can be released to all of `servers` together without violating `--keep`. This
    is always true with a maintenance window, because the servers then restart one after another.
    """
    return bool(record.policy.window) or len(_allowed_by_keep(record, observed, servers)) == len(servers)


def _decide_stage_exit(
    step: rollout_record.Step, stage: Sequence[Server], now: float, *, needs_proof: bool
) -> Decision:
    """Decide whether the rollout may leave the current stage. The stage's servers must first have stayed healthy
    for the stage time (`--stage-time`).

    If `needs_proof` is set, at least one server must have stayed healthy for that long. The rollout therefore waits
    if all servers of the stage are offline.
    """
    tested = [(server, server.healthy_s) for server in stage if server.healthy_s is not None]
    unproven = [server for server, healthy_s in tested if healthy_s < step.healthy_s]
    if left_s := [step.healthy_s - (one.healthy_s or 0.0) for one in unproven if one.health is Health.HEALTHY]:
        text = f"stage {step.stage} is ready and must stay healthy for {durations.format_duration(step.healthy_s)}"
        return Wait("healthy_time", text, SKIP, Advance(), ends_at=now + max(left_s))
    if needs_proof and stage and len(unproven) == len(tested):
        waiting = _wait_for(
            "pilot",
            stage,
            f"because no server of stage {step.stage} has stayed healthy on the revision for long enough",
        )
        return msgspec.structs.replace(waiting, override=Advance())
    dropped = [s for s in unproven if s.health is Health.OFFLINE and now - s.since < OFFLINE_GRACE_S]
    return _wait_for("reconnect", dropped, "to reconnect") if dropped else Advance()


def _begun_sites(record: Record, observed: Observed) -> frozenset[names.SiteName]:
    if not record.finishes_begun_sites:
        return frozenset()
    return frozenset(server.site for server in observed.servers.values() if server.released)


def _allowed_by_keep(record: Record, observed: Observed, candidates: Sequence[Server]) -> list[Server]:
    """Return as many of the candidate servers as can restart together while at least `keep` replicas of each
    replica set stay up.
    """
    budget, chosen = restart_gate.DisruptionBudget(observed.replicas), []
    for server in candidates:
        if _short_of(record, budget, server) is None:
            budget.record_allowed_restart(_restart_request(record, server))
            chosen.append(server)
    return chosen


def _restart_request(record: Record, server: Server) -> restart_gate.Restart:
    policy, is_announced = record.policy, server.id in record.last_replicas
    owed = objects.RestartConditions("", policy.keep, policy.keep_per, policy.kind, ignores_offline=is_announced)
    return restart_gate.Restart(server.name, server.site, owed, server.stops)


def _short_of(record: Record, budget: restart_gate.DisruptionBudget, server: Server) -> restart_gate.Wait | None:
    """Return the replicas for which a server must wait, or None if it may restart."""
    verdict = budget.verdict(_restart_request(record, server))
    return verdict if isinstance(verdict, restart_gate.Wait) else None


def _next_batch(record: Record, observed: Observed, candidates: Sequence[Server]) -> tuple[names.ServerId, ...]:
    """Return the servers to update next. Servers of partly updated sites come first."""
    begun = _begun_sites(record, observed)
    ordered = sorted(candidates, key=lambda server: server.site not in begun)
    return _trim_to_fit_target(
        record, observed, ordered if record.policy.window else _allowed_by_keep(record, observed, ordered)
    )


def _trim_to_fit_target(record: Record, observed: Observed, chosen: Sequence[Server]) -> tuple[names.ServerId, ...]:
    """Shorten the list of `chosen` servers until it fits into the signed message that tells servers to update.
    Return the servers that fit.

    In a rollout by site, the result may also contain a site's offline servers. They are added once every online
    server of the site is already updated or is in the result.
    """
    servers = observed.servers.values()
    while chosen:
        batch = dict.fromkeys(server.id for server in chosen)
        if record.policy.by_site:
            waiting = {s.site for s in servers if s.is_online and not s.released and s.id not in batch}
            complete = {server.site for server in chosen} - waiting
            batch |= dict.fromkeys(s.id for s in servers if s.site in complete and not s.released)
        if cohorts.fits_in_target(encode_early_servers(record, observed, tuple(batch))):
            return tuple(batch)
        chosen = chosen[: len(chosen) // 2]
    return ()


def encode_early_servers(record: Record, observed: Observed, batch: Sequence[names.ServerId]) -> cohorts.Early:
    """Encode which servers run the new revision before it is active. These are the servers in `batch` and the
    servers of earlier batches. The result is compact, because it is sent to the servers.
    """
    servers = observed.servers.values()
    released = {*batch, *(server.id for server in servers if server.released)}
    optional = frozenset() if record.policy.by_site else frozenset(s.id for s in servers if not s.is_online)
    selection = cohorts.encode_early_servers(
        record.first_version, released, {server.id: server.site for server in servers}, optional
    )
    return msgspec.structs.replace(selection, hashed_with=record.first_revision)


def _wait_for(code: str, servers: Sequence[Server], purpose: str) -> Wait:
    listed = wording.listing((f"{server.name} ({server.site}, {server.health})" for server in servers), 3)
    return Wait(code, f"waiting for {listed} {purpose}", SKIP, Skip(tuple(server.id for server in servers)))


def _wait_for_window(record: Record, waiting: Sequence[Server]) -> Wait:
    due = [server for server in waiting if server.code != messages.WINDOW_CLOSED]
    for server in due:
        if server.is_queued or server.code == messages.REPLICAS_DOWN:
            return Wait("keep", str(server), SKIP, Skip((server.id,), overrides_keep=True))
    if due:
        return _wait_for("turn", due, "to restart in turn")
    sites = wording.listing(dict.fromkeys(server.site for server in waiting), 3)
    period = (
        "" if record.policy.window in {"", maintenance_windows.PER_SITE} else f" ({record.policy.window} local time)"
    )
    text = f"waiting for the maintenance window{period} of {sites}"
    hint = "to restart the waiting servers now, run `tiercast rollout resume --now`"
    return Wait("window", text, hint, Skip(tuple(server.id for server in waiting), is_until_start=True))


def _wait_for_replicas(
    record: Record, observed: Observed, blocked: Sequence[Server], fallback: Activate | Advance
) -> Wait:
    server = blocked[0]
    short = _short_of(record, restart_gate.DisruptionBudget(observed.replicas), server)
    if short is None or short.shortfall is None:
        return Wait(
            "capacity",
            "the stage has too many servers to list them individually in the signed target",
            SKIP,
            fallback,
        )
    batch = _trim_to_fit_target(record, observed, blocked)
    name, site = short.shortfall.replica_set, short.shortfall.site
    text = (
        f"waiting for more replicas of {name}{site and f' at {site}'} before {server.name} restarts: "
        f"{short.subject} must be ready, because --keep is {record.policy.keep}"
    )
    return Wait("keep", text, SKIP, Release(batch) if batch else fallback)
