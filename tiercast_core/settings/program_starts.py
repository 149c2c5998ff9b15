"""Learns from a program's earlier starts what its next start must show. The module is pure, and times are monotonic.

The `process` role and `kv exec --restart` share these rules:

- A start with new values may take twice as long as the longest start so far, plus 30 s.
- If the program has no probe and listened on a TCP port before the restart, it must listen on some port again.
"""

import hashlib
import math
from typing import Final

from tiercast.common import backoff, limits
from tiercast.settings import cache_file

UNKNOWN_START_S: Final = 300.0  # for a program whose start has never been measured
LATEST_PORT_S: Final = 600.0  # a port that is opened later than this is not part of the program's start
SCAN_S: Final = 0.5  # the shortest time between two scans of the program's sockets
RESCAN_S: Final = 2.0  # between the scans that a run with new values must pass
MISSES: Final = 3  # this many scans in a row without a port count as a failure, as for a probe
NO_PORT: Final = "it listened on a TCP port before the restart, and now listens on none"


def name_start(*parts: object) -> str:
    """Return a name for a command with its probe. It is too short to confirm a guess of a password in the command."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:3]


class Starts:
    """The starts of one program. The owner calls `on_scan` whenever `scan_at` has come, and before a planned stop."""

    def __init__(self, stored: cache_file.LongestStart | None = None) -> None:
        self.longest = stored
        """The owner keeps this on disk."""
        self.scan_at = math.inf
        self._name, self._started_at, self._ready_at = "", math.inf, math.inf
        self._has_probe = self._has_listened = self._must_listen = self._has_port = False
        self._misses = 0

    @property
    def lacks_port(self) -> bool:
        """Whether the run is not ready, because it does not listen."""
        return self._must_listen and (self._misses > 0 or not self._has_port)

    @property
    def has_lost_port(self) -> bool:
        """Whether the run has failed, because it has stopped listening after it was ready."""
        return self._must_listen and self._ready_at < math.inf and self._misses >= MISSES

    @property
    def timeout_s(self) -> float:
        """How long the current run may take to become ready, unless the user has set a limit."""
        if self.longest is None or self.longest.name != self._name:
            return UNKNOWN_START_S
        return math.ceil(backoff.slow_start_s(self.longest.seconds))

    def on_start(self, now: float, name: str, *, has_probe: bool, is_attempt: bool) -> None:
        """Begin a run. `name` comes from `name_start`, and `is_attempt` says whether other values could replace those
        of this run.
        """
        self._name, self._started_at, self._ready_at, self._has_probe = name, now, math.inf, has_probe
        self._must_listen = self._has_listened and is_attempt and not has_probe
        self._has_port, self._misses = False, 0
        self.scan_at = math.inf if has_probe else now + SCAN_S

    def on_ready(self, now: float) -> None:
        """Record that the program is ready. Only the first call of a run has an effect."""
        if self._ready_at == math.inf:
            self._ready_at = now
            self._measure(now)

    def on_scan(self, now: float, *, is_listening: bool) -> None:
        """Record whether any process of the program listens on a TCP port."""
        if self._has_probe:
            return
        run_s = now - self._started_at
        self._must_listen = self._must_listen and now < self._ready_at + limits.PROBATION_S
        self._misses = 0 if is_listening else self._misses + 1
        if is_listening and not self._has_port and self.scan_at < math.inf:
            self._has_port = True
            self._measure(now)
        if is_listening:
            self._has_listened = self._has_port
        elif not self._must_listen and run_s >= self.timeout_s:
            self._has_listened = False
        if self._must_listen:
            self.scan_at = now + (RESCAN_S if self._has_port else SCAN_S)
        elif self._has_port or run_s >= LATEST_PORT_S:
            self.scan_at = math.inf
        else:  # most programs without a port never open one
            self.scan_at = now + max(SCAN_S, run_s / 4)

    def _measure(self, now: float) -> None:
        start = cache_file.LongestStart(self._name, math.ceil(now - self._started_at))
        if self.longest is None or self.longest.name != start.name or self.longest.seconds < start.seconds:
            self.longest = start
