"""Lets a child detect that its configuration may be out of date. This module does no I/O.

The coordinator periodically signs a heartbeat (`objects.CoordinatorHeartbeat`), which every tier relays. The heartbeat
contains a counter and the serial numbers of the newest signed objects. A child can therefore detect a parent that
withholds newer objects, or that withholds the coordinator heartbeat itself.

Invariant: a coordinator heartbeat counts only if its (generation, term, count) has increased, so a replay has no
effect.
"""

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import store_signs
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

QUIET_S = 2 * limits.FRESH_S


class StalenessTracker(msgspec.Struct):
    """Tracks the coordinator heartbeats that a child receives, so that the child can tell whether its configuration
    is stale.
    """

    raw: bytes = b""
    """The signed bytes of the newest coordinator heartbeat, which are relayed unchanged."""
    received: float | None = None
    """The monotonic time at which the newest coordinator heartbeat arrived."""
    since: float | None = None
    """The monotonic time at which this child started to expect coordinator heartbeats."""
    withheld: float | None = None
    """The monotonic time since which this child has been waiting for signed objects that a coordinator heartbeat
    announced.
    """
    interval_s: float = 0.0
    """For a metered site, the longer heartbeat interval in seconds, and otherwise 0. A coordinator heartbeat may be
    late by this many seconds.
    """
    order: tuple[int, int, int] = (0, 0, 0)
    spoken: objects.SerialNumbers = objects.SerialNumbers()
    recovered: tuple[names.Serial, ...] = ()
    wall: float = 0.0
    """The coordinator's wall-clock time in its newest heartbeat, or 0 if the heartbeat contains no time."""
    is_live: bool = False
    """Whether the newest heartbeat arrived at the expected time after the previous one. Otherwise, the heartbeat may be
    an old one that the parent had cached.
    """
    seen: store_signs.TermHeartbeats = msgspec.field(default_factory=store_signs.TermHeartbeats)
    """The store's commit positions that this child and the processes below it have seen in coordinator heartbeats."""

    def on_heartbeat(self, raw: bytes, keyring: signing.Keyring, now: float) -> bool:
        """Verify and record a signed coordinator heartbeat, and return whether it is newer than the previous
        heartbeat.

        Raises `SignatureError` or `msgspec.DecodeError` if the heartbeat is invalid.
        """
        if raw == self.raw:
            return False  # most heartbeats repeat the last one, which needs no verification
        fresh = objects.decode_heartbeat(keyring.verify(raw, objects.Kind.FRESH))
        self.seen.record(fresh, raw)
        if fresh.order <= self.order:
            return False
        self.is_live = self.received is not None and abs(fresh.wall - self.wall - (now - self.received)) < QUIET_S
        self.order, self.raw, self.received = fresh.order, raw, now
        self.spoken, self.wall = objects.SerialNumbers(fresh.target, fresh.trust), fresh.wall
        self.recovered = fresh.recovered
        return True

    def lead_of(self, raw: bytes, keyring: signing.Keyring) -> int:
        """Compare another parent's newest coordinator heartbeat with this child's. Return 1 if the parent's is newer,
        -1 if the parent lags behind, and otherwise 0. A missing or invalid heartbeat counts as lagging.
        """
        try:
            fresh = objects.decode_heartbeat(keyring.verify(raw, objects.Kind.FRESH))
        except errors.SignatureError, msgspec.DecodeError:
            return -1 if self.raw else 0
        if fresh.order >= self.order:
            return int(fresh.order > self.order)
        return 0 if self.interval_s and self.wall - fresh.wall <= self.interval_s else -1

    def coordinator_time(self, now: float) -> float:
        """Return the coordinator's wall-clock time according to its newest heartbeat, or 0 if that is unknown."""
        return self.wall + now - self.received if self.received is not None and self.wall else 0.0

    def ahead_s(self, wall: float, now: float) -> float:
        """Return by how many seconds the local time `wall` is ahead of the coordinator's clock. The result is
        negative if `wall` is behind, and 0 if the coordinator's time is unknown.

        The coordinator's time comes from its heartbeat, which takes a few seconds to cross several hops. The result
        is therefore only good for detecting a clock skew of minutes.
        """
        if self.received is None or not self.wall:
            return 0.0
        ahead_s = wall - self.coordinator_time(now)
        return ahead_s if self.is_live else min(ahead_s, 0.0)  # an old heartbeat makes a correct clock seem ahead

    def compare(self, mine: objects.SerialNumbers, *, unserved: bool, now: float) -> None:
        """Record whether the coordinator's heartbeat announces newer signed objects than this child has received.
        `mine` has the serial numbers of the child's objects.

        Set `unserved` if the child lacks the newest target for a legitimate reason: the child has rejected that
        target, or its server is unassigned.
        """
        served = mine.target > names.NO_SERIAL and not unserved  # WS and DC never get a target
        served = served and not objects.is_unrecovered(mine.target, self.recovered)
        behind = self.spoken.trust > mine.trust or (served and self.spoken.target > mine.target)
        if not behind:
            self.withheld = None
        elif self.withheld is None:
            self.withheld = now

    def is_coordinator_silent(self, now: float) -> bool:
        """Return whether the coordinator has been silent for longer than a leader failover takes."""
        last = self.received if self.received is not None else self.since
        return last is not None and now - last > QUIET_S + self.interval_s

    def stale_since(self, now: float) -> float | None:
        """Return the monotonic time since which the child's configuration has been stale, or None if it is not
        stale.

        The configuration is stale if no coordinator heartbeat has arrived for more than `limits.STALE_S`, or if the
        parent has withheld newer objects for that long.
        """
        last = self.received if self.received is not None else self.since
        oldest = min((item for item in (last, self.withheld) if item is not None), default=None)
        return oldest if oldest is not None and now - oldest > limits.STALE_S else None
