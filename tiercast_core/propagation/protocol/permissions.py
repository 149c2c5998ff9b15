"""Defines which objects a child may read and which frames it may send. Anything that is not listed is denied.

Every child may send a hello, heartbeats, requests and the `Newest` frame. Each kind of parent has its own table of
the operations that a request may invoke.
"""

import enum


class Scope(enum.StrEnum):
    """The objects that a child may read."""

    EVERYTHING = "everything"
    SERVER = "server"
    """The child may read the target, the revision record, the trust bundle and its server's own membership
    record.
    """
    PARKED = "parked"
    """The child may read only the trust bundle and its server's own membership record."""
    NODE = "node"
    """The child may read the target, the revision record and the trust bundle."""
    NOTHING = "nothing"
    """The child may read no objects, and may only send requests."""


PULLS = frozenset({Scope.EVERYTHING, Scope.SERVER, Scope.NODE})
"""The permission scopes whose children may download documents."""
ACKS = frozenset({Scope.SERVER, Scope.PARKED, Scope.NODE})
"""The permission scopes whose children may send acks."""
OFFERS = frozenset({Scope.EVERYTHING, Scope.SERVER, Scope.PARKED})
"""The permission scopes whose children may offer newer signed objects to their parent. An unassigned server may
still have such objects from an earlier assignment.
"""
ROLLS_UP = frozenset({Scope.EVERYTHING})
"""The permission scopes whose children may report the state of other servers. The parent decides which of those
reports it accepts.
"""
