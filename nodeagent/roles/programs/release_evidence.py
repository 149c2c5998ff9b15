"""Judges a release on a pilot by the program's ports and metrics, with the rules that apply to its settings.

A release restarts the role, so the observations are kept in `Context.memory`. The role host carries out the experiment
of `tiercast.metrics.experiment`: the codes `COMPARE_WITH_EARLIER` and `TRY_AGAIN` make it switch between the new
parameters and the last good ones.

Invariant: the report of a role changes only because of a release that was on trial when the program started with it.
"""

import math
from collections.abc import Callable

import anyio
import anyio.to_thread

from nodeagent.roles import process_params
from nodeagent.roles.programs import program, readiness, role_metrics
from nodeagent.supervision import exits
from tiercast.metrics import comparison, experiment
from tiercast_core import role
from tiercast_core.settings import program_starts
lazy from tiercast.metrics import fetching

WORSE = "worse_than_before"


class _Memory:
    """What the instances of one role pass on to each other."""

    def __init__(self) -> None:
        self.experiment = experiment.Experiment()
        self.settled: process_params.ProcessParams | None = None
        """The last parameters that were not on probation."""
        self.tried: process_params.ProcessParams | None = None
        self.starts: program_starts.Starts | None = None
        """Set if the previous instance was listening on a port when a trial stopped it."""


