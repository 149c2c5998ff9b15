"""Decides when this server starts a revision that must wait for a maintenance window. The module is pure.

The decision needs only the signed target, the two documents and the server's own clocks, so it does not depend on
a connection. The wall clock decides whether the window is open. It is read anew every second, so daylight saving
time and corrections of the clock take effect immediately. The wait for the server's turn uses the monotonic
clock.
"""

import math

import msgspec

from coordinator import names
from coordinator.config import expansion, replica_sets, rollout_settings, topology
from coordinator.propagation.protocol import messages, objects

READ_S = 1.0
TURN_S = 60.0  # most programs restart within this time; the coordinator holds the next turn for a slower one
GRACE_S = 600.0  # a server that was held for another replica still follows that replica just after the window closes


class Schedule(msgspec.Struct, frozen=True):
    """The conditions under which this server may start a revision."""

    revision: int
    period: str
    """The daily window, or an empty string if an operator has allowed any time of day."""
    zone: str
    turn: int = 0
    is_held: bool = False


def schedule(
    window: objects.Window,
    own: objects.Admission,
    revision: int,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
) -> Schedule | None:
    """Return the schedule for the change from the current to the wanted document, or None if the change can be made
    immediately because the server runs no role or none of its roles changes.
    """
    nodes = topology.nodes(current, own.name)
    if not nodes or nodes == topology.nodes(wanted, own.name):
        return None
    document = wanted.document if own.site in wanted.document.sites else current.document
    return Schedule(
        revision,
        window.period,
        rollout_settings.zone_name(document, names.SiteName(own.site)),
        replica_sets.turns(wanted, window.keep, window.keep_per, window.promoted).get(own.name, 0),
        window.hold.everyone or own.server_id in window.hold.servers,
    )


class Deferral:
    """Tracks one revision that waits for a maintenance window.

    Servers restart one after another. This server starts waiting for its turn as soon as it has the revision and
    the window is open.
    """

    def __init__(self) -> None:
        self.schedule: Schedule | None = None
        self.is_due = False
        """Whether the server may start the revision now."""
        self.deadline: float | None = None
        """When the wall clock must be read next, or None if nothing is waiting."""
        self._is_open: bool | None = None
        self._open_until = -math.inf
        self._turns_began: float | None = None

    @property
    def is_undecided(self) -> bool:
        """Whether a revision is waiting and the wall clock has not been read since it arrived."""
        return self.schedule is not None and self._is_open is None

    def follow(self, wanted: Schedule | None, now: float) -> None:
        """Adopt the schedule of the newest target. The wait for this server's turn starts again whenever the
        schedule changes.
        """
        if wanted == self.schedule:
            return
        if wanted is None or self.schedule is None or wanted.revision != self.schedule.revision:
            self._open_until = -math.inf
        self.schedule, self.is_due, self._is_open, self._turns_began = wanted, False, None, None
        self.deadline = None if wanted is None else now

    def asks_for_time(self, now: float) -> bool:
        """Return True once each time that the wall clock must be read."""
        if self.deadline is None or now < self.deadline:
            return False
        self.deadline = now + READ_S
        return True

    def read(self, wall: float, now: float) -> None:
        """Check against the current wall-clock time whether the maintenance window is open. Once the servers have
        begun to restart one after another, they continue even if the window closes.
        """
        if self.schedule is None:
            return
        period, zone = self.schedule.period, rollout_settings.zone_named(self.schedule.zone)
        if not period or (zone is not None and rollout_settings.Window.parse(period).is_open(wall, zone)):
            self._open_until = now + GRACE_S
        self._is_open = now < self._open_until or self._turns_began is not None
        if self._is_open and not self.schedule.is_held:
            self._turns_began = now if self._turns_began is None else self._turns_began
            self.is_due = now >= self._turns_began + self.schedule.turn * TURN_S

    @property
    def remark(self) -> tuple[str, str]:
        """The code and the text with which the server's ack reports the wait. Both are empty if nothing is waiting."""
        if self.schedule is None or self._is_open is None:
            return "", ""
        revision, period, zone, turn, is_held = msgspec.structs.astuple(self.schedule)
        if self._is_open:
            cause = (
                "the rollout holds it back" if is_held else f"{turn * TURN_S:.0f} s after the first replicas"
            )
            return messages.TURN_PENDING, f"waiting for its turn to start revision {revision} ({cause})"
        if rollout_settings.zone_named(zone) is None:
            return messages.WINDOW_CLOSED, (
                f"revision {revision} cannot start, because this server does not know the time zone {zone}; "
                "install the package tzdata and restart the server agent"
            )
        opens = rollout_settings.Window.parse(period).opens
        return (
            messages.WINDOW_CLOSED,
            f"waiting for the window, which opens at {opens:%H:%M} {zone}, to start revision {revision}",
        )
