"""The pure state machine that supervises one process. It tracks the wanted state and the observed state separately.

The caller performs the outputs in order and reports the results. It sends exactly one `Started` or `SpawnFailed`
for each `Spawn`, and one `Exited` when a process has exited.

- At most one process runs at a time. The caller decides when that process is ready.
- A process that does not stop in time is killed with its whole process group. The group never outlives its leader.
- Any exit that was not requested is a crash.
- The third crash in a row is reported as a crash loop, and only once. A run of a minute ends the row.
"""

import enum
from collections.abc import Mapping

import msgspec

from tiercast.common import backoff, limits
from tiercast_core import effects

SIGTERM = 15
SIGKILL = 9
SIGUSR1 = 10
KILL_AGAIN_S = 1.0  # a group that forks while it is killed needs another round


class DesiredState(enum.StrEnum):
    """Whether the caller wants the supervised process to be running or stopped."""

    STOPPED = "stopped"
    RUNNING = "running"


class State(enum.StrEnum):
    """The observed state of the process."""

    STOPPED = "stopped"
    STARTING = "starting"
    RUNNING = "running"
    STOPPING = "stopping"
    KILLING = "killing"
    BACKOFF = "backoff"
    DONE = "done"
    """The process has exited on its own and is not restarted."""


class Restart(enum.StrEnum):
    """The restart policy, which determines whether a process is restarted after it exits on its own."""

    ALWAYS = "always"
    ON_FAILURE = "on-failure"
    NEVER = "never"


class Event(enum.Enum):
    """The kind of an input to the supervision state machine. Together with the current state, it selects an action
    in `TABLE`.
    """

    WANT_RUN = enum.auto()
    WANT_STOP = enum.auto()
    STARTED = enum.auto()
    SPAWN_FAILED = enum.auto()
    EXITED = enum.auto()
    ADOPTED = enum.auto()
    RENEWED = enum.auto()
    FROZEN = enum.auto()
    DUE = enum.auto()


class Action(enum.Enum):
    """An action that the supervision state machine takes in response to an input. `TABLE` selects the action."""

    IGNORE = enum.auto()
    SPAWN = enum.auto()
    TAKE = enum.auto()
    STRAY = enum.auto()
    ASK = enum.auto()
    KILL = enum.auto()
    END = enum.auto()
    CRASH = enum.auto()
    ENDED = enum.auto()
    REST = enum.auto()


def _transition_row(**cells: Action) -> Mapping[Event, Action]:
    return {event: cells.get(event.name.lower(), Action.IGNORE) for event in Event}


TABLE: Mapping[State, Mapping[Event, Action]] = {
    State.STOPPED: _transition_row(want_run=Action.SPAWN, started=Action.STRAY, adopted=Action.TAKE),
    State.STARTING: _transition_row(started=Action.TAKE, spawn_failed=Action.CRASH, adopted=Action.STRAY),
    State.RUNNING: _transition_row(
        want_stop=Action.ASK,
        started=Action.STRAY,
        exited=Action.CRASH,
        adopted=Action.STRAY,
        frozen=Action.END,
    ),
    State.STOPPING: _transition_row(started=Action.STRAY, exited=Action.ENDED, adopted=Action.STRAY, due=Action.KILL),
    State.KILLING: _transition_row(started=Action.STRAY, exited=Action.ENDED, adopted=Action.STRAY, due=Action.KILL),
    State.BACKOFF: _transition_row(
        want_stop=Action.REST,
        started=Action.STRAY,
        adopted=Action.TAKE,
        renewed=Action.SPAWN,
        due=Action.SPAWN,
    ),
    State.DONE: _transition_row(want_stop=Action.REST, started=Action.STRAY, adopted=Action.TAKE),
}


class SetDesired(msgspec.Struct, frozen=True):
    """An input that changes the wanted state of the process."""

    wanted: DesiredState


class Started(msgspec.Struct, frozen=True):
    """The result of a `Spawn`: the process is running."""

    process: effects.ProcessId


class SpawnFailed(msgspec.Struct, frozen=True):
    """The result of a `Spawn`: the process could not be started."""

    detail: str


class Exited(msgspec.Struct, frozen=True):
    """A process has exited."""

    exit: effects.Exit


class Adopted(msgspec.Struct, frozen=True):
    """An input that reports a process that is still running from before the supervisor restarted. The process is
    kept running until a `SetDesired` input says otherwise.
    """

    process: effects.ProcessId


