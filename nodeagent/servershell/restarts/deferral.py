"""Decides when this server starts a revision whose restart has conditions. The module is pure.

The decision does not depend on the coordinator. The server waits for these conditions, in this order:

- The artifacts and secrets of the revision must be on this server, so that the roles restart as soon as it starts.
- The site must not be frozen, and the window must be open. The wall clock is read every second, so daylight saving
  time and corrections of the clock take effect immediately.
- The servers restart one after another, and this server's turn must have come. That delay is measured with the
  monotonic clock.
- Programs with `restart_when` must agree to the restart (`postponement`).
- If the site has other replicas of the server's roles, the site relay must permit the restart.
"""

import datetime as dt
import math
from collections.abc import Callable, Collection, Container

import msgspec

from coordinator import limits, names
from coordinator.config import (
    expansion,
    maintenance_windows,
    release_labels,
    replica_sets,
    rollout_settings,
    standby,
    topology,
)
from coordinator.propagation import needs
from coordinator.propagation.parent import restart_permits
from coordinator.propagation.protocol import messages, objects, restarts
from nodeagent.servershell.restarts import postponement

READ_S = 1.0
ASK_S = 2.0  # between requests for a permit
TURN_S = 60.0  # most programs restart within this time; the site relay delays the next turn for a slower one
QUICK_TURN_S = 3.0  # without a window, the turns only decide which server asks for its permit first
GRACE_S = 600.0  # a server that was held for another replica still follows that replica just after the window closes


class Schedule(msgspec.Struct, frozen=True):
    """The conditions under which this server may start a revision: its maintenance window, its position in the
    restart order, and any permit that it needs from the site relay.
    """

    revision: int
    period: str
    """The maintenance window, or an empty string if the server may restart at any time."""
    zone: str
    turn: int = 0
    is_held: bool = False
    permit: restart_permits.Request | None = None
    """The request that the site relay must grant before the restart, or None if no permit is needed."""
    server: str = ""
    is_queued: bool = False
    """Whether the server is held only because too few replicas are up that its site relay cannot see."""
    lacks: str = ""
    """An artifact or a secret of the revision that has not arrived yet."""
    frozen_until: float = 0.0
    repairs: tuple[names.RoleName, ...] = ()
    """The roles that an urgent change or a revert replaces. If one of them has failed, the server skips its turn."""
    is_overdue: bool = False
    """Whether the running revision was not confirmed in time, in which case the server waits for at most `TURN_S`."""
    checks: postponement.Checks = ()
    peers: tuple[restart_permits.Peer, ...] = ()
    """The servers to ask before each request for a permit; see `peer_replicas`."""
    relays: tuple[tuple[str, int], ...] = ()
    """The address and the port of each relay of the site."""


class Switch(msgspec.Struct, frozen=True):
    """A server's move from the document that it runs to the document of another revision."""

    own: objects.Admission
    pointer: objects.Pointer
    current: expansion.Expanded
    wanted: expansion.Expanded
    read_whole: Callable[[], expansion.Expanded] | None = None
    """Decodes the whole wanted document, if `current` and `wanted` are only the excerpts of the server's site."""

    def counting(self, keep_per: str) -> expansion.Expanded:
        """Return enough of the wanted document to count the replicas in the scope `keep_per`."""
        sets = standby.contests(self.wanted).values()
        is_local = keep_per == replica_sets.SITE and all(contest.site is not None for contest in sets)
        return self.wanted if is_local or self.read_whole is None else self.read_whole()


def affects(current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName) -> bool:
    """Return whether a switch changes a server's roles or its release of Tiercast."""
    is_upgrade = release_labels.current(current.document) != release_labels.current(wanted.document)
    return is_upgrade or topology.nodes(current, server) != topology.nodes(wanted, server)


