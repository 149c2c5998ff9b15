"""Decides when a command stops waiting for programs. All times are monotonic.

Invariant: only the default timeout grows, and each process prolongs it by at most one turn.
"""

from tiercast.api import readers


class Deadline:
    """The default timeout also covers one start of a program, so that a program that hangs can reject the values. It
    begins again with the turn of each replica, and once for a second attempt.
    """

    def __init__(self, now: float, timeout_s: float, *, is_default: bool) -> None:
        self._timeout_s, self._is_default = timeout_s, is_default
        self._began_at = self._renewed_at = now
        self._start_s = 0.0
        self._queued, self._served = set[object](), set[object]()
        self._has_seen_failure = False

    @property
    def at(self) -> float:
        return self._renewed_at + self._timeout_s + self._start_s

    @property
    def total_s(self) -> float:
        return round(self.at - self._began_at) if self._is_default else self._timeout_s

    def observe(self, state: readers.Readers, now: float) -> None:
        if not self._is_default:
            return
        waiting = [one for one in state.readers if one.state == readers.WAITING]
        starts_s = (one.ready_timeout_s for one in waiting if one.awaits_turn or not one.postponed)
        self._start_s = max((self._start_s, *starts_s))
        queued: set[object] = {(one.host, one.role, one.pid) for one in waiting if one.awaits_turn}
        served, has_failure = self._queued - queued - self._served, any(one.reason for one in waiting)
        if served or (has_failure and not self._has_seen_failure):
            self._renewed_at = now
        self._queued, self._served = queued, self._served | served
        self._has_seen_failure = self._has_seen_failure or has_failure
