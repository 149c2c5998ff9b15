"""Writes and reads a backup archive as a stream, so that memory use does not depend on the archive's size.

An archive is a sequence of parts that `archive_cipher` encrypts: the manifest, a snapshot of the store, and one pack
for each artifact in the manifest. A part is a sequence of length-prefixed pieces that ends with an empty piece. The
part of an artifact is empty if the coordinator had no intact copy of the artifact.

In format 1, every pack is complete. In format 2, the packs are the `increments` of one series.
"""

import hashlib
import itertools
import os
from collections.abc import Iterable, Iterator
from typing import BinaryIO

import msgspec

from tiercast import errors
from tiercast_core import names
from tiercast_core.artifacts import pack, sources
from tiercast_core.trust import archive_cipher

_LENGTH_BYTES = 4
_END = bytes(_LENGTH_BYTES)


class Artifact(msgspec.Struct, frozen=True):
    """The content of one artifact. If several names have the same content, `name` is the first of them."""

    name: str
    digest: str
    size_bytes: int


class Manifest(msgspec.Struct, frozen=True):
    """The first part of an archive, which describes the backup and contains the private keys."""

    cluster: names.ClusterId
    server: str
    """The name of the coordinator's server, whose identity the archive contains."""
    version: names.Version
    created: float
    """When the coordinator took the snapshot, as Unix time."""
    identity: dict[str, bytes]
    """The content of each file in the server's `identity` directory, by its path in the data directory."""
    snapshot_bytes: int
    artifacts: tuple[Artifact, ...]
    has_increments: bool = False

    def __repr__(self) -> str:
        return f"Manifest(cluster={self.cluster!r}, version={self.version})"


def write(output: BinaryIO, passphrase: str, manifest: Manifest, parts: Iterable[Iterable[bytes]]) -> None:
    """Write an archive. `parts` yields the pieces of the snapshot, and then those of each artifact's pack."""

    def framed() -> Iterator[bytes]:
        for part in itertools.chain([[msgspec.msgpack.encode(manifest)]], parts):
            for piece in filter(None, part):
                yield len(piece).to_bytes(_LENGTH_BYTES, "big") + piece
            yield _END

    output.writelines(archive_cipher.encrypt(framed(), passphrase, 2 if manifest.has_increments else 1))


class Reader:
    """Reads the parts of an archive in order. Every method raises the errors of `archive_cipher.decrypt`."""

    def __init__(self, file: BinaryIO, passphrase: str, progress: sources.Progress = sources.no_progress) -> None:
        self._file, self._progress = file, progress
        self._size_bytes = os.fstat(file.fileno()).st_size
        self._chunks = archive_cipher.decrypt(file.read, passphrase)
        self._pending = bytearray()
        try:
            self.manifest = msgspec.msgpack.decode(b"".join(self.part()), type=Manifest)
        except msgspec.DecodeError as error:
            raise errors.DamagedError("the archive is damaged: its manifest cannot be read") from error

    def part(self) -> Iterator[bytes]:
        """Yield the pieces of the next part."""
        while length := int.from_bytes(self._take(_LENGTH_BYTES), "big"):
            yield self._take(length)

    def check_artifacts(self) -> tuple[Artifact, ...]:
        """Read the rest of the archive, which follows the snapshot, and verify the checksum of every pack. Return
        the artifacts whose content the archive lacks.
        """
        missing = []
        for artifact in self.manifest.artifacts:
            digest, tail = hashlib.sha256(), b""
            for piece in self.part():
                data = tail + piece
                digest.update(data[: -pack.ID_BYTES])
                tail = data[-pack.ID_BYTES :]
            if not tail:
                missing.append(artifact)
            elif tail != digest.digest():
                raise errors.DamagedError(
                    f"the archive is damaged: the artifact {artifact.name} does not match its checksum"
                )
        if self._pending or any(self._chunks):
            raise errors.DamagedError("the archive is damaged: it has more parts than its manifest lists")
        return tuple(missing)

    def _take(self, length: int) -> bytes:
        while len(self._pending) < length:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise errors.DamagedError("the archive is damaged: it has fewer parts than its manifest lists")
            self._pending += chunk
            if self._size_bytes:  # a pipe has no size
                self._progress(self._file.tell(), self._size_bytes)
        data = bytes(self._pending[:length])
        del self._pending[:length]
        return data
