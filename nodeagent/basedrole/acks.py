"""Combines the acknowledgements (status reports) of a worker process's roles into a single acknowledgement for the
server agent.

The combined level of progress is the lowest level of any role, and the combined outcome is the worst outcome of any
role.
"""

from collections.abc import Iterable

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import messages

OUTCOMES = (messages.Outcome.OK, messages.Outcome.REFUSED, messages.Outcome.FAILED)
"""The outcomes, ordered from best to worst."""


class NodeAck(msgspec.Struct, frozen=True):
    """A worker process's acknowledgement: a complete report of its state for one configuration version. Each
    acknowledgement replaces all earlier ones.
    """

    version: names.Version
    digest: names.Digest
    level: messages.Level
    outcome: messages.Outcome = messages.Outcome.OK
    code: str = ""
    detail: str = ""
    roles: tuple[messages.RoleAck, ...] = ()
    """All roles, sorted by name."""


def roll_up(version: names.Version, digest: names.Digest, roles: Iterable[messages.RoleAck]) -> NodeAck:
    """Combine the acknowledgements of the roles. A worker process without roles is ready."""
    ordered = tuple(sorted(roles, key=lambda ack: ack.role))
    level = min((ack.level for ack in ordered), default=messages.Level.READY)
    worst = max(ordered, key=lambda ack: OUTCOMES.index(ack.outcome), default=None)
    if worst is None or worst.outcome is messages.Outcome.OK:
        return NodeAck(version, digest, level, roles=ordered)
    detail = f"{worst.role}: {worst.detail}"[: limits.DETAIL_CHARACTERS]
    return NodeAck(version, digest, level, worst.outcome, worst.code, detail, ordered)
