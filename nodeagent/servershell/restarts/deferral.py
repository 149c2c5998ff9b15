"""The state machine of a revision that waits for the conditions of its restart. The module is pure.

`restart_gate` decides, and this module collects what the gate needs to know. None of it depends on the coordinator.
The wall clock is read every second or two, so daylight saving time and corrections of the clock take effect
immediately. Delays are measured with the monotonic clock.
"""

import datetime as dt
import enum
import math
from collections.abc import Collection, Iterable, Mapping

import msgspec

from nodeagent.servershell.restarts import planning, postponement, rotation
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import maintenance_windows, rollout_settings
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import messages, objects, rotation_progress

READ_S = 1.0
ASK_S = 2.0  # between requests for a permit
TURN_S = 60.0  # how long a turn is assumed to take if nobody can confirm that it has ended
QUICK_TURN_S = 3.0  # the head start of each turn, so that the servers ask for their permits in order
QUEUE_S = 3.0  # for the coordinator to queue a server, which it does not do while the server waits for a partner
PERMIT_S = restart_permits.UNUSED_S / 2  # the relay may soon give an unused permit to another server
VERIFY_S = 15.0  # between checks whether a denied permit waits for a server that has moved to another relay
GRACE_S = 600.0  # a server that was held for another replica still follows that replica just after the window closes
SET_BACK_S = 60.0  # a smaller step of the clock is an ordinary adjustment

_Reason = restart_gate.Reason
_CLEARANCE = (
    f"the coordinator reports that enough other replicas are ready, or has been silent for {limits.STALE_S:.0f} s"
)


class State(enum.Enum):
    """The states of a waiting revision, in the order in which it passes through them."""

    IDLE = enum.auto()
    """No revision is waiting."""
    UNCHECKED = enum.auto()
    """The wall clock has not been read since the schedule changed."""
    CLOSED = enum.auto()
    """The site is frozen, the window is closed, or a download is incomplete."""
    HELD = enum.auto()
    """The coordinator holds the server back, for a halted rollout or for replicas that the site cannot see."""
    AWAITING_TURN = enum.auto()
    ASKING_PROGRAMS = enum.auto()
    """Programs with `restart_when` have yet to agree. Each denied permit leads back to this state."""
    AWAITING_PERMIT = enum.auto()
    DUE = enum.auto()
    """The server may start the revision."""


_STATES = {
    _Reason.FREEZE: State.CLOSED,
    _Reason.WINDOW: State.CLOSED,
    _Reason.DOWNLOAD: State.CLOSED,
    _Reason.ROLLOUT: State.HELD,
    _Reason.KEEP: State.HELD,
    _Reason.TURN: State.AWAITING_TURN,
    _Reason.SECRET: State.AWAITING_TURN,
    _Reason.BUSY: State.ASKING_PROGRAMS,
}


