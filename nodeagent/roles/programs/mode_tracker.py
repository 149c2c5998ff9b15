"""Decides whether an instance of a program must be active, a standby or stopped, based on the server agent's
instruction (the grant). This module is pure, and `activity` carries out the decision.
"""

import math
import re

import msgspec

from nodeagent.supervision.active_state import Mode, ModeGrant

MARGIN_S = 1.0
"""An active program is killed this long before its lease expires."""
CRASH_WAIT_S = 15.0
"""How long a crashed instance waits for a synced standby to take over before it is restarted."""
REBOOT_WAIT_S = 10.0
"""How long an instance waits for a new instruction (grant) from the server agent after a reboot. If none arrives in
time, the instance follows its grant from before the reboot, provided that the grant has no expiry.
"""
HANDOVER_GRACE_S = 30.0
"""The extra time beyond `stop.timeout` that a program gets to stop in a planned handover. Killing the program
could destroy the only copy of its last writes.
"""
FAILING_CRASHES = 3
"""After this many crashes in a row, an active instance gives way even to a standby that has restarted."""
RECOVERED_S = 30.0
"""How long a program must stay ready before its earlier crashes no longer count."""
RENEWAL_S = 10.0
"""The part of a lease that is kept for its renewal. If a lease is too short for the role's `stop.timeout`, the
program gets less time to stop.
"""
SYNCED_CHECKS = 3
"""How often in a row `synced` must succeed. A program may look synced for a moment whenever it tries to reconnect."""
UNKNOWN_POSITION = -1
_POSITION = re.compile(r"([0-9]{1,19})|([0-9A-Fa-f]{1,8})/([0-9A-Fa-f]{1,8})")


class InstanceMode(msgspec.Struct, frozen=True):
    """The mode of an instance: active, standby or stopped."""

    mode: Mode
    active: str = ""
    """For a standby, the address of the active instance."""


ACTIVE, STOPPED = InstanceMode(Mode.ACTIVE), InstanceMode(Mode.STOPPED)


