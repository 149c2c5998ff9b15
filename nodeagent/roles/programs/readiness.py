"""A pure state machine that determines the health of one program from its probes, notifications and exits.

The caller (`watching`) runs the probes that the machine requests, and sends `Tick` when `deadline` is reached.

Invariants:

- The program is `HEALTHY` only while its current process is alive and has passed the readiness probe, or after a
  program that is not restarted has exited with status 0.
- Every start, reload, exit and stop begins a new *epoch*. The result of a probe counts only in the epoch in which
  the probe began.
"""

import enum

import msgspec

from nodeagent.roles import durations, process_params
from tiercast.common import limits
from tiercast_core import effects, role

STARTING = role.Report(role.Health.PROGRESSING, "starting")
HEALTHY = role.Report(role.Health.HEALTHY)
NOT_NOTIFIED = "the program has not sent READY=1 yet"
DONE = role.Report(role.Health.HEALTHY, role.DONE, "exited with status 0")
STABLE_S = 600.0  # a program that has been ready for this long has made up for its earlier crashes


class Phase(enum.Enum):
    """Whether the program is down, is running but not ready yet, or is ready."""

    DOWN = enum.auto()
    """No process is running, or the process has been asked to stop."""
    WAITING = enum.auto()
    """The process is running and has not passed its readiness probe since its start or last reload."""
    READY = enum.auto()


class Spawned(msgspec.Struct, frozen=True):
    """An input that reports that the program's process has started."""

    process: effects.ProcessId
    standby: bool = False
    """Whether the program runs as a standby. A standby may never pass the readiness probe, so it is not restarted
    for failing that probe.
    """


class Exited(msgspec.Struct, frozen=True):
    """The process has exited. Its child processes and `post_stop` may still be running."""

    process: effects.ProcessId


class Stopping(msgspec.Struct, frozen=True):
    """An input that reports that the program is about to receive its stop signal."""


class Reloading(msgspec.Struct, frozen=True):
    """The process is about to receive its reload signal, after which it must become ready again."""


class ReloadReverted(msgspec.Struct, frozen=True):
    """The process did not accept the last reload and keeps running with its previous files."""


class Reconfigured(msgspec.Struct, frozen=True):
    """An input that reports that the program's parameters have changed without a restart."""

    params: process_params.ProcessParams


class Probed(msgspec.Struct, frozen=True):
    """A probe has finished; `problem` is None if the probe succeeded."""

    epoch: int
    problem: str | None


class Notified(msgspec.Struct, frozen=True):
    """The program has sent an sd_notify(3) message."""

    ready: bool
    status: str = ""


class Idle(msgspec.Struct, frozen=True):
    """No process is running, and `report` explains why: `pre_start` is running, or a restart is delayed."""

    report: role.Report


class Crashed(msgspec.Struct, frozen=True):
    """The process has exited although nobody asked it to. `detail` describes the exit."""

    detail: str
    is_clean: bool = False
    """Whether the status was 0. After a run of a minute, such an exit is taken to be intended."""


class CrashLooping(msgspec.Struct, frozen=True):
    """An input that reports that the program crashes repeatedly. The program counts as failed until it has stayed
    ready for `limits.CRASH_WINDOW_S` seconds.
    """

    detail: str


class Finished(msgspec.Struct, frozen=True):
    """The program has exited and is not restarted; `problem` is None if it succeeded."""

    problem: str | None


class Tick(msgspec.Struct, frozen=True):
    """An input that the caller sends when the state machine's `deadline` is reached."""


Input = (
    Spawned | Exited | Stopping | Reloading | ReloadReverted | Reconfigured
    | Probed | Notified | Idle | Crashed | CrashLooping | Finished | Tick
)  # fmt: skip


class Probe(msgspec.Struct, frozen=True):
    """An output that tells the caller to run the program's readiness probe or health probe repeatedly. The caller
    stops when `Machine.epoch` no longer equals `epoch`, for example because the program has exited or reloaded.
    """

    epoch: int
    readiness: bool