class ReleaseEvidence:
    """Observes one instance of a `process` role."""

    def __init__(self, current: Callable[[], program.Program]) -> None:
        self._current, self._context = current, current().context
        self._now = self._context.clock.monotonic
        memory = self._context.memory.setdefault(__name__, _Memory())
        assert isinstance(memory, _Memory)
        self._memory, self._experiment = memory, memory.experiment
        self._starts, memory.starts = memory.starts, None
        self._phase = readiness.Phase.DOWN
        self._is_on_probation = self._is_following = False
        self._wake = anyio.Event()
        self._shares_readings = False
        self._own_reading_until = -math.inf

    def on_health(self, machine: readiness.Machine) -> None:
        """Note the start, the readiness and the end of a run. A reload counts as a start."""
        if machine.phase is self._phase:
            return
        self._phase = machine.phase
        self._experiment.on_stop()
        if self._phase is readiness.Phase.READY:
            self._begin_run()
        elif self._phase is readiness.Phase.WAITING and self._starts is not None:
            has_probe, is_attempt = self._current().params.has_probe, self._context.is_on_trial()
            self._starts.on_start(self._now(), "", has_probe=has_probe, is_attempt=is_attempt)
        self._follow_if_due()

    def on_reconfigured(self) -> None:
        """Note new parameters for which the program has neither restarted nor reloaded."""
        if self._phase is readiness.Phase.READY:
            self._begin_run(is_same_program=True)
            self._follow_if_due()

    def on_shared_reading(self, reading: comparison.Reading, requested_at: float) -> None:
        """Use a reading that was made for the role's settings, so that the program is not asked twice. A release on
        probation makes its own readings.
        """
        if self._is_on_probation or self._experiment.phase is not experiment.Phase.STEADY:
            return
        self._shares_readings = True
        if requested_at > self._own_reading_until:  # two readings in the wrong order would look like a reset
            self._experiment.on_reading(reading, requested_at, self._now())
        self._wake.set()

    async def before_stop(self) -> None:
        """Observe the program once more, if a trial is about to restart it."""
        target, is_change = self._current(), self._context.stopping() == exits.CHANGE
        if self._phase is not readiness.Phase.READY or not (is_change and self._context.is_on_trial()):
            return
        if not target.params.has_probe and await anyio.to_thread.run_sync(target.is_listening):
            starts = self._memory.starts = program_starts.Starts()
            starts.on_start(self._now(), "", has_probe=False, is_attempt=False)
            starts.on_scan(self._now(), is_listening=True)
        if self._experiment.needs_last_reading(self._now()):
            await self._read(is_last=True)

    def adjust(self, report: role.Report) -> role.Report:
        """Return the role's health, given that of its program."""
        if report.health is not role.Health.HEALTHY or self._phase is not readiness.Phase.READY:
            return report
        if self._starts is not None and self._starts.has_lost_port:
            return role.Report(role.Health.FAILED, WORSE, program_starts.NO_PORT)
        if self._starts is not None and self._starts.lacks_port:
            return role.Report(role.Health.PROGRESSING, "not_ready", program_starts.NO_PORT)
        match self._experiment.phase, self._is_on_probation:
            case experiment.Phase.REJECTED, True:
                return role.Report(role.Health.FAILED, WORSE, self._experiment.figures)
            case experiment.Phase.CONTROL, True:
                return role.Report(role.Health.HEALTHY, role.COMPARE_WITH_EARLIER, self._experiment.figures)
            case experiment.Phase.SECOND, False:
                return role.Report(role.Health.HEALTHY, role.TRY_AGAIN, self._experiment.figures)
            case _:
                return report

    def _begin_run(self, *, is_same_program: bool = False) -> None:
        memory, params, self._shares_readings = self._memory, self._current().params, False
        may_return = not (process_params.is_stateful(params) or params.restart_policy == "never")
        is_new = memory.settled not in (None, params) and (self._is_on_probation or not is_same_program)
        self._is_on_probation = is_new and may_return and self._context.is_on_trial()
        if params != (memory.tried if self._is_on_probation else memory.settled):
            self._experiment.on_change()
        if self._is_on_probation:
            memory.tried = params
        else:
            memory.settled = params
        if params.metrics is None:
            self._experiment.on_stop()
        else:
            self._experiment.on_start(self._now(), is_on_probation=self._is_on_probation)
        self._note_readiness()

    def _note_readiness(self) -> None:
        if self._starts is not None and self._phase is readiness.Phase.READY and not self._starts.lacks_port:
            self._starts.on_ready(self._now())

    def _port_check_at(self) -> float:
        return math.inf if self._starts is None or self._phase is readiness.Phase.DOWN else self._starts.scan_at

    def _read_at(self) -> float:
        """Return when to read the metrics, which is only after a shared reading has failed to arrive."""
        return self._experiment.read_at + (fetching.RESPONSE_S if self._shares_readings else 0.0)

    def _follow_if_due(self) -> None:
        """Most programs need no task, because they have no metrics and are not on trial."""
        self._wake.set()
        if not self._is_following and min(self._port_check_at(), self._read_at()) < math.inf:
            self._is_following = True
            self._context.background(self._follow)

    async def _follow(self) -> None:
        while (due_at := min(self._port_check_at(), self._read_at())) < math.inf:
            self._wake = anyio.Event()
            if self._now() < due_at:
                with anyio.move_on_after(due_at - self._now()):
                    await self._wake.wait()
                continue
            await (self._check_port() if due_at == self._port_check_at() else self._read())
            self._context.changed()
        self._is_following = False

    async def _check_port(self) -> None:
        assert self._starts is not None
        is_listening = await anyio.to_thread.run_sync(self._current().is_listening)
        self._starts.on_scan(self._now(), is_listening=is_listening)
        self._note_readiness()

    async def _read(self, *, is_last: bool = False) -> None:
        endpoint, requested_at = role_metrics.find_endpoint(self._current()), self._now()
        if endpoint is None:
            self._experiment.on_stop()
            return
        timeout_s = fetching.LAST_READING_S if is_last else fetching.RESPONSE_S
        self._own_reading_until = math.inf
        reading = await anyio.to_thread.run_sync(fetching.read, endpoint, timeout_s, abandon_on_cancel=True)
        self._own_reading_until = self._now()
        if not self._context.is_on_trial():
            self._end_trial()
        self._experiment.on_reading(reading, requested_at, self._now())
        if self._is_on_probation and self._experiment.phase is experiment.Phase.STEADY:
            self._is_on_probation, self._memory.settled = False, self._current().params

    def _end_trial(self) -> None:
        """Give the comparison up. A run with the earlier parameters first ends as usual, so that the role host gets
        `TRY_AGAIN`.
        """
        if self._is_on_probation or self._experiment.phase is experiment.Phase.SECOND:
            self._experiment.on_change()
