"""Decides from a program's metrics whether new values make it worse. The module is pure, and all times are seconds of a
monotonic clock.

One worse run proves little, because a database or a network may have failed at the same time. The program therefore
runs with the new values, then with the old ones, and then with the new ones again.

Invariants:

- Values are rejected only if a second run with them is worse than the time before, and also than a run with the old
  values in between.
- Metrics that are not known reject nothing, and every phase but `REJECTED` ends even without them.
"""

import enum
import math
from collections.abc import Iterator

from tiercast.api import request_metrics
from tiercast.common import limits
from tiercast.metrics import comparison, memory

SHORT_PAUSE_S = 2.0  # between the readings of a run's first minute, and of an experiment
PAUSE_S = 60.0  # between all other readings
SHORTEST_RUN_S, LONGEST_RUN_S = 20.0, 80.0  # of the second and third run, which take twice as long as the first
RECOVERY_S = 60.0  # for which the old values may run badly too, before the cause is taken to lie elsewhere
BUSY_PER_S = 1.0  # at this rate, a minute shows a fault that fails a quarter of the requests
LARGEST_FIGURE = 2.0**53  # in a report
NO_BASELINE = "the requests before the change are not known"
NO_CONTROL = "a run was worse, but no request was seen with the earlier values afterwards"
UNCONFIRMED = "a run was worse, but too few requests were seen to confirm it"
SHARED_FAULT = "requests failed or were slow with the earlier values too"


class Phase(enum.Enum):
    STEADY = enum.auto()
    """No values are on probation."""
    FIRST = enum.auto()
    """The program runs with the new values for the first time."""
    CONTROL = enum.auto()
    """That run was worse, and the program must run with the old values."""
    SECOND = enum.auto()
    """The program must run with the new values again."""
    REJECTED = enum.auto()
    """That run was worse too, and the program must run with the old values."""


