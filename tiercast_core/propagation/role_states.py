"""Derives the state of a role from its acknowledgement.

`status`, `roles`, `describe` and `rollout` all use this module, on the server and in the coordinator, so that they
cannot disagree about a role.
"""

import enum

from tiercast.common import limits
from tiercast_core import names, role
from tiercast_core.document import long_stops
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import conditions

POSTPONED, REJECTED = "postponed", "rejected"
"""The values of `old_settings` in a report and in an ack."""


class State(enum.StrEnum):
    """The state of a role, which shows whether the role runs correctly with its configured parameters."""

    HEALTHY = "healthy"
    PROGRESSING = "progressing"
    DEGRADED = "degraded"
    FAILED = "failed"
    REFUSED = "refused"
    """The server has rejected the parameters."""

    @property
    def is_problem(self) -> bool:
        """Return whether this state is a problem. A role in such a state is listed by name in its server's ack, and
        affects rollouts.
        """
        return self not in {State.HEALTHY, State.PROGRESSING}

    @property
    def health(self) -> role.Health:
        """Return the value of the API field `health` for this state. A role whose parameters were rejected is
        reported as failed.
        """
        return role.Health.FAILED if self is State.REFUSED else role.Health(self.value)


def from_ack(ack: messages.RoleAck) -> State:
    """Return the state of a role. A role that is not ready within its start timeout has failed."""
    if ack.outcome is messages.Outcome.REFUSED:
        return State.REFUSED
    if ack.health == role.Health.DEGRADED:
        return State.DEGRADED
    if ack.outcome is not messages.Outcome.OK:
        return State.FAILED
    return State.HEALTHY if ack.level is messages.Level.READY else State.PROGRESSING


def health(ack: messages.RoleAck) -> str:
    """Return a role's health (see `conditions`). A role is degraded while it starts, and after it has fallen back to
    earlier parameters.
    """
    state = from_ack(ack)
    if state in {State.FAILED, State.REFUSED}:
        return conditions.DEGRADED if ack.serves else conditions.FAILED
    return conditions.HEALTHY if state is State.HEALTHY or ack.serves else conditions.DEGRADED


def runs_earlier_params(ack: messages.RoleAck) -> bool:
    """Return whether a role may still run with the parameters of an earlier revision than its ack names."""
    return ack.serves or ack.code == long_stops.DRAINING


def has_finished_starting(ack: messages.RoleAck) -> bool:
    """Return whether a role runs with its configured parameters and has finished starting, successfully or not."""
    return bool(ack.health) and from_ack(ack) is not State.PROGRESSING


def is_draining(ack: messages.AckState | None) -> bool:
    """Return whether a program of a server or worker process is in a planned long stop. That wait has its own limit."""
    return ack is not None and any(listed.code == long_stops.DRAINING for listed in ack.roles)


def lists_all_problems(ack: messages.AckState) -> bool:
    """Return whether a server's ack lists every role that is not ready, so that all unlisted roles are ready."""
    return 0 < len(ack.roles) < limits.ACK_ROLES


def server_health(ack: messages.AckState) -> str:
    """Return a server's health, which is the worst health among its roles. A server that cannot take a revision
    is degraded, because it keeps running the previous one.
    """
    healths = set(map(health, ack.roles))
    if conditions.FAILED in healths or (ack.outcome is messages.Outcome.FAILED and not ack.roles):
        return conditions.DEGRADED if ack.code == messages.UPGRADE_FAILED and not healths else conditions.FAILED
    is_serving = ack.level >= messages.Level.READY or lists_all_problems(ack)
    is_well = is_serving and ack.outcome is messages.Outcome.OK and conditions.DEGRADED not in healths
    return conditions.HEALTHY if is_well else conditions.DEGRADED


def unready_roles(ack: messages.AckState, *, is_untouched: bool = False) -> frozenset[names.RoleName] | None:
    """Return the roles that a server's ack reports as not ready. Return None if none of the server's roles can be
    assumed to be ready.

    A role that has fallen back to earlier parameters serves its clients, so it counts as ready while its server has
    not started the next change (`is_untouched`). After that start, a fallback shows that the change has failed.
    """
    ready = (messages.Level.READY, messages.Outcome.OK)
    if not 0 < len(ack.roles) < limits.ACK_ROLES:
        return frozenset() if (ack.level, ack.outcome) == ready else None
    is_untouched = is_untouched or ack.code in messages.DEFERRING
    return frozenset(
        listed.role
        for listed in ack.roles
        if (listed.level, listed.outcome) != ready and not (is_untouched and listed.serves)
    )