class ParamsChanged(msgspec.Struct, frozen=True):
    """An input that reports that the process's parameters have changed. Earlier crashes no longer count, and a
    restart that is being delayed happens immediately.
    """


class Unresponsive(msgspec.Struct, frozen=True):
    """The process is running but unresponsive. It is killed, and its exit counts as a crash."""


class Tick(msgspec.Struct, frozen=True):
    """Time has passed. The caller sends this input when the state machine's `deadline` is reached."""


Input = SetDesired | Started | SpawnFailed | Exited | Adopted | ParamsChanged | Unresponsive | Tick


class Spawn(msgspec.Struct, frozen=True):
    """An output that tells the caller to start the current command."""


class Signal(msgspec.Struct, frozen=True):
    """An output that tells the caller to send a signal to the process, or to its whole process group."""

    process: effects.ProcessId
    signal: int
    group: bool


class ReportUp(msgspec.Struct, frozen=True):
    """An output that reports that the process is running, though not necessarily ready."""

    process: effects.ProcessId


class ReportDown(msgspec.Struct, frozen=True):
    """The process has exited or could not be started."""

    wanted: bool
    """Whether the process was asked to stop."""
    detail: str
    retry_in_s: float | None = None


class CrashLooping(msgspec.Struct, frozen=True):
    """The process crashes repeatedly; restarts continue with growing delays until the wanted state changes."""

    crashes: int
    detail: str


class Finished(msgspec.Struct, frozen=True):
    """The process has exited on its own, and the policy does not restart it."""

    status: int | None
    detail: str


Output = Spawn | Signal | ReportUp | ReportDown | CrashLooping | Finished


class Policy(msgspec.Struct, frozen=True):
    """The time limits and restart delays for one supervised process."""

    stop_signal: int = SIGTERM
    stop_timeout_s: float = limits.STOP_TIMEOUT_S
    backoff_min_s: float = limits.RESTART_BACKOFF_MIN_S
    backoff_max_s: float = limits.RESTART_BACKOFF_MAX_S
    crashes: int = limits.CRASHES_UNTIL_LAST_GOOD
    window_s: float = limits.CRASH_WINDOW_S
    restart: Restart = Restart.ALWAYS


def describe(status: int | None) -> str:
    """Describe how a process ended. A negative status is the signal that killed it."""
    if status is None:
        return "exited with an unknown status"
    return f"exited with status {status}" if status >= 0 else f"was killed by signal {-status}"


