"""Remembers how slowly etcd has recently responded. This module does no I/O."""

import collections
from typing import Final

NORMAL_S: Final = 0.4  # the usual timeouts and the usual leadership lease allow for this response time
LONGEST_S: Final = 5.0
MEMORY_S: Final = 20.0  # a long lease delays a failover, so a single pause must soon be forgotten
CONFIRM_S: Final = 3.0  # several measurements fit into `MEMORY_S`, even if each takes `LONGEST_S`


class Latency:
    """The longest response time of the last `MEMORY_S`."""

    def __init__(self) -> None:
        self._slow: collections.deque[tuple[float, float]] = collections.deque()
        """The time and duration of each slow response that no later one has exceeded, oldest first."""
        self._measured_at = 0.0

    def record(self, duration_s: float, now: float) -> None:
        if duration_s > NORMAL_S:
            duration_s = min(duration_s, LONGEST_S)
            while self._slow and self._slow[-1][1] <= duration_s:
                self._slow.pop()
            self._slow.append((now, duration_s))

    def slow_s(self, now: float) -> float:
        """Return the longest recent response time, or 0 if all responses came in the normal time."""
        while self._slow and now - self._slow[0][0] >= MEMORY_S:
            self._slow.popleft()
        return self._slow[0][1] if self._slow else 0.0

    def begin_measurement(self, now: float) -> bool:
        """Return whether to measure a write now. A slow disk delays only writes, so the reads of an idle coordinator
        cannot show that etcd is quick again.
        """
        if not self.slow_s(now) or now - self._measured_at < CONFIRM_S:
            return False
        self._measured_at = now
        return True
