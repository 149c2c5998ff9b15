"""Records the last time at which this machine saw an active coordinator (a leader) in the cluster.

A new leader uses the recorded time to calculate how long a server has been offline. Every coordinator, active or
standby, saves the value as the modification time of an empty file. The value therefore survives a restart.

Invariant: the recorded time is never later than the last moment at which there was a leader.
"""

import contextlib
import os
import pathlib

from tiercast.common import limits
from tiercast_core import effects

NAME = "office-seen"
NOTED_S = 5.0  # how often the file is touched; it is not made durable
HELD_S = 2 * limits.LEASE_TTL_S
"""How long the leader lease must be seen to be held before this machine concludes that the leader was alive. The
lease of a dead leader would have expired within this time.
"""


class LastLeaderTime:
    """Remembers the last time at which a coordinator was known to be the leader, in memory and in a file."""

    def __init__(self, path: pathlib.Path, clock: effects.Clock) -> None:
        self._path = path
        self._clock = clock
        self._held: float | None = None
        self._noted = -NOTED_S
        self._until = 0.0
        with contextlib.suppress(OSError):
            self._until = path.stat().st_mtime

    @property
    def until(self) -> float:
        """The last wall-clock time at which a coordinator was known to be the leader, or 0 if there is no such
        time. A time in the future comes from a wrong clock, and says nothing.
        """
        return self._until if self._until <= self._clock.wall() else 0.0

    def record_leading(self) -> None:
        """Record that the coordinator on this machine is the leader now."""
        self._held = None
        self._record(self._clock.wall())

    def record_lease_held(self) -> None:
        """Record that another coordinator currently holds the leader lease."""
        now = self._clock.monotonic()
        if self._held is None:
            self._held = now
        if now - self._held >= HELD_S:
            self._record(self._clock.wall() - limits.LEASE_TTL_S)

    def record_lease_free(self) -> None:
        """Record that no coordinator currently holds the leader lease."""
        self._held = None

    def _record(self, wall: float) -> None:
        self._until = max(self.until, wall)
        now = self._clock.monotonic()
        if now - self._noted < NOTED_S:
            return
        self._noted = now
        with contextlib.suppress(OSError):  # without it an absence counts from what was committed last
            self._path.touch(mode=0o600)
            os.utime(self._path, (self._until, self._until))
