"""Decides how much of a session's data to move from or to a site at a time. The module is pure.

The data shares the site's connection with heartbeats, acks and changes. Only one piece is on its way in each
direction, and a piece takes about `PIECE_S`, so no other message waits longer than that.
"""

import math

from tiercast_core.support import pacing

PIECE_S = pacing.PIECE_S
PROMPT_SHARE = 0.5  # of the bandwidth limit, for the small pieces that do not wait for the site's budget
SMALLEST_BYTES = 2 * 1024
LARGEST_BYTES = 64 * 1024  # if a line suddenly drops to 128 kbit/s, this piece still ends before a heartbeat is missed


class PieceSizer:
    """The size of the next piece in one direction of a site's line, and the start time of the next small piece."""

    def __init__(self) -> None:
        self._piece_bytes = SMALLEST_BYTES
        self._round_trip_s = math.inf
        self.free_at = -math.inf
        """When the next small piece, such as a key press or its echo, may overtake the transfers."""

    def piece_bytes(self, bytes_per_s: float | None) -> int:
        """Return the size of the next piece. `bytes_per_s` is the site's bandwidth limit."""
        return self._piece_bytes if bytes_per_s is None else min(self._piece_bytes, int(bytes_per_s * PIECE_S))

    def measure(self, size_bytes: int, elapsed_s: float) -> None:
        """Learn the line's speed from a request to which the server responded without waiting."""
        self._round_trip_s = min(self._round_trip_s, elapsed_s)
        if size_bytes >= SMALLEST_BYTES:
            fitting = size_bytes * PIECE_S / max(elapsed_s - self._round_trip_s, 0.001)
            self._piece_bytes = int(max(SMALLEST_BYTES, min(fitting, 2 * self._piece_bytes, LARGEST_BYTES)))

    def charge(self, size_bytes: int, requested_at: float, bytes_per_s: float | None) -> None:
        """Count a small piece, so that a flood of them cannot exceed the site's bandwidth limit."""
        if bytes_per_s is not None:
            self.free_at = max(self.free_at, requested_at) + size_bytes / (PROMPT_SHARE * bytes_per_s)

    def fail(self) -> None:
        """Start again with small pieces after a request got no response."""
        self._piece_bytes = SMALLEST_BYTES
