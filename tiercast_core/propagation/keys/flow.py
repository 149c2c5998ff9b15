"""Decides how often a parent sends updates of the published keys, and which updates a child must acknowledge.

Both decisions keep the cost of a change low. A parent combines changes that follow each other closely, and most
updates need no response.
"""

from tiercast.common import limits

UNACKNOWLEDGED_UPDATES = 8  # a child with a slow disk is never more than this many writes behind
UNACKNOWLEDGED_BYTES = limits.PUBLISHED_PART_BYTES // 8
BURST_UPDATES = 5
INTERVAL_S = 0.05


def is_confirmed(turn: int, heartbeat_s: int) -> bool:
    """Return whether a site takes part in confirmation round number `turn`.

    In each of these periodic rounds, the coordinator tells the sites that their published keys are still current. A
    site with a longer heartbeat interval skips rounds to save traffic.
    """
    return turn % max(1, int(heartbeat_s // limits.PUBLISHED_CONFIRM_S)) == 0


class Window:
    """Decides when a parent asks a child to acknowledge its updates of the published keys. The decision depends on
    the number and size of the updates since the child's last ack.
    """

    def __init__(self) -> None:
        self._updates = self._size_bytes = 0
        self.awaits_ack = False
        """Whether the last update asked for an ack. The parent sends nothing more until the ack arrives."""

    def add(self, size_bytes: int, *, must_ack: bool) -> bool:
        """Count an update that is about to be sent to the child, and return whether the update must ask for an ack."""
        self._updates += 1
        self._size_bytes += size_bytes
        self.awaits_ack = (
            must_ack or self._updates >= UNACKNOWLEDGED_UPDATES or self._size_bytes >= UNACKNOWLEDGED_BYTES
        )
        return self.awaits_ack

    def acknowledge(self) -> None:
        """Record that the child has processed every update."""
        self._updates = self._size_bytes = 0
        self.awaits_ack = False


class RateLimiter:
    """Limits the rate at which updates of the published keys are sent to one site.

    A burst of up to `BURST_UPDATES` updates is sent without delay. After a burst, one update per `INTERVAL_S` is
    still sent without delay. If changes come faster, they are combined into one update every two intervals.
    """

    def __init__(self) -> None:
        self._rested_at = 0.0
        """The time at which the rate limit has fully recovered, so that a whole burst of updates is allowed again."""

    def reserve(self, now: float) -> float:
        """Count one more update against the rate limit, and return the number of seconds until that update may be
        sent.
        """
        self._rested_at = max(self._rested_at, now) + INTERVAL_S
        delay_s = max(0.0, round(self._rested_at - BURST_UPDATES * INTERVAL_S - now, 3))
        if delay_s:
            self._rested_at += INTERVAL_S
        return delay_s
