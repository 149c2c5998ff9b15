"""Chooses the values of a program that takes them without a restart, so that `experiment` can compare them. The Python
client and `kv render` share this module. It is pure, and all times are seconds of a monotonic clock.
"""

import math
from typing import Generic, TypeVar

from tiercast.common import backoff
from tiercast.metrics import comparison, experiment

_V = TypeVar("_V")


class LiveValues(Generic[_V]):
    """After each call, the owner gives the program `wanted` if `is_pending`, and then calls `on_taken`."""

    def __init__(self, first: _V) -> None:
        self.experiment = experiment.Experiment()
        self.newest = self.old = first
        """`old` has the values that `newest` has replaced."""
        self.is_pending = True
        self._is_unproven = self._is_retrying = False
        self._retry_at, self._retries = math.inf, 0

    @property
    def wants_old(self) -> bool:
        return self.experiment.wants_old and not self._is_retrying

    @property
    def wanted(self) -> _V:
        return self.old if self.wants_old else self.newest

    def on_values(self, values: _V, *, is_same: bool, is_old: bool) -> None:
        """Record the latest values, and whether the program would see them as equal to `newest` or to `old`."""
        if not is_same:
            is_in_use = is_old and self.wants_old and not self.is_pending
            keeps_old = self.is_pending or bool(self.experiment.figures)
            self.old = self.old if keeps_old else self.newest
            self._is_unproven, self.is_pending = not (is_old and keeps_old), not is_in_use
            self._is_retrying, self._retry_at, self._retries = False, math.inf, 0
            self.experiment.on_change()
        self.newest = values

    def on_taken(self, now: float) -> None:
        """Record that the program has taken `wanted`, or has loaded it again."""
        self.experiment.on_start(now, is_on_probation=self._is_unproven and not self.wants_old)
        self.is_pending = self._is_retrying = False
        self._is_unproven = self.experiment.phase is not experiment.Phase.STEADY

    def on_reading(self, reading: comparison.Reading, requested_at: float, now: float) -> None:
        phase, wanted_old = self.experiment.phase, self.wants_old
        self.experiment.on_reading(reading, requested_at, now)
        if self.experiment.phase is not phase:
            self._is_unproven = self.experiment.phase is not experiment.Phase.STEADY
            if self.experiment.phase is experiment.Phase.REJECTED:
                self._retry_at = now + backoff.retry_rejected_s(self._retries)
                self._retries += 1
        elif now >= self._retry_at:
            self._is_retrying, self._retry_at = True, math.inf
        self.is_pending = self.is_pending or self.wants_old != wanted_old
