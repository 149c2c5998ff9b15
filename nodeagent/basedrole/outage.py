"""Classifies the time in which a role should serve and does not. The module is pure.

An outage is planned if it begins with a start, a restart or a reload that the role host has ordered, or with a change
of settings. Any other outage is unplanned, and so is one in which the role fails. An outage ends only when the role
serves again.
"""

from nodeagent.basedrole import role_state
from tiercast.common import backoff
from tiercast_core import role
from tiercast_core.propagation.protocol import messages

NOTICE_S = 5.0  # most starts are faster, and reporting each of them would enlarge every ack


class OutageTracker:
    """The outages of one role, for as long as its worker process runs."""

    def __init__(self) -> None:
        self.kind = ""
        """The value of `RoleAck.outage`. It is empty while the ack reports a failure."""
        self.deadline: float | None = None
        """When `kind` changes next, unless the role serves by then."""
        self._since: float | None = None
        self._is_planned = True
        self._was_serving = False
        self._longest_start_s: float | None = None

    def observe(self, phase: role_state.Phase, ack: messages.RoleAck, now: float) -> None:
        """Update `kind` and `deadline` from the role's current state."""
        is_serving = ack.level is messages.Level.READY or ack.serves or ack.health == role.Health.HEALTHY
        has_failed = ack.outcome is not messages.Outcome.OK
        if is_serving:
            if self._since is not None and self._is_planned:
                self._longest_start_s = max(self._longest_start_s or 0.0, now - self._since)
            self._since, self._is_planned = None, True
        elif phase in {role_state.Phase.UP, role_state.Phase.STARTING, role_state.Phase.DOWN}:
            self._since = now if self._since is None else self._since
            is_sudden = self._was_serving and ack.code != role.TRYING_SETTINGS
            self._is_planned = self._is_planned and not (is_sudden or has_failed)
        self._was_serving = is_serving
        self.kind, self.deadline = ("", None) if has_failed else self._classify(now)

    def _classify(self, now: float) -> tuple[str, float | None]:
        if self._since is None:
            return "", None
        if now < self._since + NOTICE_S:
            return "", self._since + NOTICE_S
        if not self._is_planned:
            return messages.UNPLANNED, None
        if self._longest_start_s is None:
            return messages.NORMAL_START, None
        slow_at = self._since + backoff.slow_start_s(self._longest_start_s)
        return (messages.NORMAL_START, slow_at) if now < slow_at else (messages.SLOW_START, None)
