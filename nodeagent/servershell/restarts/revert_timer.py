"""The timer that reverts an unconfirmed revision on this server. The module is pure.

The timer starts when the server accepts the revision. It uses the monotonic clock, so changes of the wall clock
have no effect. The start time is stored on disk (`effective.ConfirmationStart`), so the timer survives a restart of the server
agent. After a reboot, the timer counts as expired, because the elapsed time is unknown.

An unconfirmed revision runs for at most `Unconfirmed.seconds` on a server, and does not run again until the
coordinator reports that it has been confirmed.
"""

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.protocol import effective, objects


class RevertTimer:
    """The timer that reverts the newest unconfirmed revision if nobody confirms the revision in time."""

    def __init__(self, target: mirror.SignedTarget | None) -> None:
        """Create the auto-revert timer from the coordinator's signed `target`, as stored on this server. If the
        target has an unconfirmed revision, the timer counts as expired until `resume` supplies its start time.
        """
        self._version = names.NO_VERSION
        self._until: float | None = None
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
        return self._until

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
        if unconfirmed is not None and target.version == self._version:
            return False
        self.expired = self.restarted = False
        self._version = names.NO_VERSION if unconfirmed is None else target.version
        self._until = None if unconfirmed is None else now + unconfirmed.seconds
        return unconfirmed is not None

    def poll_expired(self, now: float) -> bool:
        """Return whether the auto-revert timer has just expired. The method returns True only once for each timer."""
        if self._until is None or now < self._until:
            return False
        self._until, self.expired = None, True
        return True
