"""Runs a supervision state machine with a real launcher and clock.

This module makes no decisions: inputs enter the state machine one at a time, and its outputs are performed in
order.
"""

from collections import deque
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc
import msgspec

from nodeagent.supervision import machine
from tiercast.common import redaction
from tiercast_core import effects

Notice = machine.ReportUp | machine.ReportDown | machine.CrashLooping | machine.Finished


def _default_sweep() -> None:
    """Do nothing. This function is the default for the `sweep` callback of `ProcessSupervisor`, which cleans up after a
    process has exited.
    """


def _default_ended(_ended: effects.Exit) -> None:
    """Do nothing. This function is the default for the `ended` callback of `ProcessSupervisor`, which is called when a
    process exits.
    """


async def _default_prepare() -> None:
    """Do nothing. This function is the default for the `prepare` callback of `ProcessSupervisor`, which runs before a
    process starts.
    """


class ProcessSupervisor:
    """Supervises one process: starts, stops and restarts the process so that it stays in the wanted state.
    Supervision lasts as long as the `run` method does, but `set_desired` and `adopt` may be called earlier.
    """

    def __init__(  # noqa: PLR0913 its means and its callbacks, each by name
        self,
        launcher: effects.Launcher,
        clock: effects.Clock,
        command: Callable[[], effects.Command],
        on_notice: Callable[[Notice], None],
        *,
        policy: machine.Policy | None = None,
        sweep: Callable[[], Awaitable[None] | None] = _default_sweep,
        prepare: Callable[[], Awaitable[None]] = _default_prepare,
        ended: Callable[[effects.Exit], None] = _default_ended,
    ) -> None:
        """Create the supervisor of one process.

        Before every start, the supervisor calls `prepare`, which may raise `OSError`, and then calls `command` to
        get the command to run. After every exit, it calls `ended` immediately, and then `sweep` to clean up. The
        state machine learns of the exit only after `sweep` has returned.
        """
        self._launcher = launcher
        self._clock = clock
        self._command = command
        self._on_notice = on_notice
        self._sweep = sweep
        self._prepare = prepare
        self._ended = ended
        self._machine = machine.Machine(policy or machine.Policy())
        self._inbox: deque[machine.Input] = deque()
        self._wake: anyio.Event | None = None
        self._moved: anyio.Event | None = None
        self.over = False
        """Whether `run` has ended or failed, after which the state no longer changes."""

    @property
    def state(self) -> machine.State:
        """The observed state of the process."""
        return self._machine.state

    @property
    def process(self) -> effects.ProcessId | None:
        """The supervised process, or None if it is not running."""
        return self._machine.process

    def set_desired(self, wanted: machine.DesiredState) -> None:
        """Request that the process be running or stopped. The method returns without waiting for the change."""
        self._put(machine.SetDesired(wanted))

    def set_stop_timeout(self, timeout_s: float) -> None:
        """Change how long the process has to exit after the next stop signal."""
        self._machine.policy = msgspec.structs.replace(self._machine.policy, stop_timeout_s=timeout_s)

    def adopt(self, process: effects.ProcessId) -> None:
        """Adopt a running process that an earlier supervisor started."""
        self._put(machine.Adopted(process))

    def signal(self, signal: int) -> None:
        """Signal the main process if it is running."""
        if self._machine.process is not None:
            self._launcher.kill(self._machine.process, signal, group=False)

    async def wait_for_state(self, *states: machine.State) -> machine.State:
        """Wait until all earlier requests have been handled and the process is in one of `states`, or until the
        supervisor has ended. Return the process's state.
        """
        while not self.over and (self._inbox or self._machine.state not in states):
            if self._moved is None:
                self._moved = anyio.Event()
            await self._moved.wait()
        return self._machine.state

    async def run(self) -> None:
        """Supervise the process until the task is cancelled. Cancelling the task does not stop the process."""
        try:
            async with anyio.create_task_group() as tasks:
                await self._work(tasks)
        finally:
            self.over = True
            self._notify_waiters()

    async def _work(self, tasks: anyio.abc.TaskGroup) -> None:
        while True:
            self._wake = anyio.Event()
            while self._inbox:
                self._handle_input(self._inbox[0], tasks)
                self._inbox.popleft()
            self._notify_waiters()
            await self._sleep(self._wake)
            self._handle_input(machine.Tick(), tasks)

    async def _sleep(self, wake: anyio.Event) -> None:
        deadline = self._machine.deadline
        limit = None if deadline is None else max(0.0, deadline - self._clock.monotonic())
        with anyio.move_on_after(limit):
            await wake.wait()

    def _handle_input(self, event: machine.Input, tasks: anyio.abc.TaskGroup) -> None:
        if isinstance(event, machine.Adopted):
            tasks.start_soon(self._watch, event.process)
        for output in self._machine.handle(event, self._clock.monotonic()):
            self._perform(output, tasks)

    def _perform(self, output: machine.Output, tasks: anyio.abc.TaskGroup) -> None:
        match output:
            case machine.Spawn() if self._prepare is _default_prepare:
                self._spawn(tasks)
            case machine.Spawn():
                tasks.start_soon(self._spawn_prepared, tasks)
            case machine.Signal(process=process, signal=signal, group=group):
                self._launcher.kill(process, signal, group=group)
            case machine.ReportUp() | machine.ReportDown() | machine.CrashLooping() | machine.Finished():
                self._on_notice(output)

    async def _spawn_prepared(self, tasks: anyio.abc.TaskGroup) -> None:
        try:
            await self._prepare()
        except OSError as error:
            self._put(machine.SpawnFailed(redaction.reason(error)))
        else:
            self._spawn(tasks)

    def _spawn(self, tasks: anyio.abc.TaskGroup) -> None:
        try:
            process = self._launcher.spawn(self._command())
        except (OSError, ValueError) as error:  # characters that no argument can have
            self._put(machine.SpawnFailed(f"could not be started: {redaction.reason(error)}"))
        else:
            tasks.start_soon(self._watch, process)
            self._put(machine.Started(process))

    async def _watch(self, process: effects.ProcessId) -> None:
        ended = await self._launcher.wait(process)
        self._ended(ended)
        swept = self._sweep()
        if swept is not None:
            await swept
        self._put(machine.Exited(ended))

    def _put(self, event: machine.Input) -> None:
        self._inbox.append(event)
        if self._wake is not None:
            self._wake.set()

    def _notify_waiters(self) -> None:
        if self._moved is not None:
            self._moved.set()
            self._moved = None
