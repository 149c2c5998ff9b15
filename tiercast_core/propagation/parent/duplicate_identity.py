"""Detects two machines that share one identity although `seniority` cannot tell them apart, because they were copied
with their memory. New connections then keep replacing live connections of the same child.
This module does no I/O.

A child that reconnects after a network failure is not counted, because its previous connection was already silent.

Invariant: each child is reported at most once per `WINDOW_S`, and is forgotten after `WINDOW_S`.
"""

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import messages

WINDOW_S = 60.0
TAKEN_OVER = 3  # replacements within the window that may have other causes, such as restarts
LIVELY_S = limits.HEARTBEAT_S * 1.5  # a connection that received a frame this recently was alive

Key = tuple[names.ServerId, messages.ChildKind, str]


class DuplicateDetector:
    """Tracks how often each child's live connection was recently replaced by a new connection with the same
    identity.
    """

    def __init__(self) -> None:
        self._taken: dict[Key, tuple[float, ...]] = {}
        self._reported: dict[Key, float] = {}

    def record_replaced_connection(self, key: Key, heard: float, now: float) -> bool:
        """Record that a new connection replaced this child's previous one, and return whether to report a
        duplicate identity. `heard` is the time of the last message on the previous connection.
        """
        if now - heard > LIVELY_S:
            return False
        self._forget_expired(now)
        times = (*self._taken.get(key, ()), now)[-TAKEN_OVER - 1 :]
        self._taken[key] = times
        if len(times) <= TAKEN_OVER:
            return False
        if key in self._reported:
            return False
        self._reported[key] = now
        return True

    def is_duplicate(self, key: Key, now: float) -> bool:
        """Return whether this child's connection has recently been replaced so often that two machines probably
        share its identity.
        """
        self._forget_expired(now)
        return len(self._taken.get(key, ())) > TAKEN_OVER

    def _forget_expired(self, now: float) -> None:
        self._reported = {
            key: reported_at for key, reported_at in self._reported.items() if now - reported_at < WINDOW_S
        }
        recent = {
            key: tuple(replaced_at for replaced_at in times if now - replaced_at < WINDOW_S)
            for key, times in self._taken.items()
        }
        self._taken = {key: times for key, times in recent.items() if times}
