"""The timer that reverts an unconfirmed revision on this server. The module is pure.

The timer starts when the server accepts the revision. It uses the monotonic clock, so changes of the wall clock
have no effect. The start time is stored on disk (`effective.ConfirmationStart`), so the timer survives a restart of the
server agent. After a reboot, the timer counts as expired, because the elapsed time is unknown.

An unconfirmed revision runs for at most `Unconfirmed.seconds` on a server, and does not run again until the
coordinator reports that it has been confirmed. If the coordinator undoes the revision instead, the deadline stays in
force for a server that still waits for its turn to leave the revision. Such a deadline is stored with the running
revision (`effective.KeptRevision`).
"""

import math
from collections.abc import Iterable

import msgspec

from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective, objects, restarts

_Deadline = effective.ConfirmationDeadline


class RevertTimer:
    """The timer that reverts the newest unconfirmed revision if nobody confirms the revision in time."""

    def __init__(self, target: mirror.SignedTarget | None) -> None:
        """Create the auto-revert timer from the coordinator's signed `target`, as stored on this server. If the
        target has an unconfirmed revision, the timer counts as expired until `resume` supplies its start time.
        """
        self._version = names.NO_VERSION
        self._until: float | None = None
        self._current: _Deadline | None = None
        self._undone: list[_Deadline] = []
        """The deadlines of the unconfirmed revisions that the coordinator has undone, oldest first."""
        self._polled_at = -math.inf
        """The time up to which the deadlines in `_undone` count as passed."""
        self._is_same_boot = False
        self.expired = False
        self.restarted = False
        """Whether the timer counts as expired because the elapsed time is unknown. That happens after a reboot, and
        after a restart of a server agent that could not store the start time.
        """
        if target is not None and target.content.unconfirmed is not None:
            self._version, self.expired, self.restarted = target.content.version, True, True

    @property
    def deadline(self) -> float | None:
        """When the timer expires, or None if it is not running."""
        coming = [one.at for one in self._undone if one.at > self._polled_at]
        return min(coming if self._until is None else (*coming, self._until), default=None)

    def overdue_return(self, runs: names.Version) -> int:
        """If an unconfirmed revision was undone and has passed its deadline, return the revision before it,
        or else 0.
        """
        overdue = (one for one in self._undone if one.at <= self._polled_at)
        return next((one.previous.revision for one in overdue if one.previous < runs <= one.newest), 0)

    def resume(self, target: objects.Target | None, began: effective.ConfirmationStart, machine: str) -> None:
        """Resume the auto-revert timer after a restart of the server agent. `began` holds the timer's stored start
        time, and `machine` is the id of the current boot.

        If the machine has rebooted since the timer started, the elapsed time is unknown, so the timer counts as
        expired.
        """
        known = target is not None and target.unconfirmed is not None and began.version == target.version
        self._is_same_boot = began.machine == machine
        if known and self._is_same_boot:
            assert target is not None
            assert target.unconfirmed is not None
            self._until = began.at + target.unconfirmed.seconds
            self.expired = self.restarted = False

    def restore(self, undone: Iterable[_Deadline]) -> None:
        """Restore the result of `undone_deadlines`, after `resume`. If the machine has rebooted, they have
        all passed.
        """
        self._undone = [one if self._is_same_boot else msgspec.structs.replace(one, at=0.0) for one in undone]

    def undone_deadlines(self, target: objects.Target) -> tuple[_Deadline, ...]:
        """Return the deadlines of undone revisions that apply once the server has accepted `target`."""
        current = self._current
        is_undone = (
            current is not None
            and current.newest.generation == target.generation
            and (target.unconfirmed is None or _newest_unconfirmed(target) != current.newest)
            and restarts.has_undo(target, current.newest.revision)
        )
        return (*self._undone, current) if current and is_undone else tuple(self._undone)

    def forget_before(self, oldest: names.Version) -> None:
        """Forget the deadlines of the revisions before the oldest one that the server runs."""
        self._undone = [one for one in self._undone if oldest <= one.newest]

    def update(self, target: objects.Target, now: float) -> bool:
        """Start or cancel the auto-revert timer, depending on whether the newly accepted `target` has an
        unconfirmed revision. Return whether a timer has started, in which case the caller must store the start
        time.
        """
        unconfirmed = target.unconfirmed
        is_new = unconfirmed is None or target.version != self._version
        if is_new:
            self.expired = self.restarted = False
            self._version = names.NO_VERSION if unconfirmed is None else target.version
            self._until = None if unconfirmed is None else now + unconfirmed.seconds
        self._follow_deadline(target, now)
        return is_new and unconfirmed is not None

    def _follow_deadline(self, target: objects.Target, now: float) -> None:
        """Note the deadline of the target's unconfirmed revision, and keep that of a revision which the
        target undoes.
        """
        self._undone, self._current, self._polled_at = list(self.undone_deadlines(target)), None, now
        if target.unconfirmed is not None:
            self._current = _Deadline(
                effective.version(target, target.unconfirmed.previous),
                _newest_unconfirmed(target),
                now if self._until is None else self._until,
            )

    def poll_expired(self, now: float) -> bool:
        """Return whether a deadline has just passed. The method returns True only once for each deadline."""
        if any(self._polled_at < one.at <= now for one in self._undone):
            self._polled_at = now
            return True
        if self._until is None or now < self._until:
            return False
        self._until, self.expired = None, True
        return True


def _newest_unconfirmed(target: objects.Target) -> names.Version:
    """Return the unconfirmed revision of a target that has one. It is either staged or active."""
    assert target.unconfirmed is not None
    is_staged = target.unconfirmed.previous.revision == target.active.revision
    return effective.version(target, (is_staged and target.prepared) or target.active)
