"""Decides when this server starts a revision that must wait for a maintenance window. The module is pure.

The decision does not depend on the coordinator. The server waits for three conditions, in this order:

- The window must be open. The wall clock is read every second, so daylight saving time and corrections of the clock
  take effect immediately.
- The servers restart one after another, and this server's turn must have come. That delay is measured with the
  monotonic clock.
- If the site has other replicas of the server's roles, the site relay must permit the restart.
"""

import math

import msgspec

from coordinator import limits, names
from coordinator.config import expansion, replica_sets, rollout_settings, topology
from coordinator.propagation.parent import restart_permits
from coordinator.propagation.protocol import messages, objects

READ_S = 1.0
ASK_S = 2.0  # between requests for a permit
TURN_S = 60.0  # most programs restart within this time; the site relay delays the next turn for a slower one
GRACE_S = 600.0  # a server that was held for another replica still follows that replica just after the window closes


class Schedule(msgspec.Struct, frozen=True):
    """The conditions under which this server may start a revision: its maintenance window, its position in the
    restart order, and any permit that it needs from the site relay.
    """

    revision: int
    period: str
    """The daily window, or an empty string if an operator has allowed any time of day."""
    zone: str
    turn: int = 0
    is_held: bool = False
    permit: restart_permits.Request | None = None
    """The request that the site relay must grant before the restart, or None if no permit is needed."""
    server: str = ""


def schedule(
    window: objects.Window,
    own: objects.Admission,
    pointer: objects.Pointer,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
    *,
    is_cut_off: bool = False,
) -> Schedule | None:
    """Return the conditions under which this server may switch from the `current` to the `wanted` document. Return
    None if the server may switch immediately, because it runs no role or none of its roles changes.

    `is_cut_off` means that the server has lost contact with the coordinator.
    """
    nodes = topology.nodes(current, own.name)
    if not nodes or nodes == topology.nodes(wanted, own.name):
        return None
    document = wanted.document if own.site in wanted.document.sites else current.document
    turns = replica_sets.turns(wanted, window.keep, window.keep_per, window.promoted)
    is_hold_outdated = is_cut_off and window.hold.for_replicas and topology.ics(current, own.name)
    return Schedule(
        pointer.revision,
        window.period,
        rollout_settings.zone_name(document, names.SiteName(own.site)),
        0 if own.server_id in window.exempt else turns.get(own.name, 0),
        (window.hold.everyone or own.server_id in window.hold.servers) and not is_hold_outdated,
        _permit(window, own, pointer, current, wanted),
        own.name,
    )