class Restart(msgspec.Struct, frozen=True):
    """An output that tells the caller to stop the program and start it again."""


Output = Probe | Restart


class Machine:
    """The state machine that decides the health of one program across all of its runs."""

    def __init__(self, params: process_params.ProcessParams, *, limits_start: bool = True) -> None:
        self.params = params
        self.limits_start = limits_start
        """Whether `restart_after` also restarts a program that is not ready within `start_timeout`."""
        self.phase = Phase.DOWN
        self.epoch = 0
        self.process: effects.ProcessId | None = None
        """The program's current process, or None in the phase `DOWN`."""
        self._report = STARTING
        self._entered_at = 0.0
        self._failures = 0
        self._crash_loop = ""
        self._crashes = 0
        """How often the program has crashed, or was restarted by its probe, since its last long healthy run."""
        self._last_crash = ""
        self._spawned_at = 0.0
        self._standby = False
        self._last_exited: effects.ProcessId | None = None
        self._ready_before_reload: role.Report | None = None

    @property
    def report(self) -> role.Report:
        """The current health of the program."""
        if self._crash_loop:
            return role.Report(role.Health.FAILED, "crash_loop", self._crash_loop)
        if self._report == HEALTHY and self._crashes >= limits.CRASHES_UNTIL_LAST_GOOD:
            detail = f"crashed or hung {self._crashes} times in a row (last time: {self._last_crash})"
            return role.Report(role.Health.HEALTHY, role.UNSTABLE, detail)
        return self._report

    @property
    def has_been_ready(self) -> bool:
        """Whether the current process has become ready, so that clients may be using it."""
        return self.phase is Phase.READY or self._ready_before_reload is not None

    @property
    def deadline(self) -> float | None:
        """The time at which the next `Tick` is due."""
        params = self.params
        if self.phase is Phase.READY and self._crash_loop:
            return self._entered_at + limits.CRASH_WINDOW_S
        if self.phase is Phase.READY and self._crashes:
            return self._entered_at + STABLE_S
        if self.phase is not Phase.WAITING:
            return None
        if params.ready.after is not None:
            return self._entered_at + durations.seconds(params.ready.after)
        if params.health_probe.restart_after is not None and self.limits_start and not self._standby:
            return self._entered_at + durations.seconds(params.start_limit)
        return None

    def handle(self, event: Input, now: float) -> tuple[Output, ...]:
        """Handle one input and return the actions that the caller must perform."""
        match event:
            case Spawned() | Exited() | Stopping() | Idle() | CrashLooping() | Finished():
                return self._handle_process_event(event, now)
            case Crashed(detail, is_clean) if not is_clean or now - self._spawned_at < limits.CRASH_WINDOW_S:
                self._crashes, self._last_crash = self._crashes + 1, detail
            case Reloading() | ReloadReverted() | Reconfigured():
                return self._handle_reconfiguration(event, now)
            case Probed(epoch, problem) if epoch == self.epoch:
                return self._handle_probe_result(problem, now)
            case Notified(ready, status) if self.phase is Phase.WAITING and self.params.ready.notify:
                if ready:
                    return self._enter(Phase.READY, HEALTHY, now)
                if status:
                    self._report = _not_ready(f"{NOT_NOTIFIED}; it reports: {status}")
            case Tick() if self.deadline is not None and now >= self.deadline:
                return self._handle_deadline(now)
            case _:
                pass
        return ()

    def _handle_process_event(
        self, event: Spawned | Exited | Stopping | Idle | CrashLooping | Finished, now: float
    ) -> tuple[Output, ...]:
        match event:
            case Spawned(process, standby) if process != self._last_exited:  # the exit may be seen first
                self.process, self._standby, self._spawned_at = process, standby, now
                return self._enter(Phase.WAITING, self._first_report(), now)
            case Exited(process):
                self._last_exited = process
                if process == self.process:
                    detail = "the program has exited, and its cleanup is in progress"
                    self._enter(Phase.DOWN, role.Report(role.Health.PROGRESSING, "exited", detail), now)
            case Stopping() if self.phase is not Phase.DOWN:
                self._enter(Phase.DOWN, role.Report(role.Health.PROGRESSING, "stopping"), now)
            case Idle(report):
                self._enter(Phase.DOWN, report, now)
            case CrashLooping(detail):
                self._crash_loop = detail
            case Finished(problem):
                self._crash_loop, self._crashes = "", 0
                report = DONE if problem is None else role.Report(role.Health.FAILED, "ended", problem)
                self._enter(Phase.DOWN, report, now)
            case _:
                pass
        return ()

    def _handle_reconfiguration(
        self, event: Reloading | ReloadReverted | Reconfigured, now: float
    ) -> tuple[Output, ...]:
        if isinstance(event, Reconfigured):
            self.params = event.params
        if self.phase is Phase.DOWN:
            return ()
        match event:
            case Reloading():
                self._ready_before_reload = self._report if self.phase is Phase.READY else None
                return self._enter(Phase.WAITING, role.Report(role.Health.PROGRESSING, "reloading"), now)
            case ReloadReverted() if self._ready_before_reload is not None:
                return self._enter(Phase.READY, self._ready_before_reload, now)
            case _:
                degraded = self._report.health is role.Health.DEGRADED
                if degraded and not self.params.health_probe.is_repeatable:  # nothing would ever clear it
                    self._report = HEALTHY
                return self._enter(self.phase, self._report, self._entered_at)

    def _first_report(self) -> role.Report:
        if self.params.ready.notify:
            return _not_ready(NOT_NOTIFIED)
        if self.params.ready.done:
            return _not_ready("the program is still running; it is ready once it has exited with status 0")
        return self._report if self._report.code == "restarting" else STARTING

    def _handle_probe_result(self, problem: str | None, now: float) -> tuple[Output, ...]:
        if self.phase is Phase.WAITING:
            if problem is None:
                return self._enter(Phase.READY, HEALTHY, now)
            self._report = _not_ready(problem)
        elif problem is None:
            self._failures, self._report = 0, HEALTHY
        else:
            probe = self.params.health_probe
            self._failures += 1
            if probe.restart_after is not None and self._failures >= probe.restart_after:
                return self._restart(problem, now)
            if self._failures >= probe.failures:
                self._report = role.Report(role.Health.DEGRADED, role.PROBE_FAILED, problem)
        return ()

    def _handle_deadline(self, now: float) -> tuple[Output, ...]:
        if self.phase is Phase.READY:
            self._crash_loop, self._crashes = "", 0
            return ()
        if self.params.ready.after is not None:
            return self._enter(Phase.READY, HEALTHY, now)
        return self._restart(f"the readiness probe did not succeed within {self.params.start_limit}", now)

    def _restart(self, problem: str, now: float) -> tuple[Output, ...]:
        detail = f"the program is being restarted: {problem}"
        self._crashes, self._last_crash = self._crashes + 1, problem
        self._enter(Phase.DOWN, role.Report(role.Health.PROGRESSING, "restarting", detail), now)
        return (Restart(),)

    def _enter(self, phase: Phase, report: role.Report, now: float) -> tuple[Output, ...]:
        """Switch to `phase`, and return a `Probe` output if that phase needs a probe. From now on, the results of
        probes that began earlier are ignored.
        """
        self.phase, self._report, self._entered_at, self._failures = phase, report, now, 0
        self.epoch += 1
        if phase is Phase.DOWN:
            self.process, self._ready_before_reload = None, None
            return ()
        waiting = phase is Phase.WAITING
        probe = self.params.ready if waiting else self.params.health_probe
        return (Probe(self.epoch, readiness=waiting),) if probe.is_repeatable else ()


def _not_ready(detail: str) -> role.Report:
    return role.Report(role.Health.PROGRESSING, "not_ready", detail)
