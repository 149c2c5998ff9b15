"""Notices that a program's memory keeps growing after a change. The module is pure, and all times are monotonic.

Growth is no failure, because a cache may be filling. It only makes an early stage wait, so that a leak ends the pilot
before the other sites have the change.
"""

import collections
import math

ABOVE_PEAK = 1.25  # the peaks of two runs with the same values differ by less
GROWTH, GROWTH_S = 0.05, 30.0  # of the previous peak, within this time
LONGEST_S = 900.0  # after a change; no stage waits longer, and growing memory is read often


class Memory:
    def __init__(self) -> None:
        self.is_growing = False
        self._peak_bytes = self._previous_peak_bytes = 0
        self._changed_at = -math.inf
        self._samples = collections.deque[tuple[float, int]]()

    def on_start(self, now: float, *, has_new_values: bool) -> None:
        self.is_growing = False
        self._samples.clear()
        if has_new_values:
            self._previous_peak_bytes, self._peak_bytes, self._changed_at = self._peak_bytes, 0, now

    def add(self, size_bytes: int, now: float) -> None:
        """Record the memory of all the program's processes, or 0 if it is not known."""
        if not size_bytes:
            self.is_growing = False
            return
        self._samples.append((now, size_bytes))
        while len(self._samples) > 1 and self._samples[1][0] <= now - GROWTH_S:
            self._samples.popleft()
        self._peak_bytes, before = max(self._peak_bytes, size_bytes), self._previous_peak_bytes
        is_high = bool(before) and size_bytes >= ABOVE_PEAK * before and now < self._changed_at + LONGEST_S
        self.is_growing = is_high and size_bytes - self._samples[0][1] >= GROWTH * before
