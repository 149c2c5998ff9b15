"""The pure state machine for one role, used by `lifecycle`. It tracks the wanted parameters and the running
parameters separately.

At most one operation is in progress. If a newer revision makes that operation obsolete, the machine asks the role
host to cancel it. When the operation ends, the machine compares the newest wanted parameters with the running
parameters, so no change is lost and no outdated change is started. Parameters that were rejected or have failed are
retried only when they change, on `retry`, or after a delay if the role is not running at all.

A role falls back to its last *good* parameters. Parameters count as good in these cases:

- The role was healthy with them at the time when they were replaced, or when its worker process became dormant.
- The role stayed healthy with them for the whole crash window.
- They are the first parameters of a role with artifacts or secrets, and the role has become healthy. Such a role
  must be able to start with them while the server waits for a later download.

Earlier parameters always get the current addresses of other roles. If the wanted parameters have failed, the earlier
ones are tried with the wanted versions of their secrets, and then with their own; see `fallback`.

A role that has restarted with new parameters is ready only once it has stayed healthy for `RoleStarted.steady_s`.
Until then, the next replica does not take its turn, and the parameters cannot become good.

A role that must start while the server waits for a download uses the *latest* parameters with which it was healthy,
even if they are not good yet. Otherwise, a power cut shortly after a release would bring back the release before.

Parameters that an unconfirmed revision has introduced are not good before the confirmation. Otherwise, a role that
fails after the revert would fall back to the change that was just reverted.
"""

import enum
import math
from collections.abc import Mapping

import msgspec

from nodeagent.basedrole import events, fallback
from tiercast.common import backoff, durations, limits
from tiercast_core import names, role
from tiercast_core.document import long_stops, references, secret_references
from tiercast_core.propagation.protocol import ack_bounds, messages, role_details

GOOD_AFTER_S = limits.CRASH_WINDOW_S
STARTING = role.Report(role.Health.PROGRESSING, "starting", "the role has not reported its health yet")
AWAITED = {
    messages.ARTIFACT_PENDING: "waiting for its artifacts",
    role.SECRET_MISSING: "waiting for its secrets from the coordinator",
}
GONE = role.Report(role.Health.STOPPED)


class Phase(enum.StrEnum):
    """The operation that is currently in progress for a role."""

    DOWN = "down"
    STARTING = "starting"
    UP = "up"
    APPLYING = "applying"
    STOPPING = "stopping"


class Action(enum.Enum):
    """An action that the role's state machine takes in response to an event. `TABLE` selects the action."""

    IGNORE = enum.auto()
    RUNS = enum.auto()
    RESTART = enum.auto()
    KEEP = enum.auto()
    NOT_STARTED = enum.auto()
    BROKEN = enum.auto()
    GONE = enum.auto()
    UNCHANGED = enum.auto()
    HEALTH = enum.auto()


TABLE: Mapping[Phase, Mapping[type[events.RoleInput], Action]] = {
    Phase.DOWN: {},
    Phase.STARTING: {
        events.RoleStarted: Action.RUNS,
        events.RoleRefused: Action.NOT_STARTED,
        events.RoleFailed: Action.NOT_STARTED,
        events.RoleCancelled: Action.UNCHANGED,
    },
    Phase.UP: {
        events.RoleFailed: Action.BROKEN,
        events.HealthReported: Action.HEALTH,
    },
    Phase.APPLYING: {
        events.RoleAppliedHot: Action.RUNS,
        events.RoleRestartNeeded: Action.RESTART,
        events.RoleRefused: Action.KEEP,
        events.RoleCancelled: Action.UNCHANGED,
        events.RoleFailed: Action.BROKEN,
        events.HealthReported: Action.HEALTH,
    },
    Phase.STOPPING: {
        events.RoleStopped: Action.GONE,
        events.RoleFailed: Action.GONE,
    },
}
"""The action to take for each phase and event. An event that has no entry does not belong to the operation in
progress, and is ignored.
"""


class Rejection(msgspec.Struct, frozen=True):
    """The reason why a role is not running with the parameters that the configuration specifies."""

    outcome: messages.Outcome
    code: str
    detail: str


