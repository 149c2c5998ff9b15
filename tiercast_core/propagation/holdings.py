"""Defines the requests with which a recovered coordinator fetches from a site relay what its own store has lost.

A relay cannot forge any of these data. The coordinator verifies the signature of every object, and accepts an
artifact only if a signed document or its own catalogue names the artifact's digest.
"""

from typing import Annotated

import msgspec

from tiercast_core.artifacts import messages
from tiercast_core.propagation import mirror
from tiercast_core.trust import signing


class RelayInventory(msgspec.Struct, frozen=True):
    """What a site relay holds."""

    trust: bytes = b""
    admissions: tuple[bytes, ...] = ()
    """The signed membership records of the relay's site, of its connected servers and of all revoked servers."""
    artifacts: tuple[str, ...] = ()
    """The digests of the artifacts in the relay's cache."""
    retirements: bytes = b""
    """An earlier trust bundle that has retired keys which `trust` still lists."""

    def verified_objects(self, keyring: signing.Keyring) -> tuple[mirror.AnySigned, ...]:
        """Return the objects that have a valid signature. An outdated trust bundle is left out."""
        return tuple(mirror.valid_objects((self.trust, *self.admissions), keyring))


class ReadArtifact(msgspec.Struct, frozen=True):
    """Requests one chunk of a packed artifact."""

    digest: messages.Digest
    offset: messages.Size
    length: Annotated[int, msgspec.Meta(ge=1, le=messages.CHUNK_BYTES)]


class ArtifactChunk(msgspec.Struct, frozen=True):
    pack_id: messages.Base = ""
    """The id of the pack, or an empty string while the relay is still packing the artifact."""
    size: messages.Size = 0
    data: bytes = b""