class PendingRestart:
    """Tracks one revision that waits for the conditions of its restart."""

    def __init__(self) -> None:
        self.schedule: planning.Schedule | None = None
        self.state = State.IDLE
        self.wait: restart_gate.Wait | None = None
        """Why the revision has not started, once that is known."""
        self.deadline: float | None = None
        """When the wall clock must be read next, or None if nothing is waiting."""
        self._wall, self._is_doubtful = 0.0, False
        self._failed: Collection[names.RoleName] = ()
        self._unready: Collection[names.RoleName] = ()
        self._open_until = -math.inf
        self._turns_began: float | None = None
        self._due_by = math.inf
        self._queued_until = -math.inf
        """Until when the server counts as queued, because the coordinator has yet to check its restart."""
        self._postponement = postponement.Postponement()
        self._partners = rotation.Partners()
        self._questions = self._requests = 0
        self._ask_at = -math.inf
        """When to ask for a permit next. It is infinite during a request."""
        self._silent_since = math.inf
        """Since when the requests for a permit have failed."""
        self._granted_at: list[float] = []
        """When the server has received a permit for this turn."""
        self._denial = ""
        """What the server had to wait for when its permit was last denied."""
        self._verify_at = math.inf
        """When to ask the other servers whether the reason for the denial still holds."""
        self._is_late = False
        """Whether the earlier turns of this revision have used up their time, even if the turns began again since."""

    @property
    def is_due(self) -> bool:
        return self.state is State.DUE

    @property
    def is_undecided(self) -> bool:
        return self.state is State.UNCHECKED

    def set_schedule(self, wanted: planning.Schedule | None, now: float) -> None:
        """Replace the restart schedule after the coordinator has sent new instructions. If the schedule has
        changed, this server's wait for its turn starts again.
        """
        if wanted == self.schedule:
            return
        if wanted is None or not wanted.is_overdue:
            self._due_by = math.inf
        if wanted is None or self.schedule is None or wanted.revision != self.schedule.revision:
            self._open_until, self._is_late = -math.inf, False
            self._partners.restart_wait()
        if wanted is None:
            self._postponement = postponement.Postponement()
            self._partners.set_rotation(None)
        else:
            self._partners.set_rotation(wanted.rotation, wanted.call_partners)
        self._give_up_turn()
        self.schedule, self.wait = wanted, None
        self.state, self.deadline = (State.IDLE, None) if wanted is None else (State.UNCHECKED, now)

    def renumber(self, wanted: planning.Schedule) -> None:
        """Note that the waiting change is now part of another revision, because another application has changed. The
        server keeps its turn and its permit. Call `set_schedule` afterwards.
        """
        if (waiting := self.schedule) is None:
            return
        permit = waiting.permit
        if permit is not None and wanted.permit is not None:
            permit = msgspec.structs.replace(permit, revision=wanted.revision, digest=wanted.permit.digest)
        self.schedule = msgspec.structs.replace(waiting, revision=wanted.revision, permit=permit)

    def _give_up_turn(self) -> None:
        self._turns_began, self._ask_at, self._silent_since, self._denial = None, -math.inf, math.inf, ""
        self._verify_at = math.inf
        self._granted_at.clear()
        self._postponement.reset_responses()

    # --- time ---------------------------------------------------------------------------------------------------------

    def take_due_clock_reading(self, now: float) -> bool:
        """Return whether the caller should now read the wall clock and pass it to `check_conditions`. If so, also
        schedule the next reading.
        """
        if self.deadline is None or now < self.deadline:
            return False
        self.deadline = now + READ_S
        return True

    def check_conditions(
        self,
        wall: float,
        now: float,
        failed: Collection[names.RoleName] = (),
        *,
        is_doubtful: bool = False,
        unready: Collection[names.RoleName] = (),
        active: Collection[names.RoleName] = (),
    ) -> None:
        """Check the conditions of the restart. `wall` is the wall-clock time, `now` is the monotonic time, and
        `failed` holds the roles that have failed on this server. `unready` adds those that are starting or degraded.
        `active` holds the roles whose programs are not standbys. If `is_doubtful` is set, the time may be wrong, so no
        window opens.

        Once the servers have begun to restart one after another, they continue even if the window closes. However,
        if a server gets no restart permit within `GRACE_S` of its turn, it waits for the next window.
        """
        if self.schedule is None:
            return
        was_set_back = wall < self._wall - SET_BACK_S
        self._wall, self._failed, self._unready, self._is_doubtful = wall, failed, unready, is_doubtful
        self._partners.active_roles = active
        if self.schedule.lacks or (wall < self.schedule.frozen_until and not self._partners.any_uses_new_secret):
            self._open_until, self._turns_began = -math.inf, None
        elif self._is_in_window(self.schedule):
            self._open_until = now + GRACE_S
        elif was_set_back:  # only a wrong clock has opened the window
            self._open_until, self._turns_began = -math.inf, None
        self._advance(self.schedule, now)
        if self.state is State.CLOSED and self.wait is not None and self.wait.until > wall + limits.HEARTBEAT_S:
            # This wait may last for days, so it shares the wake-ups of the heartbeats.
            self.deadline = (now // limits.HEARTBEAT_S + 1) * limits.HEARTBEAT_S

    def _is_in_window(self, waiting: planning.Schedule) -> bool:
        situation = restart_gate.Situation(wall=self._wall, zone=waiting.zone, is_clock_doubtful=self._is_doubtful)
        return isinstance(
            restart_gate.may_restart(_restart_without_keep(waiting), situation), restart_gate.RestartAllowed
        )

    def _turn_at(self, turn_s: float) -> float:
        """Return when this server's turn begins if each turn takes `turn_s`, or minus infinity before the
        first turn.
        """
        if self.schedule is None or self._turns_began is None:
            return -math.inf
        return self._turns_began + self.schedule.turn * turn_s

    def _has_turn(self, waiting: planning.Schedule, now: float) -> bool:
        if waiting.is_cleared or not waiting.turn or self._are_down(waiting.repairs):
            return True
        turn_s = TURN_S if waiting.needs_clearance else QUICK_TURN_S
        return self._turns_began is not None and now >= self._turn_at(turn_s)

    def _are_earlier_turns_over(self, waiting: planning.Schedule, now: float) -> bool:
        """Return whether the earlier turns have ended or have used up their time."""
        return waiting.is_cleared or now >= self._turn_at(TURN_S)

    # --- transitions --------------------------------------------------------------------------------------------------

    @property
    def _unprotected_roles(self) -> Collection[names.RoleName]:
        """The roles of this server that `keep` does not protect."""
        return {*self._failed, *self._unready, *self._partners.roles_counted_as_down}

    def _are_down(self, roles: Iterable[names.RoleName]) -> bool:
        listed = set(roles)
        return bool(listed) and listed.issubset(self._unprotected_roles)

    def _situation(self, waiting: planning.Schedule, now: float, *, have_agreed: bool) -> restart_gate.Situation:
        """Add what this server observes to the facts of the signed target."""
        partners = self._partners
        return restart_gate.Situation(
            wall=self._wall,
            zone=waiting.zone,
            frozen_until=waiting.frozen_until,
            is_clock_doubtful=self._is_doubtful,
            is_overtime=partners.any_waits_for_this_server
            or now < max(self._open_until, self._turn_at(TURN_S) + GRACE_S),
            lacks=waiting.lacks,
            is_halted=waiting.is_held and not waiting.is_queued,
            is_queued=(waiting.is_queued or now < self._queued_until)
            and not (partners.is_rotation_impaired or self._are_down(waiting.repairs)),
            # Unlike the wait for a partner, a poll does not pass the turn on to another server.
            ahead=partners.pending_poll if self._has_turn(waiting, now) else "the replicas that restart earlier",
            busy=self._postponement.status_note,
            partner=partners.wait_reason(now) if have_agreed else "",
            is_following=partners.any_uses_new_secret,
            is_past_deadline=now >= self._due_by,
        )

    def _advance(self, waiting: planning.Schedule, now: float) -> None:
        if self.is_due:
            return
        if waiting.is_overdue:
            self._due_by = min(self._due_by, now + TURN_S)
        if self.wait is not None and self.wait.reason is _Reason.SECRET and not self._partners.wait_reason(now):
            self._postponement.reset_responses()  # the programs may have agreed long ago
            self._queued_until = now + QUEUE_S if waiting.relies_on_queue else -math.inf
        have_agreed = self._postponement.is_over(
            waiting.checks, {*self._failed, *self._partners.roles_with_rejected_secret}
        )
        situation = self._situation(waiting, now, have_agreed=have_agreed)
        verdict = restart_gate.may_restart(_restart_without_keep(waiting), situation)
        if isinstance(verdict, restart_gate.Wait):
            self.state, self.wait = _STATES[verdict.reason], verdict
            if verdict.reason is _Reason.SECRET:
                self._partners.record_wait(now)
            elif self.state is State.CLOSED or verdict.reason is _Reason.ROLLOUT:
                self._partners.restart_wait()
        elif situation.is_past_deadline:
            self.state = State.DUE
        else:
            granted = State.AWAITING_PERMIT if waiting.permit else State.DUE
            self.state = granted if have_agreed else State.ASKING_PROGRAMS
            self.wait = self._wait_for_permit(waiting, now)
        if self.state is State.CLOSED:
            self._is_late = False
            self._give_up_turn()
        elif self.state is not State.HELD and self._turns_began is None:
            self._turns_began = now

    def _wait_for_permit(self, waiting: planning.Schedule, now: float) -> restart_gate.Wait:
        if self._denial:
            self._is_late = self._is_late or self._are_earlier_turns_over(waiting, now)
            is_expected = waiting.permit and waiting.permit.after and not self._is_late
            return restart_gate.Wait(_Reason.TURN if is_expected else _Reason.KEEP, self._denial)
        is_silent = self._silent_since < math.inf
        return restart_gate.Wait(_Reason.TURN, "a response from the site relay" if is_silent else "")

    # --- busy programs ------------------------------------------------------------------------------------------------

    def next_program_to_ask(self, now: float) -> tuple[int, names.RoleName] | None:
        """If it is time to ask a program whether it postpones the restart, return a sequence number and the role."""
        if self.schedule is None or self.state is not State.ASKING_PROGRAMS:
            return None
        if (role := self._postponement.next_role_to_ask(self.schedule.checks, now)) is None:
            return None
        self._questions += 1
        return self._questions, role

    def on_program_response(self, number: int, reason: str, now: float) -> None:
        """Handle a program's response, which is empty if the program agrees to the restart. A program that is busy
        when the window closes waits for the next window.
        """
        if number != self._questions or self.schedule is None or self.state is not State.ASKING_PROGRAMS:
            return
        self._postponement.record_response(reason, now)
        if reason and not self._is_in_window(self.schedule):
            self._open_until, self._turns_began = -math.inf, None
        self._advance(self.schedule, now)

    # --- shared secrets -----------------------------------------------------------------------------------------------

    def partners_due_for_poll(self, now: float) -> Mapping[names.ServerName, str]:
        """If it is time to ask the servers that share a rotated secret for their progress, return their addresses."""
        return {} if self.is_due else self._partners.addresses_due_for_poll(now, is_closed=self.state is State.CLOSED)

    def on_partner_reports(self, reports: Mapping[names.ServerName, rotation.Progress], now: float) -> None:
        """Handle the progress of the servers that share a rotated secret. Servers that are offline are missing."""
        self._partners.record_reports(reports, now)
        if self.schedule is not None and not self.is_undecided:
            self._advance(self.schedule, now)

    @property
    def reported_calls(self) -> frozenset[rotation_progress.CallSide]:
        """See `Partners.reported_calls`."""
        return self._partners.reported_calls

    def progress(self, base: rotation.Progress) -> rotation.Progress:
        """Add to this server's report why its revision is waiting."""
        waiting, reason = self.schedule, None if self.wait is None else self.wait.reason
        if waiting is None or self.is_due:
            return base
        return msgspec.structs.replace(
            base,
            reason="" if reason is None else reason.value,
            lacks=waiting.lacks,
            may_be_busy=not self._postponement.has_agreed(waiting.checks, self._failed),
            invites=reason is _Reason.SECRET and self._is_in_window(waiting),
        )

    # --- the permit ---------------------------------------------------------------------------------------------------

    def next_request(self, now: float) -> tuple[int, restart_permits.Request] | None:
        """If it is time to ask for a restart permit, return a sequence number and the request."""
        waiting = self.schedule
        if waiting is None or waiting.permit is None or self.state is not State.AWAITING_PERMIT or now < self._ask_at:
            return None
        self._ask_at, self._requests = math.inf, self._requests + 1
        return self._requests, self._request(waiting, now)

    def _request(self, waiting: planning.Schedule, now: float) -> restart_permits.Request:
        """Return the request for the replicas that serve. A server that follows a new secret takes no turn."""
        assert waiting.permit is not None
        down, is_following = self._unprotected_roles, self._partners.any_uses_new_secret
        return msgspec.structs.replace(
            waiting.permit,
            restarts=tuple(one for one in waiting.permit.restarts if one[0] not in down),
            has_waited=is_following or self._are_earlier_turns_over(waiting, now),
            counts_fallbacks=is_following,
        )

    def must_ask_peers(self, now: float) -> bool:
        """Return whether the server must ask the other servers about their replicas before it asks for a permit."""
        waiting = self.schedule
        if waiting is None or not waiting.peers:
            return False
        is_denial_doubtful = waiting.has_several_relays and now >= self._verify_at
        return self._relies_on_peers(waiting, now) or is_denial_doubtful

    def with_usable_reports(self, request: restart_permits.Request, now: float) -> restart_permits.Request:
        """Drop the reports that must not delay a restart. While the coordinator decides the order, the other servers
        only confirm that a replica is ready, which a relay cannot see if the replica's server has left it.
        """
        if self.schedule is None or self._relies_on_peers(self.schedule, now):
            return request
        return msgspec.structs.replace(
            request, reported={role: True for role, is_up in request.reported.items() if is_up}
        )

    def _relies_on_peers(self, waiting: planning.Schedule, now: float) -> bool:
        is_alone = waiting.is_cut_off or not waiting.relays or self._partners.any_uses_new_secret
        return (is_alone and len(waiting.relays) != 1) or now >= self._silent_since + TURN_S

    def on_permit_response(
        self,
        number: int,
        replicas_down: str | None,
        now: float,
        reported: Mapping[names.RoleName, bool] | None = None,
    ) -> None:
        """Handle the response to a request for a restart permit. `replicas_down` names the replicas that prevent the
        restart. It is empty if the permit was granted, and None if no relay responded.

        If the site has no relay, or none has responded for `TURN_S` seconds, the server decides from the responses
        of the other servers (`reported`).
        """
        waiting = self.schedule
        if number != self._requests or self._ask_at != math.inf or waiting is None or self.is_due:
            return  # the schedule has changed, or the window has closed
        self._ask_at = now + ASK_S
        self._silent_since = min(self._silent_since, now) if replicas_down is None else math.inf
        if replicas_down is None:
            replicas_down = self._decide_without_relay(waiting, now, reported)
        if replicas_down == "":
            self._granted_at.append(now)
            self.state = State.DUE
            return
        if reported is not None or self._verify_at == math.inf:
            self._verify_at = now + VERIFY_S
        self._denial = (replicas_down or self._denial)[: limits.DETAIL_CHARACTERS // 2]
        self._postponement.reset_responses()
        self._advance(waiting, now)

    def renew_expired_permit(self, now: float) -> bool:
        """Return whether the permit has expired while the server handed its data over, and if so, ask for it again.
        This happens only once, so that slow handovers cannot delay the restart permanently, and never after the
        deadline of an overdue revert.
        """
        if not self.is_due or len(self._granted_at) != 1 or not self._granted_at[0] + PERMIT_S <= now < self._due_by:
            return False
        self.state = State.AWAITING_PERMIT
        return True

    def _decide_without_relay(
        self, waiting: planning.Schedule, now: float, reported: Mapping[names.RoleName, bool] | None
    ) -> str | None:
        assert waiting.permit is not None
        if waiting.is_overdue or self._are_down(role for role, _ in waiting.permit.restarts):
            return ""
        if (waiting.relays and now < self._silent_since + TURN_S) or (waiting.peers and reported is None):
            return None
        others = [restart_permits.with_reported_state(replica, reported or {}) for replica in waiting.replicas]
        return waiting.permit.verdict(names.ServerName(waiting.server), others, self._unprotected_roles)

    # --- the report ---------------------------------------------------------------------------------------------------

    @property
    def status_note(self) -> tuple[str, str]:
        """The status code and message with which the server tells the coordinator why a revision is waiting. Both
        are empty if no revision is waiting.
        """
        if self.schedule is None or self.wait is None:
            return "", ""
        code = messages.REPLICAS_DOWN if self.wait.reason is _Reason.KEEP else messages.TURN_PENDING
        if self.state is State.CLOSED and not self._is_in_window(self.schedule):
            code = messages.WINDOW_CLOSED
        return code, _describe_wait(self.wait, self.schedule)


def _restart_without_keep(waiting: planning.Schedule) -> restart_gate.Restart:
    """Return the restart without `keep`, which the permit enforces."""
    return restart_gate.Restart(
        names.ServerName(waiting.server), names.SiteName(""), objects.RestartConditions(waiting.period)
    )


def _describe_wait(wait: restart_gate.Wait, waiting: planning.Schedule) -> str:
    """Explain a wait. The coordinator may read the last revision number in the message, and `restarts.POSTPONES`."""
    revision = f"revision {waiting.revision}"
    match wait.reason:
        case _Reason.FREEZE:
            until = dt.datetime.fromtimestamp(wait.until, dt.UTC)
            return f"waiting for the end of the freeze, at {until:%Y-%m-%d %H:%M:%SZ}, to start {revision}"
        case _Reason.WINDOW:
            return _describe_window(wait, waiting)
        case _Reason.DOWNLOAD:
            return f"waiting for the download of {wait.subject} to start {revision}"
        case _Reason.BUSY:
            return f"{wait.subject}, which delays {revision}"
        case _Reason.SECRET:
            return _describe_turn(revision, wait.subject)
        case _Reason.KEEP:
            awaited = f"{wait.subject} is ready" if wait.subject else _CLEARANCE
            override = f"`tiercast rollout skip --on {waiting.server}` while the site is online"
            if waiting.is_cut_off:
                override += ", or `tiercast server open-window` if that replica is offline"
            return f"{revision} cannot start until {awaited} (--keep); to override this, run {override}"
        case _Reason.ROLLOUT:
            return _describe_turn(revision, "the coordinator holds this server back; see `tiercast rollout`")
        case _Reason.TURN | _Reason.DATA | _Reason.CONFLICT:  # `running` reports the last two itself
            checking = "checking its programs and the other replicas"
            return _describe_turn(revision, f"after {wait.subject}" if wait.subject else checking)


def _describe_turn(revision: str, cause: str) -> str:
    return f"waiting for its turn to start {revision} ({cause})"


def _describe_window(wait: restart_gate.Wait, waiting: planning.Schedule) -> str:
    if wait.subject == restart_gate.CLOCK:
        return (
            f"revision {waiting.revision} waits for its window, but the coordinator's or this server's clock is wrong; "
            "set the clock, connect the server, or run `tiercast server open-window`"
        )
    if (zone := rollout_settings.find_zone(waiting.zone)) is None:
        return (
            f"revision {waiting.revision} cannot start, because this server does not know the time zone "
            f"{waiting.zone}; install the package tzdata and restart the server agent"
        )
    is_daily = maintenance_windows.Window.parse(waiting.period).is_daily
    opens = dt.datetime.fromtimestamp(wait.until, zone).strftime("at %H:%M" if is_daily else "on %a at %H:%M")
    download = waiting.lacks and f"; {waiting.lacks} has not arrived yet"
    return f"waiting for the window, which opens {opens} {waiting.zone}, to start revision {waiting.revision}{download}"