def schedule(
    window: objects.Window,
    owed: objects.Conditions,
    switch: Switch,
    *,
    is_cut_off: bool = False,
    stock: Container[str] | None = None,
) -> Schedule | None:
    """Return when this server may make a switch that has the conditions `owed`. Return None if the server may switch
    immediately, because it runs no role or none of its roles changes.

    `is_cut_off` means that the server has lost contact with the coordinator. `stock` holds the digests of the stored
    artifacts and the pins of the stored secrets.
    """
    own, pointer, current, wanted = switch.own, switch.pointer, switch.current, switch.wanted
    nodes = topology.nodes(current, own.name)
    frozen_until = restarts.frozen_until(window, owed, own.site)
    if not (nodes or frozen_until) or not affects(current, wanted, own.name):
        return None
    document = wanted.document if own.site in wanted.document.sites else current.document
    changing = replica_sets.changing(current, wanted, own.name)
    keep = 0 if own.server_id in window.exempt else owed.keep
    is_queued = bool(keep) and own.server_id in window.queued and not is_cut_off
    needs_stock = stock is not None and bool(owed.period or keep) and not owed.overdue
    permit = _permit(owed, switch, changing) if keep else None
    return Schedule(
        pointer.revision,
        owed.period,
        rollout_settings.zone_name(document, own.site),
        _turn(window, owed, switch, {name for _, name in changing}) if keep else 0,
        is_queued or _is_held(window.hold, owed, switch, is_cut_off=is_cut_off),
        permit,
        own.name,
        is_queued,
        next(needs.items(wanted, own.name).lacking(stock), "") if needs_stock and stock is not None else "",
        frozen_until,
        tuple(role for role, _ in changing) if restarts.passes(owed) else (),
        owed.overdue,
        () if owed.forced else postponement.checks(current, (role for role, _ in changing)),
        _peers(window, owed, switch, permit) if permit and is_cut_off else (),
        tuple((relay.address, relay.port) for relay in topology.ics(current, own.name)),
    )


def _turn(window: objects.Window, owed: objects.Conditions, switch: Switch, sets: Collection[str]) -> int:
    """Return the server's position in the order of restarts. Without a window, only the replicas of the site count."""
    server, wanted = switch.own.name, switch.wanted
    others = {other for name in sets for other, _ in replica_sets.others_at_site(wanted, server, name)}
    if not owed.period and not others:
        return 0
    turns = replica_sets.turns(switch.counting(owed.keep_per), owed.keep, owed.keep_per, window.promoted)
    turn = turns.get(server, 0)
    return turn if owed.period else len({turns[other] for other in others if turns[other] < turn})


def _peers(
    window: objects.Window, owed: objects.Conditions, switch: Switch, permit: restart_permits.Request
) -> tuple[restart_permits.Peer, ...]:
    """Return the servers with other replicas, if the site has several relays to which they may be connected."""
    server, current = switch.own.name, switch.current
    if len(topology.ics(current, server)) < 2:
        return ()
    roles: dict[names.ServerName, list[names.RoleName]] = {}
    for name in sorted({name for _, name in permit.restarts}):
        for other, role in replica_sets.others_at_site(switch.wanted, server, name):
            roles.setdefault(other, []).append(role)
    turns = replica_sets.turns(switch.counting(owed.keep_per), owed.keep, owed.keep_per, window.promoted)
    return tuple(
        restart_permits.Peer(
            place.control_address, tuple(replicas), (turns[other], other) < (turns.get(server, 0), server)
        )
        for other, replicas in roles.items()
        if (place := topology.place(current.document, other)) is not None
    )


def _is_held(hold: objects.Hold, owed: objects.Conditions, switch: Switch, *, is_cut_off: bool) -> bool:
    server = switch.own.server_id
    is_outdated = is_cut_off and hold.for_replicas and topology.ics(switch.current, switch.own.name)
    return (hold.everyone or server in hold.servers) and not (is_outdated or restarts.passes(owed))


def _permit(
    owed: objects.Conditions, switch: Switch, changing: tuple[tuple[names.RoleName, str], ...]
) -> restart_permits.Request | None:
    """Return the request for a restart permit that this server must send to its site relay. Return None if no
    permit is needed, for example because the restarting roles have no other replica at the site.
    """
    own, wanted = switch.own, switch.wanted
    shared = tuple(item for item in changing if any(replica_sets.others_at_site(wanted, own.name, item[1])))
    if not shared or not topology.ics(switch.current, own.name):
        return None
    keep = replica_sets.to_keep(("", own.site), owed.keep, owed.keep_per)
    if owed.keep_per == replica_sets.SYSTEM:  # the site must supply the replicas that the other sites lack
        whole = switch.counting(owed.keep_per)
        keep -= min(replica_sets.at_other_sites(whole, own.site, name) for _, name in shared)
    pointer = switch.pointer
    return restart_permits.Request(pointer.revision, pointer.digest, keep, shared) if keep > 0 else None


