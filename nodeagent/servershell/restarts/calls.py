"""Keeps a caller and its callee on one address and port, if they run on this server and belong to different applications.
The module is pure.

The coordinator gives both the same window, but one of them can still switch first, for example to follow a shared secret or
because its stage has begun. The other application then no longer waits for its window. The rule depends only on the
documents, so it also holds while the site is offline and after a restart of the agent.
"""

from collections.abc import Iterator, Mapping

import msgspec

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


def _calls(positions: Mapping[str, Position]) -> Iterator[tuple[expansion.PlacedRole, str, tuple[str, str]]]:
    """Yield each caller with its reference, and the applications of the caller and the callee."""
    owners = {role.name: name for name, one in positions.items() for role in one.roles}
    for name, one in positions.items():
        for role in one.roles:
            for reference in role.references:
                if (other := owners.get(references.role_of(reference), name)) != name:
                    yield role, reference, (name, other)


def _value(document: expansion.Expanded, caller: expansion.PlacedRole, reference: str) -> str | None:
    """Return the value of a reference, or None if the caller does not run on this server in the document. Otherwise, a team
    could start another team's waiting change by enabling or moving a caller.
    """
    placed = document.roles.get(caller.name)
    if placed is None or not placed.running or placed.server != caller.server:
        return None
    return placed.references.get(reference)
