"""Keeps a caller and its callee on one address and port, if they run on this server and belong to different applications.
The module is pure.

The coordinator gives both the same window, but one of them can still switch first, for example to follow a shared secret or
because its stage has begun. The other application then no longer waits for its window. The rule depends only on the
documents, so it also holds while the site is offline and after a restart of the agent.
"""

from collections.abc import Iterator, Mapping

import msgspec

from coordinator import names
from coordinator.config import expansion, references


class Position(msgspec.Struct, frozen=True):
    """The documents between which one application stands."""

    roles: tuple[expansion.PlacedRole, ...]
    """The roles that the application runs on this server."""
    current: expansion.Expanded
    desired: expansion.Expanded


def following_applications(positions: Mapping[str, Position]) -> set[str]:
    """Return the applications whose next revision has the value to which the other side of a call has already switched. An
    application does not follow to a value that the other side is about to leave.
    """
    result = set()
    for caller, reference, sides in _calls(positions):
        for follower, leader in (sides, sides[::-1]):
            behind, ahead = positions[follower], positions[leader]
            old, *new = (
                _value(document, caller, reference)
                for document in (behind.current, behind.desired, ahead.current, ahead.desired)
            )
            if None not in {old, *new} and old not in new and len(set(new)) == 1:
                result.add(follower)
    return result


def _calls(positions: Mapping[str, Position]) -> Iterator[tuple[names.RoleName, str, tuple[str, str]]]:
    """Yield each caller with its reference, and the applications of the caller and the callee."""
    owners = {role.name: name for name, one in positions.items() for role in one.roles}
    for name, one in positions.items():
        for role in one.roles:
            for reference in role.references:
                if (other := owners.get(references.role_of(reference), name)) != name:
                    yield role.name, reference, (name, other)


def _value(document: expansion.Expanded, caller: names.RoleName, reference: str) -> str | None:
    placed = document.roles.get(caller)
    return None if placed is None else placed.references.get(reference)