class Deferral:
    """Tracks one revision that waits for the conditions of its restart.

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
        self._was_released = False
        """Whether the coordinator has held this server back and then released it, which proves that its turn has come."""
        self._due_by = math.inf
        self._wall = 0.0
        self._postponement = postponement.Postponement()
        self._questions = 0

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
        if wanted is None or not wanted.is_overdue:
            self._due_by = math.inf
        if wanted is None or self.schedule is None or wanted.revision != self.schedule.revision:
            self._open_until, self._was_released = -math.inf, False
        elif self.schedule.is_held and not wanted.is_held:
            self._was_released = True
        self._postponement = postponement.Postponement() if wanted is None else self._postponement
        self._postponement.start_again()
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

    def read(self, wall: float, now: float, failed: Container[names.RoleName] = ()) -> None:
        """Check whether the maintenance window is open and this server's turn to restart has come. `wall` is the
        wall-clock time, `now` is the monotonic time, and `failed` holds the roles that have failed on this server.

        Once the servers have begun to restart one after another, they continue even if the window closes. However,
        if a server gets no restart permit within `GRACE_S` of its turn, it waits for the next window.
        """
        if self.schedule is None:
            return
        self._wall = wall
        if self.schedule.lacks or wall < self.schedule.frozen_until:
            self._open_until, self._turns_began = -math.inf, None
        elif self._is_in_window:
            self._open_until = now + GRACE_S
        self._is_open = now < self._open_until or now < self._turn_at + GRACE_S
        if not self._is_open:
            self._turns_began = self._ask_at = None
            self._postponement.start_again()
            return
        self.is_due |= any(role in failed for role in self.schedule.repairs)
        if self.schedule.is_overdue:
            self._due_by = min(self._due_by, now + TURN_S)
            self.is_due |= now >= self._due_by
        if not self.schedule.is_held:
            self._turns_began = now if self._turns_began is None else self._turns_began
            self._take_turn(now, failed)

    def _take_turn(self, now: float, failed: Container[names.RoleName] = ()) -> None:
        assert self.schedule is not None
        if self._has_turn(now) and self._postponement.is_over(self.schedule.checks, failed):
            self.is_due |= self.schedule.permit is None
            self._ask_at = now if self._ask_at is None else self._ask_at

    def _has_turn(self, now: float) -> bool:
        return self._turns_began is not None and now >= self._turn_at

    def next_question(self, now: float) -> tuple[int, names.RoleName] | None:
        """If it is time to ask a program whether it postpones the restart, return a sequence number and the role."""
        if self.schedule is None or not self._has_turn(now):
            return None
        if (role := self._postponement.next_question(self.schedule.checks, now)) is None:
            return None
        self._questions += 1
        return self._questions, role

    def program_answered(self, number: int, reason: str, now: float) -> None:
        """Handle a program's response, which is empty if the program agrees to the restart. A program that is busy
        when the window closes waits for the next window.
        """
        if number != self._questions or self.schedule is None:
            return
        self._postponement.answered(reason, now)
        if reason and not self._is_in_window:
            self._open_until, self._turns_began, self._is_open = -math.inf, None, False
        self._take_turn(now)

    @property
    def _is_in_window(self) -> bool:
        assert self.schedule is not None
        period, zone = self.schedule.period, rollout_settings.zone_named(self.schedule.zone)
        return not period or (
            zone is not None and maintenance_windows.Window.parse(period).is_open(self._wall, zone)
        )

    @property
    def _turn_s(self) -> float:
        assert self.schedule is not None
        return TURN_S if self.schedule.period else 0.0 if self._was_released else QUICK_TURN_S

    @property
    def _turn_at(self) -> float:
        """The monotonic time at which this server may restart, or minus infinity if the sequence of restarts has
        not begun.
        """
        if self.schedule is None or self._turns_began is None:
            return -math.inf
        return self._turns_began + self.schedule.turn * self._turn_s

    def next_request(self, now: float) -> tuple[int, restart_permits.Request] | None:
        """If it is time to ask the site relay for a restart permit, return the request and its sequence number.
        Otherwise return None.
        """
        if (
            self.schedule is None
            or self.schedule.permit is None
            or self._ask_at is None
            or now < self._ask_at
            or not self._postponement.is_over(self.schedule.checks)
        ):
            return None
        self._ask_at, self._requests = math.inf, self._requests + 1
        assert self._turns_began is not None
        has_waited = self._was_released or now >= self._turns_began + self.schedule.turn * TURN_S
        return self._requests, msgspec.structs.replace(self.schedule.permit, has_waited=has_waited)

    def answered(self, number: int, replicas_down: str | None, now: float) -> None:
        """Handle the site relay's response to a request for a restart permit. `replicas_down` names the replicas
        that prevent the restart. It is empty if the permit was granted, and None if the request failed.

        If no relay responds for `TURN_S` seconds, the server restarts without a permit, unless a relay has denied
        an earlier request.
        """
        if number != self._requests or self._ask_at != math.inf:
            return  # the schedule has changed, or the window has closed
        self._ask_at = now + ASK_S
        self._postponement.start_again()
        if replicas_down is None:
            assert self.schedule is not None
            self.is_due = self.schedule.is_overdue or (
                not self._replicas_down and now >= self._turn_at + TURN_S
            )
        else:
            self._replicas_down = replicas_down[: limits.DETAIL_CHARACTERS // 2]
            self.is_due = not replicas_down

    @property
    def awaited(self) -> tuple[int, str]:
        """The revision that is waiting, and the reason for the wait."""
        assert self.schedule is not None
        if not self._is_open:
            is_frozen = self._wall < self.schedule.frozen_until
            reason = "freeze" if is_frozen else "download" if self._is_in_window else "window"
        elif self._postponement.remark:
            reason = "busy"
        elif self._replicas_down or self.schedule.is_queued:
            reason = "keep"
        else:
            reason = "rollout" if self.schedule.is_held else "turn"
        return self.schedule.revision, reason

    @property
    def remark(self) -> tuple[str, str]:
        """The status code and message with which the server tells the coordinator why a revision is waiting. Both
        are empty if no revision is waiting.
        """
        if self.schedule is None or self._is_open is None:
            return "", ""
        if not self._is_open:
            code = messages.TURN_PENDING if self._is_in_window else messages.WINDOW_CLOSED
            return code, self._why_closed(self.schedule)
        revision = self.schedule.revision
        if self._postponement.remark:
            return messages.TURN_PENDING, f"{self._postponement.remark}, which delays revision {revision}"
        if self._replicas_down or self.schedule.is_queued:
            down = self._replicas_down
            awaited = f"{down} is ready" if down else "another replica has restarted or recovered"
            return messages.REPLICAS_DOWN, (
                f"revision {revision} cannot start until {awaited} (--keep); "
                f"to override this, run `tiercast rollout skip --on {self.schedule.server}` while the site is online"
            )
        if self._ask_at is not None:
            return messages.TURN_PENDING, (
                f"waiting up to {TURN_S:.0f} s for the site relay to permit the start of revision {revision}"
            )
        cause = (
            "the coordinator holds this server back; see `tiercast rollout`"
            if self.schedule.is_held
            else f"{self.schedule.turn * self._turn_s:.0f} s after the first replicas"
        )
        return messages.TURN_PENDING, f"waiting for its turn to start revision {revision} ({cause})"

    def _why_closed(self, waiting: Schedule) -> str:
        revision, zone = waiting.revision, rollout_settings.zone_named(waiting.zone)
        if self._wall < waiting.frozen_until:
            until = dt.datetime.fromtimestamp(waiting.frozen_until, dt.UTC)
            return f"waiting for the end of the freeze, at {until:%Y-%m-%d %H:%M:%SZ}, to start revision {revision}"
        if self._is_in_window:
            return f"waiting for the download of {waiting.lacks} to start revision {revision}"
        if zone is None:
            return (
                f"revision {revision} cannot start, because this server does not know the time zone {waiting.zone}; "
                "install the package tzdata and restart the server agent"
            )
        window = maintenance_windows.Window.parse(waiting.period)
        opens = window.next_opening(self._wall, zone).strftime(
            "at %H:%M" if window.is_daily else "on %a at %H:%M"
        )
        download = waiting.lacks and f"; {waiting.lacks} has not arrived yet"
        return f"waiting for the window, which opens {opens} {waiting.zone}, to start revision {revision}{download}"