class Experiment:
    """The metrics of one program. After each call, the owner gives the program the values that `wants_old` names."""

    def __init__(self) -> None:
        self.phase = Phase.STEADY
        self.figures = ""
        """How the last run with the new values was worse, until those values have run well or are replaced."""
        self.read_at = math.inf
        """When the next reading is due. It is infinite between two runs."""
        self._run: comparison.Run | None = None
        self.is_rejected = False
        """Whether the new values have been rejected, and have not run well since."""
        self._is_on_probation = False
        self._history: list[comparison.Interval] = []
        """The requests with values that were not on probation, or have passed."""
        self._before = self._control = comparison.Traffic()
        self._run_s = self._needed_requests = 0.0
        self._well_since = -math.inf
        self._memory = memory.Memory()
        self._caveat = ""
        """Why the probation of the newest values could show nothing."""
        self._compared: comparison.Traffic | None = None
        """The requests of the last finished run with the newest values."""

    @property
    def wants_old(self) -> bool:
        return self.phase in {Phase.CONTROL, Phase.REJECTED}

    @property
    def is_suspect(self) -> bool:
        """Whether a run was worse, and the new values have been neither cleared nor rejected since."""
        return bool(self.figures) and not self.is_rejected

    @property
    def suspicion(self) -> str:
        """Says why the program has not confirmed the new values, while `is_suspect` holds."""
        return f"it is comparing the old and the new values, because {self.figures}" if self.is_suspect else ""

    def summarize(self) -> request_metrics.Summary:
        """Return the state for a report. It does not change with every reading."""
        run, traffic = self._run, ""
        if run is not None and run.intervals:
            requests = comparison.add_up(one.traffic for one in run.intervals).size
            is_busy = requests >= BUSY_PER_S * (run.intervals[-1].ended_at - run.intervals[0].began_at)
            traffic = request_metrics.BUSY if is_busy else request_metrics.LIGHT
            traffic = traffic if requests else request_metrics.IDLE
        return request_metrics.Summary(
            traffic=traffic,
            unknown=(run.unknown if run else "") or self._caveat,
            is_suspect=self.is_suspect,
            is_worse=self.is_rejected,
            is_growing=self._memory.is_growing,
            before=self._compared and _to_figures(self._before),
            after=self._compared and _to_figures(self._compared),
        )

    def needs_last_reading(self, now: float) -> bool:
        """Return whether to read the metrics before a planned change. Otherwise, a reading is recent or in progress."""
        return now + SHORT_PAUSE_S < self.read_at < math.inf

    def on_change(self) -> None:
        """End the probation, because its values have been replaced or can no longer be compared."""
        self.phase, self.figures, self._caveat, self._compared = Phase.STEADY, "", "", None
        self._is_on_probation = self.is_rejected = False

    def on_start(self, now: float, *, is_on_probation: bool) -> None:
        """Begin a run, because the program has become ready or has taken other values. `is_on_probation` says that
        those are the new values, and that the program could return to others.
        """
        self._run, self._is_on_probation, self._well_since, self.read_at = (
            comparison.Run(now),
            is_on_probation,
            now,
            now,
        )
        self._memory.on_start(now, has_new_values=is_on_probation and self.phase is Phase.STEADY)
        if not is_on_probation:
            return
        if self.phase is Phase.SECOND and not self.is_rejected:
            if not self._control.size:
                self._pass(NO_CONTROL)
        elif (before := comparison.find_baseline(self._history)) is None:
            self._pass(NO_BASELINE)
        elif self.is_rejected:  # the time since the rejection takes the place of the run with the old values
            self.phase, self._before, self._control = Phase.SECOND, before, before
        else:
            self.phase, self._before = Phase.FIRST, before

    def on_stop(self) -> None:
        """End a run, whatever the cause. A probation begins again with the next one."""
        self._run, self.read_at = None, math.inf

    def on_reading(self, reading: comparison.Reading, requested_at: float, now: float) -> None:
        """Record a reading. One that was requested before the run began may be that of another process."""
        if (run := self._run) is None or requested_at < run.began_at:
            return
        interval = run.add(reading, now)
        is_steady = now >= run.began_at + limits.PROBATION_S and self.phase in {Phase.STEADY, Phase.REJECTED}
        self._memory.add(reading.memory_bytes, now)
        is_quiet = is_steady and not self._memory.is_growing
        self.read_at = now + (PAUSE_S if is_quiet else max(SHORT_PAUSE_S, now - requested_at))
        if self._is_on_probation:
            self._evaluate(run, now)
            return
        self._history = [one for one in self._history if one.ended_at > now - comparison.BEFORE_S and not run.was_reset]
        self._history += [interval] if interval and not run.was_reset else []
        if self.phase is Phase.CONTROL:
            self._evaluate_control(run, now)
        elif self.phase is Phase.STEADY and now >= run.began_at + comparison.BEFORE_S:
            self._caveat = ""

    def _evaluate(self, run: comparison.Run, now: float) -> None:
        traffic, age_s = run.measure(), now - run.began_at
        figures = comparison.describe_decline(traffic, self._before)
        if self.phase is Phase.FIRST:
            if figures:
                self._run_s = min(max(2 * age_s, SHORTEST_RUN_S), LONGEST_RUN_S)
                self._needed_requests = min(traffic.size, BUSY_PER_S * SHORTEST_RUN_S)
                self._leave(Phase.CONTROL, figures)
            elif age_s >= limits.PROBATION_S:
                self._pass()
        elif figures and (against_control := comparison.describe_decline(traffic, self._control)):
            self.is_rejected = True
            self._leave(Phase.REJECTED, figures if self._before.size else against_control)
        elif age_s >= self._run_s and traffic.size >= self._needed_requests:
            self._pass(SHARED_FAULT if figures else "")
        elif age_s >= LONGEST_RUN_S and self.is_rejected:  # a quiet night does not lift a rejection
            self._leave(Phase.REJECTED, self.figures)
        elif age_s >= LONGEST_RUN_S:
            self._pass(UNCONFIRMED)

    def _evaluate_control(self, run: comparison.Run, now: float) -> None:
        """Wait until the old values have run well for long enough, or until that is overdue."""
        traffic = run.measure(self._well_since)
        if comparison.describe_decline(traffic, self._before):
            self._well_since = now
        if traffic.size and now >= self._well_since + self._run_s:
            self.phase, self._control = Phase.SECOND, traffic
        elif now >= run.began_at + self._run_s + RECOVERY_S:
            self.phase, self._control = Phase.SECOND, run.measure()

    def _leave(self, phase: Phase, figures: str) -> None:
        self.phase, self.figures, self._is_on_probation = phase, figures, False
        self._keep_compared()
        self.on_stop()

    def _pass(self, caveat: str = "") -> None:
        assert self._run is not None
        self.on_change()
        self._keep_compared()
        self._caveat, self._history = caveat, [] if self._run.was_reset else list(self._run.intervals)

    def _keep_compared(self) -> None:
        if self._run is not None and (traffic := self._run.measure()).size:
            self._compared = traffic


def _to_figures(traffic: comparison.Traffic) -> request_metrics.Figures:
    """A program can export any number, and a report with one beyond the limit would be rejected."""
    return request_metrics.Figures(
        requests=round(min(traffic.size, LARGEST_FIGURE)),
        error_share=traffic.error_share if traffic.requests else None,
        mean_s=min(traffic.mean_s, LARGEST_FIGURE) if traffic.timed else None,
    )


class Warnings:
    """Finds the lines for a program's log."""

    def __init__(self) -> None:
        self._phase, self._unknown = Phase.STEADY, ""

    def find_new(self, experiment: Experiment) -> Iterator[str]:
        """Yield what has changed since the last call. Call this after each reading."""
        previous, self._phase = self._phase, experiment.phase
        if experiment.phase is not previous:
            if experiment.wants_old:
                again = " again" * experiment.is_rejected
                yield f"returning to the earlier settings{again}, because {experiment.figures}"
            elif experiment.phase is Phase.SECOND:
                yield "trying the latest settings again"
        if (unknown := experiment.summarize().unknown) not in {"", self._unknown}:
            self._unknown = unknown
            yield f"the metrics are not known: {unknown}"
