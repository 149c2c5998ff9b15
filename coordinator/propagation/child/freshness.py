"""Lets a child detect that its configuration may be out of date. This module does no I/O.

The coordinator periodically signs a freshness object, which the manual calls the coordinator heartbeat. It
contains a counter and the newest serial numbers. A child can therefore detect a parent that withholds newer
objects, or that withholds the freshness object itself.

Invariant: a freshness object counts only if its (generation, term, count) has increased, so a replay has no
effect.
"""

import msgspec

from coordinator import limits, names
from coordinator.propagation import store_signs
from coordinator.propagation.protocol import objects
from coordinator.trust import signing

QUIET_S = 2 * limits.FRESH_S


class Freshness(msgspec.Struct):
    """The newest freshness object, and the times derived from it."""

    raw: bytes = b""
    """The signed bytes, as they are relayed."""
    received: float | None = None
    """When the newest freshness object arrived, in monotonic seconds."""
    since: float | None = None
    """When this child started to expect freshness objects, in monotonic seconds."""
    withheld: float | None = None
    """The monotonic time since which the parent has failed to send objects that, according to the coordinator's
    heartbeat (the freshness object), exist.
    """
    interval_s: float = 0.0
    """For a metered site, the longer heartbeat interval in seconds, and otherwise 0. A freshness object may be
    late by this much.
    """
    order: tuple[int, int, int] = (0, 0, 0)
    spoken: objects.Numbers = objects.Numbers()
    wall: float = 0.0
    """The coordinator's wall-clock time in the freshness object, or 0 if the object contains none."""
    seen: store_signs.Signs = msgspec.field(default_factory=store_signs.Signs)
    """The store positions that this child and its descendants have seen in freshness objects."""

    def heard(self, raw: bytes, keyring: signing.Keyring, now: float) -> bool:
        """Verify and record a freshness object, and return whether it is newer than the previous one.

        Raises `SignatureError`, `msgspec.DecodeError` or `UnicodeDecodeError` if the object is invalid.
        """
        if raw == self.raw:
            return False  # most heartbeats repeat the last one, which needs no verification
        fresh = objects.decode_fresh(keyring.verify(raw, objects.Kind.FRESH))
        self.seen.take(fresh, raw)
        if fresh.order <= self.order:
            return False
        self.order, self.raw, self.received = fresh.order, raw, now
        self.spoken, self.wall = objects.Numbers(fresh.target, fresh.trust), fresh.wall
        return True

    def ahead_s(self, wall: float, now: float) -> float:
        """Return how many seconds the time `wall` is ahead of the coordinator's clock, or 0 if that clock is
        unknown.

        The result is negative if `wall` is behind. A freshness object takes a few seconds to cross several hops,
        so the result is only good for detecting a skew of minutes.
        """
        if self.received is None or not self.wall:
            return 0.0
        return wall - (self.wall + now - self.received)

    def compare(self, mine: objects.Numbers, *, unserved: bool, now: float) -> None:
        """Record whether the coordinator has issued newer objects than this child has received.

        Set `unserved` if the target is missing for a legitimate reason: this child rejected it, or the server is
        unassigned.
        """
        served = mine.target > names.NO_SERIAL and not unserved  # WS and DC never get a target
        behind = self.spoken.trust > mine.trust or (served and self.spoken.target > mine.target)
        if not behind:
            self.withheld = None
        elif self.withheld is None:
            self.withheld = now

    def is_quiet(self, now: float) -> bool:
        """Return whether the coordinator has been silent for longer than a leader failover takes."""
        last = self.received if self.received is not None else self.since
        return last is not None and now - last > QUIET_S + self.interval_s

    def stale_since(self, now: float) -> float | None:
        """Return the monotonic time since which the data has been stale, or None if it is not stale.

        The data is stale if no freshness object has arrived, or newer objects have been withheld, for more than
        `limits.STALE_S`.
        """
        last = self.received if self.received is not None else self.since
        oldest = min((item for item in (last, self.withheld) if item is not None), default=None)
        return oldest if oldest is not None and now - oldest > limits.STALE_S else None
