"""Derives the state of a role from its acknowledgement.

`status`, `roles`, `describe` and `rollout` all use this module, on the server and in the coordinator, so that they
cannot disagree about a role.
"""

import enum

from coordinator import limits, names, role
from coordinator.propagation.protocol import messages


class State(enum.StrEnum):
    """The state of a role with respect to its wanted parameters."""

    HEALTHY = "healthy"
    PROGRESSING = "progressing"
    DEGRADED = "degraded"
    FAILED = "failed"
    REFUSED = "refused"
    """The server has rejected the parameters."""

    @property
    def is_problem(self) -> bool:
        """Whether this state is a problem. The server lists such a role by name in its ack, and the role affects
        rollouts.
        """
        return self not in {State.HEALTHY, State.PROGRESSING}

    @property
    def health(self) -> role.Health:
        """The value of the API field `health`, which counts a rejected role as failed."""
        return role.Health.FAILED if self is State.REFUSED else role.Health(self.value)


def of(ack: messages.RoleAck) -> State:
    """Return the state of a role. A role that is not ready within its start timeout has failed."""
    if ack.outcome is messages.Outcome.REFUSED:
        return State.REFUSED
    if ack.health == role.Health.DEGRADED:
        return State.DEGRADED
    if ack.outcome is not messages.Outcome.OK:
        return State.FAILED
    return State.HEALTHY if ack.level is messages.Level.READY else State.PROGRESSING


def not_ready(ack: messages.AckState) -> frozenset[names.RoleName] | None:
    """Return the roles that a server's ack reports as not ready, or None if no role is known to be ready."""
    ready = (messages.Level.READY, messages.Outcome.OK)
    if not 0 < len(ack.roles) < limits.ACK_ROLES:
        return frozenset() if (ack.level, ack.outcome) == ready else None
    return frozenset(listed.role for listed in ack.roles if (listed.level, listed.outcome) != ready)
