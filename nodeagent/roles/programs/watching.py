"""Observes a program for the `readiness` state machine: runs the program's probes and timers, and reads its notify
socket.

This module makes no decisions. Before passing on an observation, it checks that the process is still alive. The
check is needed because a busy event loop may deliver a timer or a probe result before an exit that happened
earlier.
"""

import contextlib
from collections.abc import Callable

import anyio
import anyio.lowlevel

from nodeagent.roles import durations
from nodeagent.roles.programs import captured, notify_socket, probes, program, readiness
from tiercast.common import backoff
from tiercast_core.host import ticks

PROBE_FIRST_S = 0.05
PROBE_SLOWEST_S = 1.0
UNANSWERED = frozenset({"not_ready", "probe_failed"})
"""The report codes of a program that is running but does not pass its probe."""


class Watch:
    """Runs the probes of one program and tracks its health across restarts, until the role stops."""

    def __init__(
        self,
        current: Callable[[], program.Program],
        restart: Callable[[], None],
        runner: captured.Runner | None = None,
    ) -> None:
        """Create the observer. `current` returns the program with its current parameters, and `runner` runs the
        command of its health probe. Raises `OSError` if the notify socket cannot be created.
        """
        self._current = current
        self._restart = restart
        self._runner = runner
        self.on_change: Callable[[readiness.Machine], None] = lambda _machine: None
        """Called after each change of the program's phase or report."""
        self._context = current().context
        self.machine = readiness.Machine(current().params)
        self._probing = anyio.CancelScope()
        self._deadline_changed = anyio.Event()
        self._listener: notify_socket.Listener | None = None
        if current().params.ready.notify:
            self._listener = notify_socket.Listener(self._context.random)
            self._context.background(self._read_notifications)
        self._context.background(self._run_timer)

    @property
    def notify_address(self) -> str:
        """The value of `NOTIFY_SOCKET`, or an empty string if the program does not use sd_notify(3)."""
        return "" if self._listener is None else self._listener.address

    def handle(self, event: readiness.Input) -> None:
        """Pass an event to the state machine and perform the resulting actions."""
        machine = self.machine
        report, epoch, deadline = machine.report, machine.epoch, machine.deadline
        machine.limits_start = self._context.view().second_schema
        outputs = machine.handle(event, self._context.clock.monotonic())
        if machine.epoch != epoch:
            self._probing.cancel()
        if machine.deadline != deadline:
            self._deadline_changed.set()
        for output in outputs:
            match output:
                case readiness.Probe():
                    self._start_probing(output)
                case readiness.Restart():
                    self._restart()
        if machine.report != report:
            self._context.changed()
        if machine.report != report or machine.epoch != epoch:
            self.on_change(machine)

    def flush_notifications(self) -> None:
        """Handle the sd_notify(3) messages that are already queued, so that none of them is attributed to the
        next run or reload.
        """
        if self._listener is not None:
            for message in self._listener.receive(self._current().account.user):
                self._observe(readiness.Notified(message.get("READY") == "1", message.get("STATUS", "")))

    def _observe(self, event: readiness.Probed | readiness.Notified | readiness.Tick) -> None:
        process = self.machine.process
        if process is not None and not self._is_alive():
            self.handle(readiness.Exited(process))
        self.handle(event)

    def _is_alive(self) -> bool:
        assert self.machine.process is not None
        with contextlib.suppress(OSError):  # without a free file descriptor, rely on the exit event
            return self._context.launcher.alive(self.machine.process)
        return True

    async def _read_notifications(self) -> None:
        """Keep reading the notify socket until the role stops, because sd_notify(3) blocks when the socket's
        queue is full.
        """
        assert self._listener is not None
        with contextlib.closing(self._listener):
            while True:
                await self._listener.wait()
                self.flush_notifications()

    async def _run_timer(self) -> None:
        while True:
            self._deadline_changed = anyio.Event()
            deadline = self.machine.deadline
            remaining_s = None if deadline is None else max(0.0, deadline - self._context.clock.monotonic())
            with anyio.move_on_after(remaining_s) as timer:
                await self._deadline_changed.wait()
            if timer.cancelled_caught:
                self._observe(readiness.Tick())

    def _start_probing(self, request: readiness.Probe) -> None:
        scope = self._probing = anyio.CancelScope()

        async def run() -> None:
            with scope:
                await (self._probe_readiness if request.readiness else self._probe_health)(request.epoch)

        self._context.background(run)

    async def _probe_readiness(self, epoch: int) -> None:
        await anyio.lowlevel.checkpoint()
        for pause_s in backoff.delays_s(PROBE_FIRST_S, PROBE_SLOWEST_S):
            problem = await probes.run(self._current(), self.machine.params.ready)
            self._observe(readiness.Probed(epoch, problem))
            await anyio.sleep(pause_s)

    async def _probe_health(self, epoch: int) -> None:
        probe = self.machine.params.health_probe
        pause_s = interval_s = durations.seconds(probe.interval)
        while True:
            await anyio.sleep(pause_s)
            problem = await probes.run(self._current(), probe, self._runner)
            self._observe(readiness.Probed(epoch, problem))
            # Commands and HTTP requests stay spread out, because those of many programs would slow each other down.
            shares_wake_up = problem is None and probe.exec is None and probe.http is None
            pause_s = ticks.delay_s(interval_s) if shares_wake_up else interval_s
