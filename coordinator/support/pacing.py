"""Spreads data over time, so that its senders together stay within a bandwidth limit. The module is pure."""

import math

CATCH_UP_S = 0.05  # of unused bandwidth, which makes up for late timers


class Pacer:
    """The schedule of one line. Senders are served in the order of their reservations."""

    def __init__(self) -> None:
        self._free_at = -math.inf

    def reserve(self, size_bytes: int, bytes_per_s: float | None, now: float) -> float:
        """Reserve the line for some data, and return how many seconds the sender must wait before it sends them."""
        if bytes_per_s is None:
            return 0.0
        start = max(now - CATCH_UP_S, self._free_at)
        self._free_at = start + size_bytes / bytes_per_s
        return max(0.0, start - now)


class Uplink(Pacer):
    """The schedule that all transfers from a coordinator to other sites share."""
