"""Counts the requests of one run of a program, and compares them with an earlier time. The module is pure, and all
times are seconds of a monotonic clock.

Invariant: only the difference between two good readings of one run counts, so a missing, malformed or reset reading
never makes a run worse.
"""

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tiercast.common import wording

BEFORE_S = 300.0  # of requests with the previous values, with which a run is compared
RECENT_S = 30.0  # at the end of that time; an outage that has just begun would vanish in the whole
WARM_UP_S = 10.0  # caches and compilers make the first requests slow
SLOW_REQUESTS = 5  # the mean of fewer requests says little
MISSES = 3  # failed readings in a row, after which the metrics are not known
RESET = "the counters were reset"


class Traffic(NamedTuple):
    """Requests, either since a program's start or in a period."""

    requests: float = 0.0
    """Those whose status is known."""
    errors: float = 0.0
    """Those with a status of 500 or above."""
    timed: float = 0.0
    """Those whose duration is known."""
    spent_s: float = 0.0

    @property
    def size(self) -> float:
        return max(self.requests, self.timed)

    @property
    def error_share(self) -> float:
        return self.errors / self.requests if self.requests else 0.0

    @property
    def mean_s(self) -> float:
        return self.spent_s / self.timed if self.timed else 0.0


class Reading(NamedTuple):
    """The result of one request for the metrics."""

    totals: Traffic | None = None
    """None if the request has failed."""
    problem: str = ""
    """Why the totals are not known, or which part of them is not. The text quotes nothing from the response."""
    memory_bytes: int = 0
    """What a supervisor has measured at the same time, or 0."""


class Interval(NamedTuple):
    """The requests that have ended between two readings."""

    began_at: float
    ended_at: float
    traffic: Traffic


def add_up(parts: Iterable[Traffic]) -> Traffic:
    return Traffic(*map(math.fsum, zip(*parts, strict=True)))


def describe_decline(traffic: Traffic, before: Traffic) -> str:
    """Return the figures by which `traffic` is worse than `before`, or an empty string if it is not."""
    allowed = traffic.requests * (2 * before.error_share + 0.02)
    if traffic.errors >= allowed + 3 * math.sqrt(allowed) + 3:  # three standard deviations, and never a few errors
        figures = f"{_format_share(traffic.error_share)} of {_count(traffic.requests)} failed"
        return figures + (f", against {_format_share(before.error_share)} before" if before.requests else "")
    if traffic.timed >= SLOW_REQUESTS and traffic.mean_s > 3 * before.mean_s + 1:
        figures = f"{_count(traffic.timed)} took {_format_time(traffic.mean_s)} on average"
        return figures + (f", against {_format_time(before.mean_s)} before" if before.timed else "")
    return ""


def find_baseline(history: Sequence[Interval]) -> Traffic | None:
    """Return the requests with which a change is compared, or None if they are not known. If the program was already
    declining, only the decline counts, so that a partial fix is not taken for its cause.
    """
    if not history:
        return None
    is_recent = [one.ended_at > history[-1].ended_at - RECENT_S for one in history]
    recent = add_up(one.traffic for one, own in zip(history, is_recent, strict=True) if own)
    earlier = add_up(one.traffic for one, own in zip(history, is_recent, strict=True) if not own)
    return recent if describe_decline(recent, earlier) else add_up((earlier, recent))


class Run:
    """The requests since a program has become ready, or since it has taken other values without a restart."""

    def __init__(self, now: float) -> None:
        self.began_at = now
        self.intervals: list[Interval] = []
        """Those of the last `BEFORE_S`, since the last reset."""
        self._last: tuple[float, Traffic] | None = None
        self._problem, self._misses, self._reset_at = "", 0, -math.inf

    @property
    def unknown(self) -> str:
        """Why the run's requests are not known, or not all of their figures. Otherwise, it is empty."""
        if self._misses:
            return self._problem if self._misses >= MISSES or not self.intervals else ""
        return RESET if self.was_reset else self._problem

    @property
    def was_reset(self) -> bool:
        """Whether the counters have fallen within `BEFORE_S`. Workers that each count for themselves look the same,
        and the differences between their counters mean nothing.
        """
        return self._last is not None and self._last[0] < self._reset_at + BEFORE_S

    def add(self, reading: Reading, now: float) -> Interval | None:
        """Record a reading, and return the interval that it ends, if that is known."""
        self.intervals = [one for one in self.intervals if one.ended_at > now - BEFORE_S]
        self._problem, self._misses = reading.problem, self._misses + 1 if reading.totals is None else 0
        if reading.totals is None:
            return None
        last, self._last = self._last, (now, reading.totals)
        if last is None:
            return None
        traffic = Traffic(*(new - old for new, old in zip(reading.totals, last[1], strict=True)))
        if min(traffic) < 0 or traffic.errors > traffic.requests:
            # After a reload, the first reading may still come from the previous process.
            self._reset_at, self.intervals = now if self.intervals or self.was_reset else -math.inf, []
            return None
        self.intervals.append(Interval(last[0], now, traffic))
        return self.intervals[-1]

    def measure(self, since: float = -math.inf) -> Traffic:
        """Return the requests that can be compared. Those of the warm-up have no duration."""
        if self.was_reset or len(self.intervals) < 2:  # a single step may lead to the counters of another worker
            return Traffic()
        warm_at = self.began_at + WARM_UP_S
        own = (one for one in self.intervals if one.began_at >= since)
        return add_up(one.traffic if one.began_at >= warm_at else Traffic(*one.traffic[:2]) for one in own)


def _count(requests: float) -> str:
    return wording.count(round(requests), "request")


def _format_share(share: float) -> str:
    return f"{100 * share:.0f}%" if share >= 0.1 or not share else f"{max(100 * share, 0.001):.2g}%"


def _format_time(duration_s: float) -> str:
    if duration_s < 0.001:
        return "less than 1 ms"
    return f"{duration_s:.1f} s" if duration_s >= 1 else f"{1000 * duration_s:.0f} ms"
