"""Remembers how slowly etcd has recently responded. This module does no I/O."""

from typing import Final

NORMAL_S: Final = 0.4  # the usual timeouts and the usual leadership lease allow for this response time
LONGEST_S: Final = 5.0
MEMORY_S: Final = 300.0  # a disk that stalls every few minutes keeps the timeouts long


class Latency:
    """The longest response time of the last minutes."""

    def __init__(self) -> None:
        self._longest_s = 0.0
        self._confirmed_at = 0.0

    def record(self, duration_s: float, now: float) -> None:
        longest_s = self.slow_s(now)
        if duration_s > max(NORMAL_S, longest_s / 2):
            self._longest_s, self._confirmed_at = min(max(longest_s, duration_s), LONGEST_S), now

    def slow_s(self, now: float) -> float:
        """Return the longest recent response time, or 0 if all responses came in the normal time."""
        return self._longest_s if now - self._confirmed_at < MEMORY_S else 0.0
