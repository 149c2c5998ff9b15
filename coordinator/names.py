"""Defines the types of ids, and the numbers that order configurations, acks and signed objects.

Configurations are ordered by `Version` (generation, revision), a server's acks by `Epoch` (boot, seq), and signed
objects of one kind by `Serial` (generation, seq). Nothing is ever ordered by a clock.
"""

from typing import NewType

import msgspec

ClusterId = NewType("ClusterId", str)
"""The random id of one system, created by `server init`."""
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


class Version(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """The version of a configuration. Versions are compared first by generation and then by revision number."""

    generation: int
    revision: int

    def __str__(self) -> str:
        return f"r{self.revision}" if self.generation == 1 else f"g{self.generation}.r{self.revision}"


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