def _permit(
    window: objects.Window,
    own: objects.Admission,
    pointer: objects.Pointer,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
) -> restart_permits.Request | None:
    """Return the request for a restart permit that this server must send to its site relay. Return None if no
    permit is needed, for example because the restarting roles have no other replica at the site.
    """
    if not window.keep or window.keep_per == replica_sets.SYSTEM or own.server_id in window.exempt:
        return None
    changed = (
        (role.name, replica_sets.name_of(current, role))
        for role in current.by_server.get(own.name, ())
        if role.running and role != wanted.roles.get(role.name)
    )
    restarts = tuple(item for item in changed if any(replica_sets.others_at_site(wanted, own.name, item[1])))
    if not restarts or not topology.ics(current, own.name):
        return None
    keep = replica_sets.to_keep(("", own.site), window.keep, window.keep_per)
    return restart_permits.Request(pointer.revision, pointer.digest, keep, restarts)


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
        self._ask_at: float | None = None
        """When to ask for a permit next. It is None before the server's turn, and infinite during a request."""
        self._requests = 0
        self._replicas_down = ""
        """The replicas that were down when the site relay last denied the restart permit."""

    @property
    def is_undecided(self) -> bool:
        """Whether a revision has arrived, but this server has not checked yet whether its maintenance window is
        open.
        """
        return self.schedule is not None and self._is_open is None

    def follow(self, wanted: Schedule | None, now: float) -> None:
        """Replace the restart schedule after the coordinator has sent new instructions. If the schedule has
        changed, this server's wait for its turn starts again.
        """
        if wanted == self.schedule:
            return
        if wanted is None or self.schedule is None or wanted.revision != self.schedule.revision:
            self._open_until = -math.inf
        self._ask_at, self._replicas_down = None, ""
        self.schedule, self.is_due, self._is_open, self._turns_began = wanted, False, None, None
        self.deadline = None if wanted is None else now

    def asks_for_time(self, now: float) -> bool:
        """Return whether the caller should now read the wall clock and pass it to `read`. If so, also schedule the
        next reading.
        """
        if self.deadline is None or now < self.deadline:
            return False
        self.deadline = now + READ_S
        return True

    def read(self, wall: float, now: float) -> None:
        """Check whether the maintenance window is open and this server's turn to restart has come. `wall` is the
        wall-clock time, and `now` is the monotonic time.

        Once the servers have begun to restart one after another, they continue even if the window closes. However,
        if a server gets no restart permit within `GRACE_S` of its turn, it waits for the next window.
        """
        if self.schedule is None:
            return
        period, zone = self.schedule.period, rollout_settings.zone_named(self.schedule.zone)
        if not period or (zone is not None and rollout_settings.Window.parse(period).is_open(wall, zone)):
            self._open_until = now + GRACE_S
        self._is_open = now < self._open_until or now < self._turn_at + GRACE_S
        if not self._is_open:
            self._turns_began = self._ask_at = None
        elif not self.schedule.is_held:
            self._turns_began = now if self._turns_began is None else self._turns_began
            if now >= self._turn_at:
                self.is_due |= self.schedule.permit is None
                self._ask_at = now if self._ask_at is None else self._ask_at

    @property
    def _turn_at(self) -> float:
        """The monotonic time at which this server may restart, or minus infinity if the sequence of restarts has
        not begun.
        """
        if self.schedule is None or self._turns_began is None:
            return -math.inf
        return self._turns_began + self.schedule.turn * TURN_S

    def next_request(self, now: float) -> tuple[int, restart_permits.Request] | None:
        """If it is time to ask the site relay for a restart permit, return the request and its sequence number.
        Otherwise return None.
        """
        if (
            self.schedule is None
            or self.schedule.permit is None
            or self._ask_at is None
            or now < self._ask_at
        ):
            return None
        self._ask_at, self._requests = math.inf, self._requests + 1
        return self._requests, self.schedule.permit

    def answered(self, number: int, replicas_down: str | None, now: float) -> None:
        """Handle the site relay's response to a request for a restart permit. `replicas_down` names the replicas
        that prevent the restart. It is empty if the permit was granted, and None if the request failed.

        If no relay responds for `TURN_S` seconds, the server restarts without a permit, unless a relay has denied
        an earlier request.
        """
        if number != self._requests or self._ask_at != math.inf:
            return  # the schedule has changed, or the window has closed
        self._ask_at = now + ASK_S
        if replicas_down is None:
            self.is_due = not self._replicas_down and now >= self._turn_at + TURN_S
        else:
            self._replicas_down = replicas_down[: limits.DETAIL_CHARACTERS // 2]
            self.is_due = not replicas_down

    @property
    def remark(self) -> tuple[str, str]:
        """The status code and message with which the server tells the coordinator why a revision is waiting. Both
        are empty if no revision is waiting.
        """
        if self.schedule is None or self._is_open is None:
            return "", ""
        revision, period, zone, turn, is_held, _, server = msgspec.structs.astuple(self.schedule)
        if self._is_open and self._replicas_down:
            return messages.REPLICAS_DOWN, (
                f"revision {revision} cannot start until {self._replicas_down} is ready (--keep); "
                f"to override this, run `tiercast rollout skip --on {server}` while the site is online"
            )
        if self._is_open and self._ask_at is not None:
            return messages.TURN_PENDING, (
                f"waiting up to {TURN_S:.0f} s for the site relay to permit the start of revision {revision}"
            )
        if self._is_open:
            cause = (
                "the coordinator holds this server back; see `tiercast rollout`"
                if is_held
                else f"{turn * TURN_S:.0f} s after the first replicas"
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