class Machine:
    """The state machine that supervises one process."""

    def __init__(self, policy: Policy) -> None:
        self.policy = policy
        self.desired = DesiredState.STOPPED
        self.state = State.STOPPED
        self.process: effects.ProcessId | None = None
        self.deadline: float | None = None
        self._crashes = 0
        self._since = 0.0

    def handle(self, event: Input, now: float) -> tuple[Output, ...]:
        """Handle one input; the caller must perform the outputs in order."""
        match event:
            case SetDesired(wanted=wanted):
                self.desired = wanted
            case Exited(exit=ended) if ended.process != self.process:
                return ()
            case Tick() if self.deadline is None or now < self.deadline:
                return ()
            case ParamsChanged():
                self._forget_crashes()
            case Started() | SpawnFailed() | Exited() | Adopted() | Unresponsive() | Tick():
                pass
        return self._perform(TABLE[self.state][_event_kind(event)], event, now)

    def _perform(self, action: Action, event: Input, now: float) -> tuple[Output, ...]:
        match action:
            case Action.IGNORE:
                return ()
            case Action.SPAWN:
                return self._spawn()
            case Action.TAKE:
                return self._track_process(_process_of(event), adopted=isinstance(event, Adopted), now=now)
            case Action.STRAY:
                return self._kill_stray(_process_of(event))
            case Action.ASK:
                return self._request_stop(now)
            case Action.KILL | Action.END:
                return self._kill(action, now)
            case Action.CRASH:
                return self._handle_unexpected_exit(event, now)
            case Action.ENDED:
                return self._handle_requested_exit(event)
            case Action.REST:
                return self._enter_stopped()

    def _spawn(self) -> tuple[Output, ...]:
        self._enter(State.STARTING, None)
        return (Spawn(),)

    def _track_process(self, process: effects.ProcessId, *, adopted: bool, now: float) -> tuple[Output, ...]:
        if adopted:
            self.desired = DesiredState.RUNNING
        self.process = process
        self._since = now
        self._enter(State.RUNNING, None)
        stop = self._request_stop(now) if self.desired is DesiredState.STOPPED else ()
        return (ReportUp(process), *stop)

    def _kill_stray(self, process: effects.ProcessId) -> tuple[Output, ...]:
        return () if process == self.process else (Signal(process, SIGKILL, group=True),)

    def _request_stop(self, now: float) -> tuple[Output, ...]:
        assert self.process is not None
        self._enter(State.STOPPING, now + self.policy.stop_timeout_s)
        return (Signal(self.process, self.policy.stop_signal, group=False),)

    def _kill(self, action: Action, now: float) -> tuple[Output, ...]:
        """Kill the process group. If the process is killed for being unresponsive, the state stays `running`, so
        that the exit counts as a crash.
        """
        assert self.process is not None
        if action is Action.KILL:
            self._enter(State.KILLING, now + KILL_AGAIN_S)
        return (Signal(self.process, SIGKILL, group=True),)

    def _handle_unexpected_exit(self, event: Input, now: float) -> tuple[Output, ...]:
        """Handle an exit that was not requested: kill the group, and schedule a restart if the process is still
        wanted.
        """
        detail = event.detail if isinstance(event, SpawnFailed) else _describe_exit_event(event)
        kill_outputs = self._kill_remaining_group()
        if self.desired is DesiredState.STOPPED:
            return (*kill_outputs, *self._enter_stopped(), ReportDown(wanted=True, detail=detail))
        if isinstance(event, Exited) and self._is_done(event.exit.status):
            self._enter_stopped()
            self._enter(State.DONE, None)
            return (*kill_outputs, Finished(event.exit.status, detail))
        if isinstance(event, Exited) and self._run_resets_crash_count(event.exit.status, now):
            self._forget_crashes()
        delay = self._delay()
        self._crashes += 1
        self._enter(State.BACKOFF, now + delay)
        down = ReportDown(wanted=False, detail=detail, retry_in_s=delay)
        if self._crashes != self.policy.crashes:
            return (*kill_outputs, down)
        return (*kill_outputs, down, CrashLooping(self._crashes, detail))

    def _run_resets_crash_count(self, status: int | None, now: float) -> bool:
        """Return whether the run that has just ended makes up for earlier crashes. A program may exit with status 0 on
        purpose after each batch of work, so half the time is then enough.
        """
        return now - self._since >= self.policy.window_s / (2 if status == 0 else 1)

    def _is_done(self, status: int | None) -> bool:
        restart = self.policy.restart
        return restart is Restart.NEVER or (restart is Restart.ON_FAILURE and status == 0)

    def _handle_requested_exit(self, event: Input) -> tuple[Output, ...]:
        kill_outputs = self._kill_remaining_group()
        down = ReportDown(wanted=True, detail=_describe_exit_event(event))
        self._enter_stopped()
        spawn_outputs = self._spawn() if self.desired is DesiredState.RUNNING else ()
        return (*kill_outputs, down, *spawn_outputs)

    def _enter_stopped(self) -> tuple[Output, ...]:
        self._forget_crashes()
        self._enter(State.STOPPED, None)
        return ()

    def _kill_remaining_group(self) -> tuple[Output, ...]:
        dead, self.process = self.process, None
        return () if dead is None else (Signal(dead, SIGKILL, group=True),)

    def _delay(self) -> float:
        return backoff.delay_s(self._crashes, self.policy.backoff_min_s, self.policy.backoff_max_s)

    def _forget_crashes(self) -> None:
        self._crashes = 0

    def _enter(self, state: State, deadline: float | None) -> None:
        self.state, self.deadline = state, deadline


def _event_kind(event: Input) -> Event:
    match event:
        case SetDesired(wanted=wanted):
            return Event.WANT_RUN if wanted is DesiredState.RUNNING else Event.WANT_STOP
        case Started():
            return Event.STARTED
        case SpawnFailed():
            return Event.SPAWN_FAILED
        case Exited():
            return Event.EXITED
        case Adopted():
            return Event.ADOPTED
        case ParamsChanged():
            return Event.RENEWED
        case Unresponsive():
            return Event.FROZEN
        case Tick():
            return Event.DUE


def _process_of(event: Input) -> effects.ProcessId:
    assert isinstance(event, Started | Adopted)
    return event.process


def _describe_exit_event(event: Input) -> str:
    assert isinstance(event, Exited)
    return describe(event.exit.status)
