"""Tracks MIC's freshness object, so that a child detects outdated data. Pure.

MIC signs a counter together with its newest numbers at intervals. A parent that forwards it and withholds the objects
is detected, and so is one that withholds the freshness object itself. Law: only a rising (generation, term, count)
counts; a repeated one has no effect.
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
    """Monotonic second at which it arrived."""
    since: float | None = None
    """Monotonic second since which one could have arrived."""
    withheld: float | None = None
    """Since when it names newer objects than the parent has sent."""
    order: tuple[int, int, int] = (0, 0, 0)
    spoken: objects.Numbers = objects.Numbers()
    wall: float = 0.0
    """MIC's wall clock in it; 0 where it had none."""
    seen: store_signs.Signs = msgspec.field(default_factory=store_signs.Signs)
    """Of this child, and of those below it."""

    def heard(self, raw: bytes, keyring: signing.Keyring, now: float) -> bool:
        """Take a freshness object; returns whether it is newer than the last. Raises `SignatureError`,
        `msgspec.DecodeError`, `UnicodeDecodeError`.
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
        """Seconds by which a clock that shows `wall` is ahead of MIC's; negative where it is behind, 0 where MIC's is
        unknown.

        The object takes some seconds over several hops, so this detects errors of minutes.
        """
        if self.received is None or not self.wall:
            return 0.0
        return wall - (self.wall + now - self.received)

    def compare(self, mine: objects.Numbers, *, unserved: bool, now: float) -> None:
        """Compare the numbers that MIC has issued with those received; `unserved`: the target is not withheld, but
        was refused here, or this server is parked.
        """
        served = mine.target > names.NO_SERIAL and not unserved  # WS and DC never get a target
        behind = self.spoken.trust > mine.trust or (served and self.spoken.target > mine.target)
        if not behind:
            self.withheld = None
        elif self.withheld is None:
            self.withheld = now

    def is_quiet(self, now: float) -> bool:
        """Whether MIC has said nothing for longer than it takes another one to take office."""
        last = self.received if self.received is not None else self.since
        return last is not None and now - last > QUIET_S

    def stale_since(self, now: float) -> float | None:
        """Monotonic second of the last freshness object (or of the start), if that is over `STALE_S` ago; or since
        when objects are withheld.
        """
        last = self.received if self.received is not None else self.since
        oldest = min((item for item in (last, self.withheld) if item is not None), default=None)
        return oldest if oldest is not None and now - oldest > limits.STALE_S else None
