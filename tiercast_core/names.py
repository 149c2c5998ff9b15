"""Defines the types of ids, and the numbers that order configurations, acks and signed objects.

Configurations are ordered by `Version` (generation, revision), a server's acks by `Epoch` (boot, seq), and signed
objects of one kind by `Serial` (generation, seq). Nothing is ever ordered by a clock.
"""

from typing import NewType

import msgspec

from tiercast.common.names import ClusterId as ClusterId  # noqa: PLC0414 the form in which type checkers export a name
from tiercast.common.names import Version as Version  # noqa: PLC0414 as above

# The contract of role types has these two under this module's name, also in signatures and generated documentation.
ClusterId.__module__ = Version.__module__ = __name__

ServerId = NewType("ServerId", str)
"""The random id in a server's certificate. The server's name comes from its signed membership record."""
SiteName = NewType("SiteName", str)
ServerName = NewType("ServerName", str)
RoleName = NewType("RoleName", str)
NodeName = NewType("NodeName", str)
RoleTypeName = NewType("RoleTypeName", str)
Digest = NewType("Digest", str)
"""The SHA-256 digest of a document's canonical bytes, as 64 lower-case hexadecimal digits."""
KeyId = NewType("KeyId", str)
"""The id of a signing key: the first 16 hexadecimal digits of the SHA-256 digest of the raw Ed25519 public key."""
RolloutId = NewType("RolloutId", str)
DraftId = NewType("DraftId", str)
LinkId = NewType("LinkId", int)
"""Identifies a connection within one process. A process never reuses an id."""


class Serial(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """The sequence number that determines which of two signed objects of the same kind is newer."""

    generation: int
    seq: int


class Epoch(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """The sequence number that orders a server's acknowledgements. `boot` is a persistent counter of the server
    agent's starts and is compared first. `seq` increases with every change of the server's state.
    """

    boot: int
    seq: int


NO_VERSION = Version(0, 0)
NO_SERIAL = Serial(0, 0)
