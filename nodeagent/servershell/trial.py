"""The timer of an unconfirmed revision on this server. The module is pure.

The timer starts when the server accepts the revision. The timer uses the monotonic clock, so changes of the wall clock
have no effect, and it survives restarts of the agent, because `effective.Began` is durable. After a reboot, the timer
counts as expired, because the elapsed time is unknown.

An unconfirmed revision runs for at most `Unconfirmed.seconds` on a server, and does not run again until a target
confirms it.
"""

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.protocol import effective, objects


class Trial:
    """The timer of the newest unconfirmed revision."""

    def __init__(self, target: mirror.SignedTarget | None) -> None:
        """Create the timer for the stored `target`. The timer counts as expired unless `resume` shows when it
        started.
        """
        self._version = names.NO_VERSION
        self._until: float | None = None
        self.expired = False
        self.restarted = False
        """Whether the timer has expired because the machine rebooted, or because an agent that could not store
        the start time restarted.
        """
        if target is not None and target.content.unconfirmed is not None:
            self._version, self.expired, self.restarted = target.content.version, True, True

    @property
    def deadline(self) -> float | None:
        """When the timer expires, or None if it is not running."""
        return self._until

    def resume(self, target: objects.Target | None, began: effective.Began, machine: str) -> None:
        """Resume the timer that an earlier agent started since the last boot."""
        known = target is not None and target.unconfirmed is not None and began.version == target.version
        if known and began.machine == machine:
            assert target is not None
            assert target.unconfirmed is not None
            self._until = began.at + target.unconfirmed.seconds
            self.expired = self.restarted = False

    def follow(self, target: objects.Target, now: float) -> bool:
        """Update the timer for a newly accepted target. Return whether a timer has started, in which case the
        caller must store the start time.
        """
        unconfirmed = target.unconfirmed
        if unconfirmed is not None and target.version == self._version:
            return False
        self.expired = self.restarted = False
        self._version = names.NO_VERSION if unconfirmed is None else target.version
        self._until = None if unconfirmed is None else now + unconfirmed.seconds
        return unconfirmed is not None

    def expires(self, now: float) -> bool:
        """Return True once, at the moment when the timer expires."""
        if self._until is None or now < self._until:
            return False
        self._until, self.expired = None, True
        return True