class RoleMachine:
    """The state machine of one role: its wanted, running and last good parameters, and the operation in progress."""

    def __init__(
        self, name: names.RoleName, good: events.DesiredRole | None, latest: events.DesiredRole | None = None
    ) -> None:
        self.name = name
        self.phase = Phase.DOWN
        self.desired: events.DesiredRole | None = None
        self.running: events.DesiredRole | None = None
        self.good = good
        self.addresses: Mapping[str, str] = {}
        """The addresses of the active instances; see `events.Configured`."""
        self._after_failover: events.DesiredRole | None = None
        """The parameters that the role last got only because another instance of a standby group became active."""
        self._earlier: events.DesiredRole | None = None
        """The parameters that were replaced in place, for as long as the role may still be using them."""
        self._latest = latest
        self._remembered = good, latest
        self._unconfirmed: tuple[events.DesiredRole, ...] = ()
        self._trying: events.DesiredRole | None = None
        self._rejected: tuple[events.DesiredRole, ...] = ()
        self._verdict: Rejection | None = None
        self._report = GONE
        self._awaits = ""
        """What the server still lacks for the wanted parameters (artifacts or secrets), as a key of `AWAITED`.
        Empty if nothing is missing.
        """
        self._attempts = 0
        self._overdue = False
        self._ready_by: float | None = None
        self._good_at: float | None = None
        self._steady_s = 0.0
        """How long the role must stay healthy before it is ready, or 0 once it has done so."""
        self._steady_at: float | None = None
        self._retry_at: float | None = None
        self._patience_s = limits.READY_TIMEOUT_S
        self._is_on_trial = False
        self._started_at: float | None = None
        self._longest_start: tuple[float, object] | None = None
        """The longest time from a start of the role until it was healthy, and the probe with which it was measured."""
        self._restart_requested = False
        """Whether a restart was requested while new parameters were being applied."""

    @property
    def deadline(self) -> float | None:
        times = (self._ready_by, self._steady_at, self._good_at, self._retry_at)
        return min((time for time in times if time is not None), default=None)

    @property
    def is_gone(self) -> bool:
        """Whether the role is neither wanted nor running."""
        return self.phase is Phase.DOWN and self.desired is None

    @property
    def drain_timeout_s(self) -> float:
        """The stop timeout of a role that is in a long stop, and otherwise 0."""
        if self.phase is Phase.DOWN or (self.phase is not Phase.STOPPING and self.desired is not None):
            return 0.0
        in_use = (self._earlier, self.running or self._trying)
        return max((one.drain_timeout_s for one in in_use if one is not None), default=0.0)

    def note_addresses(self, addresses: Mapping[str, str], wanted: events.DesiredRole | None) -> None:
        """Record the addresses of the active instances. Call this method before `set_desired`."""
        if wanted != self.desired:
            is_same_definition = wanted and self.desired and wanted.written and wanted.written == self.desired.written
            self._after_failover = wanted if is_same_definition and addresses != self.addresses else None
        self.addresses = addresses

    def note_confirmation(
        self, wanted: events.DesiredRole | None, *, is_unconfirmed: bool
    ) -> tuple[events.RoleOutput, ...]:
        """Record whether the revision with the parameters `wanted` is unconfirmed. Call this method before
        `set_desired`.
        """
        in_use = (self.running, self._trying, self.desired)
        self._unconfirmed = tuple(one for one in self._unconfirmed if one in in_use)
        if is_unconfirmed:
            if wanted is not None and wanted != self.desired:
                self._unconfirmed += (wanted,)
        elif wanted in self._unconfirmed:
            self._unconfirmed = tuple(one for one in self._unconfirmed if one != wanted)
            return self._save_params_if_healthy()
        return ()

    def set_desired(
        self,
        wanted: events.DesiredRole | None,
        given_up: events.CrashLoop | None,
        now: float,
        *,
        awaits: str = "",
    ) -> tuple[events.RoleOutput, ...]:
        """Set the parameters with which the role should run. None means that the role must stop.

        `awaits` is set if the server still lacks artifacts or secrets for the new parameters. The role then keeps
        running with its previous parameters until `set_missing_downloads` reports that nothing is missing.
        """
        self._awaits = awaits
        obsolete = self._trying is not None and wanted not in (self.desired, self._trying)
        if wanted != self.desired:
            self._rejected, self._verdict = (), None
            self._attempts, self._retry_at = 0, None
        self.desired = wanted
        self.good = self.good and self._with_references(self.good)
        self._latest = self._latest and self._with_references(self._latest)
        if wanted is not None and given_up is not None and self.good not in (None, wanted):
            self._reject(wanted, messages.Outcome.FAILED, given_up.code, given_up.detail)
        return (events.Cancel(self.name),) if obsolete else self._reconcile(now)

    def stop(self, now: float, *, is_pause: bool) -> tuple[events.RoleOutput, ...]:
        """Stop the role; see `events.StopAll`."""
        saved = self._save_fallback_before_change() if is_pause and self.phase is Phase.UP else ()
        return (*saved, *self.set_desired(None, None, now))

    def set_missing_downloads(self, awaits: str, now: float) -> tuple[events.RoleOutput, ...]:
        """Record whether the role is still waiting for artifacts or secrets. `awaits` is a code for what is
        missing, and is empty once everything has arrived. The role then switches to its new parameters.
        """
        awaited, self._awaits = self._awaits, awaits
        return self._reconcile(now) if awaited and not awaits else ()

    def retry(self, now: float) -> tuple[events.RoleOutput, ...]:
        """Try again to use the parameters that were rejected. If the role is running but has failed, restart it."""
        self._rejected, self._verdict, self._retry_at, self._attempts = (), None, None, 0
        failed = self._report.health is role.Health.FAILED
        if failed and self.phase is Phase.UP and self.running == self.desired:
            return self._stop("request")
        if self._report.code == role.DRIFT and self.phase is Phase.UP and self.running == self.desired:
            assert self.running is not None
            self.phase, self._trying = Phase.APPLYING, self.running
            return (events.Apply(self.name, self.running, self.running),)
        return self._reconcile(now)

    def restart(self, now: float) -> tuple[events.RoleOutput, ...]:
        """Restart the role. If the role is already starting or stopping, no additional restart is scheduled."""
        self._rejected, self._verdict, self._retry_at, self._attempts = (), None, None, 0
        self._restart_requested = self.phase in {Phase.UP, Phase.APPLYING}
        return self._reconcile(now)

    def tick(self, now: float) -> tuple[events.RoleOutput, ...]:
        """Handle the role's expired timers. There are four timers:

        - The steadiness timer makes a healthy role with new parameters ready.
        - The readiness timer makes a program fall back if it may, and otherwise marks the role as overdue.
        - The retry timer tries rejected or failed parameters again.
        - The stability timer records the running parameters as good, so that the role can later fall back to them.
        """
        if _is_due(self._steady_at, now):
            self._steady_at, self._steady_s = None, 0.0
        if _is_due(self._ready_by, now):
            self._ready_by, self._overdue = None, True
            if self.phase is Phase.UP and self._falls_back_when_overdue():
                return self._fall_back("ready_timeout", self._describe_timeout(), now)
        if _is_due(self._retry_at, now):
            self._rejected, self._retry_at = (), None
            return self._reconcile(now)
        if _is_due(self._good_at, now):
            self._good_at, self._attempts = None, 0
            return self._update_last_good()
        return ()

    def handle(self, event: events.RoleInput, now: float) -> tuple[events.RoleOutput, ...]:
        """Handle the result of an operation or a health report."""
        action = TABLE[self.phase].get(type(event), Action.IGNORE)
        match action:
            case Action.IGNORE:
                return ()
            case Action.RUNS:
                self._mark_running(event, now)
            case Action.RESTART if self._trying in (self.desired, self._substitute_params()):
                return self._stop("change")
            case Action.RESTART | Action.UNCHANGED:  # the operation is obsolete and has changed nothing
                self.phase, self._trying = Phase.DOWN if self.running is None else Phase.UP, None
            case Action.KEEP:
                self._keep_current_params(event, now)
            case Action.NOT_STARTED:
                self._reject_attempted_params(event)
                self.phase = Phase.DOWN
            case Action.BROKEN:
                self._reject_attempted_params(event)
                return self._stop("crash")
            case Action.GONE:
                self.phase, self.running, self._earlier, self._report = Phase.DOWN, None, None, GONE
            case Action.HEALTH:
                return self._handle_report(event, now)
        return self._reconcile(now)

    def ack(self) -> messages.RoleAck:
        """Return the role's acknowledgement, which reports its progress with the parameters that the configuration
        specifies.
        """
        if self._verdict is not None:
            verdict = self._verdict
            detail = f"{verdict.detail}; {self._describe_running()}"
            return self._make_ack(messages.Level.ACCEPTED, verdict.outcome, verdict.code, detail)
        if draining_s := self.drain_timeout_s:
            is_delayed = any(one is not None and one.has_stop_delay for one in (self.running, self._trying))
            cause = "stop.delay and stop.timeout" if is_delayed else "stop.timeout"
            detail = f"waiting up to {durations.format_duration(draining_s)} for the program to stop ({cause})"
            return self._make_ack(messages.Level.ACCEPTED, messages.Outcome.OK, long_stops.DRAINING, detail)
        if self._awaits and self.running != self.desired:
            pending = self._awaits, AWAITED[self._awaits]
            return self._make_ack(messages.Level.ACCEPTED, messages.Outcome.OK, *pending)
        if self.phase is not Phase.UP or self.running != self.desired:
            return self._make_ack(messages.Level.ACCEPTED, messages.Outcome.OK, "", "")
        report = self._report
        match report.health:
            case role.Health.HEALTHY if self._steady_s:
                detail = f"the program must stay healthy for {self._steady_s:g} s with its new parameters"
                return self._make_ack(messages.Level.APPLIED, messages.Outcome.OK, STARTING.code, detail)
            case role.Health.HEALTHY:
                return self._make_ack(messages.Level.READY, messages.Outcome.OK, report.code, report.detail)
            case role.Health.FAILED | role.Health.STOPPED:
                code = report.code or str(report.health)
                return self._make_ack(messages.Level.ACCEPTED, messages.Outcome.FAILED, code, report.detail)
            case role.Health.PROGRESSING | role.Health.DEGRADED:
                if self._overdue:
                    detail = self._describe_timeout()
                    return self._make_ack(messages.Level.APPLIED, messages.Outcome.FAILED, "ready_timeout", detail)
                return self._make_ack(messages.Level.APPLIED, messages.Outcome.OK, report.code, report.detail)

    def _make_ack(self, level: messages.Level, outcome: messages.Outcome, code: str, detail: str) -> messages.RoleAck:
        as_wanted = self._verdict is None and self.phase is Phase.UP and self.running == self.desired
        health = str(self._report.health) if as_wanted else ""
        in_use = [one for one in (self._earlier, self.running) if one is not None]
        artifacts = tuple(dict.fromkeys(str(artifact) for one in in_use for artifact in one.artifacts))
        pins = () if as_wanted else self._running_secret_versions()
        is_healthy = self.phase is Phase.UP and self._report.health is role.Health.HEALTHY
        serves, detail = is_healthy and not as_wanted, detail[: limits.DETAIL_CHARACTERS]
        program = self._healthy_program()
        old_settings = self._report.old_settings if code == self._report.code else ""
        return messages.RoleAck(
            self.name, level, outcome, code, detail, health, artifacts, pins, serves, "", program, old_settings
        )

    def _healthy_program(self) -> messages.HealthyProgram | None:
        """Describe the role's program if it is healthy at its configured address. A program keeps serving while new
        parameters are checked.
        """
        running, desired, report = self.running, self.desired, self._report
        if running is None or desired is None or running.type != references.PROCESS:
            return None
        is_healthy = self.phase in {Phase.UP, Phase.APPLYING} and report.health is role.Health.HEALTHY
        if not is_healthy or running.address != desired.address:
            return None
        port = references.port(running.type, running.params)
        return messages.HealthyProgram(port, report.code == role.STANDBY, report.code == role.DONE)

    def _running_secret_versions(self) -> tuple[str, ...]:
        """Return the version and digest of each secret that the running role uses. Secrets that the wanted
        parameters no longer use come first.
        """
        running, wanted = (
            secret_references.of_params({} if one is None else one.params) for one in (self.running, self.desired)
        )
        secrets = (*sorted(running - wanted), *sorted(running & wanted))
        return tuple(reference.pin for reference in secrets[: ack_bounds.PINS])

    def _describe_running(self) -> str:
        if self.running is None:
            return role_details.NOT_RUNNING
        if self.running == self.desired:
            return role_details.STOPPING if self.phase is Phase.STOPPING else role_details.describe_parameters("new")
        which = "last good" if self.running in (self.good, self._with_new_secrets(self.good)) else "previous"
        return role_details.describe_parameters(which, is_stopping=self.phase is Phase.STOPPING)

    def _reconcile(self, now: float) -> tuple[events.RoleOutput, ...]:
        """Start the next operation that brings the role closer to its wanted parameters. No operation starts while
        another is in progress.
        """
        outputs: tuple[events.RoleOutput, ...] = ()
        if self.phase is Phase.UP:
            outputs = self._reconcile_running_role()
        elif self.phase is Phase.DOWN:
            outputs = self._reconcile_stopped_role(now)
        self._set_timers(now)
        return outputs

    def _reconcile_running_role(self) -> tuple[events.RoleOutput, ...]:
        assert self.running is not None
        if self.desired is None:
            return self._stop("stop")
        if self._restart_requested:
            return self._stop("request")
        if self.desired == self.running:
            return ()
        outputs = () if self.desired in self._rejected else self._save_fallback_before_change()
        target = self._substitute_params() or self.desired
        if target == self.running or target in self._rejected:
            return outputs
        if target.restart_triggering_fields != self.running.restart_triggering_fields:
            return (*outputs, *self._stop("change"))
        self.phase, self._trying = Phase.APPLYING, target
        return (*outputs, events.Apply(self.name, self.running, target))

    def _substitute_params(self) -> events.DesiredRole | None:
        """Return what the running role uses for as long as the wanted parameters are rejected or lack a download."""
        if self.running is None or not (self._awaits or self.desired in self._rejected):
            return None
        running = self._with_references(self.running)
        return self._with_new_secrets(running) or running

    def _with_new_secrets(self, earlier: events.DesiredRole | None) -> events.DesiredRole | None:
        """Return earlier parameters with the wanted secrets, or None if those are the same, missing or rejected."""
        if earlier is None or self.desired is None or self._awaits:
            return None
        renewed = fallback.with_secrets(earlier, self.desired)
        return None if renewed in (earlier, self.desired, *self._rejected) else renewed

    def _with_references(self, earlier: events.DesiredRole) -> events.DesiredRole:
        return earlier if self.desired is None else fallback.with_references(earlier, self.desired, self.addresses)

    def _reconcile_stopped_role(self, now: float) -> tuple[events.RoleOutput, ...]:
        if self.desired is None:
            return ()
        first_fallback = self._latest if self._awaits else self._with_new_secrets(self.good)
        for candidate in (self.desired, first_fallback, self.good):
            if (
                candidate is not None
                and candidate.restart_triggering_fields == self.desired.restart_triggering_fields
                and candidate not in self._rejected
                and not (self._awaits and candidate == self.desired)
            ):
                self.phase, self._trying, self._retry_at = Phase.STARTING, candidate, None
                return (events.Start(self.name, candidate),)
        if self._retry_at is None and self._rejected:
            self._schedule_retry(now)
        return ()

    def _schedule_retry(self, now: float) -> None:
        self._retry_at = now + backoff.delay_s(
            self._attempts, limits.RESTART_BACKOFF_MIN_S, limits.RESTART_BACKOFF_MAX_S
        )
        self._attempts += 1

    def _mark_running(self, event: events.RoleInput, now: float) -> None:
        assert isinstance(event, events.RoleStarted | events.RoleAppliedHot)
        self._patience_s, self._is_on_trial = event.patience_s, event.is_on_trial
        self._earlier = self._earlier or self.running
        self.running, self._trying = self._trying, None
        self.phase, self._report, self._overdue = Phase.UP, STARTING, False
        if isinstance(event, events.RoleStarted):
            self._steady_s = event.steady_s if self.running == self.desired and self._has_fallback() else 0.0
            self._started_at = now
        if self.running == self.desired:
            self._rejected, self._verdict = (), None

    def _stop(self, reason: str) -> tuple[events.RoleOutput, ...]:
        self.phase, self._trying, self._restart_requested = Phase.STOPPING, None, False
        return (events.Stop(self.name, reason, reason == "change" and self._after_failover is not None),)

    def _keep_current_params(self, event: events.RoleInput, now: float) -> None:
        """Handle the rejection of new parameters by leaving the role running with its current parameters. If a
        problem of this machine caused the rejection, schedule a retry.
        """
        self._reject_attempted_params(event)
        self.phase = Phase.UP
        if isinstance(event, events.RoleRefused) and event.passes:
            self._schedule_retry(now)

    def _reject_attempted_params(self, event: events.RoleInput) -> None:
        assert isinstance(event, events.RoleRefused | events.RoleFailed)
        refused = isinstance(event, events.RoleRefused)
        outcome = messages.Outcome.REFUSED if refused else messages.Outcome.FAILED
        blamed, self._trying = self._trying or self.running, None
        assert blamed is not None
        self._reject(blamed, outcome, event.code, event.detail)

    def _reject(self, blamed: events.DesiredRole, outcome: messages.Outcome, code: str, detail: str) -> None:
        self._rejected = (*self._rejected, blamed)
        if blamed == self.desired:
            self._verdict = Rejection(outcome, code, detail)

    def _handle_report(self, event: events.RoleInput, now: float) -> tuple[events.RoleOutput, ...]:
        assert isinstance(event, events.HealthReported)
        self._report = report = event.report
        if report.code != role.EARLIER_RUN:
            self._earlier = None
        is_untried = self.running in (self.desired, self._with_new_secrets(self.good))
        if report.health is role.Health.FAILED and self.phase is Phase.UP and is_untried and self._has_fallback():
            return self._fall_back(report.code, report.detail, now)
        if report.health is role.Health.HEALTHY:
            self._measure_start(now)
        if self.phase is Phase.UP and (outputs := self._switch_for_comparison(now)):
            return outputs
        remembered = self._save_params_if_healthy()
        self._set_timers(now)
        return remembered

    def _switch_for_comparison(self, now: float) -> tuple[events.RoleOutput, ...]:
        """Switch between the wanted and the last good parameters if the role asks for that, without a verdict."""
        running, code = self.running, self._report.code
        if code == role.COMPARE_WITH_EARLIER and running == self.desired and running and self._has_fallback():
            self._rejected = (*self._rejected, running)
            return (*self._stop("change"), *self._reconcile(now))
        if code == role.TRY_AGAIN and self._verdict is None and self.desired in self._rejected:
            self._rejected = ()
            return self._reconcile(now)
        return ()

    def _fall_back(self, code: str, detail: str, now: float) -> tuple[events.RoleOutput, ...]:
        assert self.running is not None
        self._reject(self.running, messages.Outcome.FAILED, code, detail)
        outputs = self._stop("crash")
        self._set_timers(now)
        return outputs

    def _falls_back_when_overdue(self) -> bool:
        """Return whether the role is a program that may be interrupted, and has worked with earlier parameters. A
        client that has only got new secrets stays, because it may be waiting for a database that has them too.
        """
        good, running = self.good, self.running
        if good is None or running is None or self._remembered[0] is None or not self._has_fallback():
            return False
        is_rotated_client = running.references and fallback.with_secrets(good, running) == running
        return fallback.may_interrupt(running) and not is_rotated_client

    def _measure_start(self, now: float) -> None:
        if self._started_at is not None and self.running is not None:
            took_s, probe = now - self._started_at, self.running.params.get("ready")
            longest_s, measured_with = self._longest_start or (0.0, probe)
            self._longest_start = max(took_s, longest_s if measured_with == probe else 0.0), probe
            self._started_at = None

    def _limit_s(self) -> float:
        """Return how long the role may take to become healthy. On a pilot, new parameters from which the role can fall
        back get its usual start time plus a margin, unless they have a `start_timeout` or another probe. Elsewhere, a
        slow start is more likely to have another cause.
        """
        running = self.running
        if running is None or self._longest_start is None or not self._falls_back_when_overdue():
            return self._patience_s
        longest_s, probe = self._longest_start
        if not self._is_on_trial or running.params.get("start_timeout") or running.params.get("ready") != probe:
            return self._patience_s
        return min(self._patience_s, math.ceil(backoff.slow_start_s(longest_s)))

    def _describe_timeout(self) -> str:
        limit_s = self._limit_s()
        why = ", which is much longer than its earlier starts (`start_timeout` allows more)"
        cause = self._report.detail or self._report.code
        return f"not healthy within {limit_s:g} s{why if limit_s < self._patience_s else ''}: {cause}"

    def _save_params_if_healthy(self) -> tuple[events.RoleOutput, ...]:
        """If the role is healthy, store the parameters with which it can start during a later download."""
        is_healthy = self.phase is Phase.UP and self._report.health is role.Health.HEALTHY
        if not is_healthy or self.running in self._unconfirmed:
            return ()
        if self.good is None:
            return self._update_last_good() if self._uses_downloads() else ()
        self._latest = self.running if self.running != self.good and self._uses_downloads() else None
        return self._store() if self._latest != self._remembered[1] else ()

    def _uses_downloads(self) -> bool:
        assert self.running is not None
        return bool(self.running.artifacts or secret_references.of_params(self.running.params))

    def _has_fallback(self) -> bool:
        good, running = self.good, self.running
        return (
            good is not None
            and running is not None
            and good != running
            and good.restart_triggering_fields == running.restart_triggering_fields
        )

    def _save_fallback_before_change(self) -> tuple[events.RoleOutput, ...]:
        """Before a change, save the running parameters if the role is healthy, so that the role can fall back to
        them. If the role is neither healthy nor failed, its parameters become the fallback only if there is none
        yet.
        """
        if self._report.health is role.Health.HEALTHY and not self._steady_s:
            return self._update_last_good()
        if self._report.health is not role.Health.FAILED and self.running not in self._unconfirmed:
            self.good = self.good or (self.running and self._with_references(self.running))
        return ()

    def _update_last_good(self) -> tuple[events.RoleOutput, ...]:
        assert self.running is not None
        if self.running in self._unconfirmed:
            return ()
        self.good, self._latest = self._with_references(self.running), None
        return self._store()

    def _store(self) -> tuple[events.RoleOutput, ...]:
        assert self.good is not None
        if self._remembered == (self.good, self._latest):
            return ()
        self._remembered = self.good, self._latest
        return (events.SaveLastGood(self.name, self.good, self._latest),)

    def _set_timers(self, now: float) -> None:
        """Start or cancel the timers of `tick`, except for the retry timer. They run only while the role runs with the
        wanted parameters and no operation is in progress.
        """
        steady_at, self._steady_at = self._steady_at, None
        if self.phase is not Phase.UP or self.running != self.desired:
            self._ready_by, self._good_at, self._overdue = None, None, False
        elif self._report.health is role.Health.HEALTHY:
            self._ready_by, self._overdue = None, False
            if self._steady_s:
                self._steady_at = now + self._steady_s if steady_at is None else steady_at
            if self._good_at is None and (self.good != self.running or self._attempts):
                self._good_at = now + GOOD_AFTER_S
        else:
            self._good_at = None
            if self._report.code == role.TRYING_SETTINGS:  # the role limits that time itself
                self._ready_by = None
            elif self._ready_by is None and not self._overdue:
                self._ready_by = now + self._limit_s()


def _is_due(time: float | None, now: float) -> bool:
    return time is not None and now >= time