class ModeTracker:
    """Tracks the current mode of one instance (active, standby or stopped), and the latest instruction (grant) from
    the server agent.
    """

    def __init__(self, present: InstanceMode, boot_id: str, interrupted: int | None = None) -> None:
        """Create the tracker for a program instance whose current mode is `present`.

        `interrupted` is set if the instance was active earlier and did not stop cleanly. The value is the fencing
        number that the instance had at that time.
        """
        self.present = present
        self.grant: ModeGrant | None = ModeGrant(Mode.STOPPED)
        self.lease_s = math.inf
        """When the instance's latest lease expires, in seconds since the machine started."""
        self._boot_id = boot_id
        self._crashed = interrupted
        self._crashes = (0, 0)
        """A fencing number, and how often the program has crashed in a row under that number."""
        self._restart_s = self._resume_s = math.inf

    @property
    def has_crashed(self) -> bool:
        """Whether the program crashed as the active instance and has not been restarted. A crash no longer counts
        once the instance has received a new fencing number.
        """
        return self.grant is not None and self._crashed == self.grant.fence

    @property
    def keeps_crashing(self) -> bool:
        fence, count = self._crashes
        return self.grant is not None and fence == self.grant.fence and count >= FAILING_CRASHES

    def record_recovery(self) -> None:
        """Record that the program has been ready for `RECOVERED_S`."""
        self._crashes = (0, 0)

    @property
    def in_handover(self) -> bool:
        return self.grant is not None and self.grant.handover

    def set_grant(self, grant: ModeGrant | None) -> None:
        """Record the server agent's latest instruction (grant), and update the expiry of the lease. The lease is
        extended even while the program is stopping for a planned handover.
        """
        self.grant = grant
        if grant is not None and (grant.mode is Mode.ACTIVE or grant.until_s):
            is_void = grant.until_s and grant.boot_id != self._boot_id
            self.lease_s = 0.0 if is_void else grant.until_s or math.inf

    def is_only_renewed_by(self, grant: ModeGrant | None) -> bool:
        """Return whether `grant` equals the current grant, except that its lease may last longer."""
        old = self.grant
        if old is not None and grant is not None and 0 < old.until_s < grant.until_s:
            old = msgspec.structs.replace(old, until_s=grant.until_s)
        return old == grant

    def latest_stop_start_s(self, stop_s: float) -> float:
        """Return when an active program that takes `stop_s` to stop must begin to stop, unless its lease is renewed."""
        if self.grant is not None and self.grant.lease_s:
            stop_s = min(stop_s, self.grant.lease_s - RENEWAL_S)
        return self.lease_s - stop_s - MARGIN_S

    def may_delay_stop(self, now_s: float, until_s: float, stop_s: float) -> bool:
        """Return whether an active program that hands over may still wait for `until_s` before it begins to stop."""
        return self.in_handover and now_s < min(until_s, self.latest_stop_start_s(stop_s))

    def record_crash(self) -> bool:
        """Record that the active instance has crashed. Return whether the program must stay stopped so that a
        standby can take over.
        """
        fence = 0 if self.grant is None else self.grant.fence
        self._crashes = (fence, self._crashes[1] + 1 if self._crashes[0] == fence else 1)
        if self.grant is not None and (self.grant.spare or self.grant.mode is not Mode.ACTIVE):
            self._crashed, self._restart_s = self.grant.fence, math.inf
        return self.has_crashed

    def enter(self, part: InstanceMode) -> None:
        """Record that the program now runs in the mode `part` (active, standby or stopped)."""
        self.present = part
        if part != STOPPED:
            self._crashed, self._restart_s = None, math.inf

    def desired_mode(self, now_s: float, stop_s: float, *, has_rivals: bool) -> InstanceMode:
        """Return whether the instance should now be active, a standby or stopped.

        `stop_s` is the time that the program may take to stop. If `has_rivals` is set, another instance could be
        active, so this instance starts only when the server agent tells it to.
        """
        grant = self.grant
        if grant is None:
            return ACTIVE if not has_rivals or self.present == ACTIVE else STOPPED
        if grant.mode is Mode.STANDBY:
            return InstanceMode(Mode.STANDBY, grant.active)
        if grant.mode is not Mode.ACTIVE or now_s >= self.latest_stop_start_s(stop_s):
            return STOPPED
        if grant.boot_id != self._boot_id and self.present != ACTIVE:
            self._resume_s = min(self._resume_s, now_s + REBOOT_WAIT_S)
            if now_s < self._resume_s:
                return STOPPED
        if not self.has_crashed:
            return ACTIVE
        self._restart_s = min(self._restart_s, now_s + CRASH_WAIT_S)
        return STOPPED if self.present == ACTIVE or (grant.spare and now_s < self._restart_s) else ACTIVE


class SyncCheckTracker:
    """Tracks the results of a standby's `synced` command."""

    def __init__(self, now_s: float) -> None:
        self.synced_s = 0.0
        """When the standby was last synced, or 0 if it has not been synced since its start."""
        self._expected_s = now_s
        self._successes = 0

    def record_check(self, now_s: float, *, succeeded: bool, is_excused: bool = False) -> None:
        """Record one result. After a failure, the standby is synced only after `SYNCED_CHECKS` successes in a row.
        While `is_excused` is set, the standby does not become late.
        """
        self._successes = self._successes + 1 if succeeded else 0
        if self._successes >= SYNCED_CHECKS:
            self.synced_s = now_s
        if is_excused:
            self._expected_s = now_s

    def lag_s(self, now_s: float) -> float:
        """Return for how long the standby has been out of sync without an excuse."""
        return now_s - max(self.synced_s, self._expected_s)


def parse_position(text: str) -> int:
    """Parse a decimal number or a PostgreSQL log position such as `0/3000148`; return `UNKNOWN_POSITION` for other
    text.
    """
    match = _POSITION.fullmatch(text.strip())
    if match is None:
        return UNKNOWN_POSITION
    return int(match[1]) if match[1] else int(match[2], 16) << 32 | int(match[3], 16)
