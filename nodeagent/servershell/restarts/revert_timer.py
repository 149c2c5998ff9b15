"""The timer that reverts an unconfirmed revision on this server. The module is pure.

The timer starts when the server accepts the revision. It uses the monotonic clock, so changes of the wall clock
have no effect. The start time is stored on disk (`effective.ConfirmationStart`), so the timer survives a restart of the server
agent. After a reboot, the timer counts as expired, because the elapsed time is unknown.

An unconfirmed revision runs for at most `Unconfirmed.seconds` on a server, and does not run again until the
coordinator reports that it has been confirmed. If the coordinator undoes the revision instead, the deadline stays in
force for a server that still waits for its turn to leave the revision.
"""

import msgspec

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.protocol import effective, objects, restarts


class _Deadline(msgspec.Struct, frozen=True):
    """The time by which a server must leave the revisions after `previous`, up to `newest`."""

    previous: names.Version
    newest: names.Version
    at: float


class RevertTimer:
    """The timer that reverts the newest unconfirmed revision if nobody confirms the revision in time."""

    def __init__(self, target: mirror.SignedTarget | None) -> None:
        """Create the auto-revert timer from the coordinator's signed `target`, as stored on this server. If the
        target has an unconfirmed revision, the timer counts as expired until `resume` supplies its start time.
        """
        self._version = names.NO_VERSION
        self._until: float | None = None
        self._current: _Deadline | None = None
        self._undone: _Deadline | None = None
        """The deadline of the last unconfirmed revision that the coordinator has undone."""
        self._is_undo_overdue = False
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
        undo_at = None if self._undone is None or self._is_undo_overdue else self._undone.at
        return min((at for at in (self._until, undo_at) if at is not None), default=None)

    def overdue_return(self, runs: names.Version) -> int:
        """If an unconfirmed revision was undone and has passed its deadline, return the revision before it, or else 0."""
        undone = self._undone if self._is_undo_overdue else None
        return undone.previous.revision if undone and undone.previous < runs <= undone.newest else 0

    def resume(self, target: objects.Target | None, began: effective.ConfirmationStart, machine: str) -> None:
        """Resume the auto-revert timer after a restart of the server agent. `began` holds the timer's stored start
        time, and `machine` is the id of the current boot.

        If the machine has rebooted since the timer started, the elapsed time is unknown, so the timer counts as
        expired.
        """
        known = target is not None and target.unconfirmed is not None and began.version == target.version
        if known and began.machine == machine:
            assert target is not None
            assert target.unconfirmed is not None
            self._until = began.at + target.unconfirmed.seconds
            self.expired = self.restarted = False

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
        """Note the deadline of the target's unconfirmed revision, and keep that of a revision which the target undoes."""
        before, self._current = self._current, None
        if target.unconfirmed is not None:
            previous = target.unconfirmed.previous
            is_staged = previous.revision == target.active.revision
            self._current = _Deadline(
                effective.version(target, previous),
                effective.version(target, (is_staged and target.prepared) or target.active),
                now if self._until is None else self._until,
            )
        if before is None or (self._current is not None and self._current.newest == before.newest):
            return
        if before.newest.generation == target.generation and restarts.has_undo(
            target, before.newest.revision
        ):
            self._undone, self._is_undo_overdue = before, before.at <= now

    def poll_expired(self, now: float) -> bool:
        """Return whether a deadline has just passed. The method returns True only once for each deadline."""
        if self._undone is not None and not self._is_undo_overdue and now >= self._undone.at:
            self._is_undo_overdue = True
            return True
        if self._until is None or now < self._until:
            return False
        self._until, self.expired = None, True
        return True
