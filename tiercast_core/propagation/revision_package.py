"""Defines the package in which a new server receives the revision that its site still runs. The module does no I/O.

A package comes from another server of the site or from the coordinator. It holds the signed objects that worker
processes need, so it is as trustworthy as any other revision. It never changes the target that a server has accepted.
"""

from compression import zstd

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core.propagation import mirror, site_reader
from tiercast_core.propagation.protocol import effective, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

PACKAGE_BYTES = 2 * limits.DOCUMENT_BYTES
PIECE_BYTES = 64 * 1024  # of a response from the coordinator; 2 s at 256 kbit/s
REQUEST = "revision"
"""The name in the signed request (`secret_transfer.SecretQuery`) with which a server asks the coordinator for a
package.
"""


class Package(msgspec.Struct, frozen=True, array_like=True):
    """One revision with its document."""

    signed: tuple[bytes, ...]
    """The signed revision record and target."""
    runs: objects.RevisionPointer | None
    """The revision, if it is not the active one of that target."""
    body: bytes
    """The document, compressed with zstd."""


class PackageResponse(msgspec.Struct, frozen=True):
    """The coordinator's response to a request for a package."""

    revision: int = 0
    """The revision that the server last ran, or 0 if the server owes no waiting change."""
    size_bytes: int = 0
    data: bytes = b""
    is_pending: bool = False
    """Whether the server is about to receive a target that makes it a canary, and must ask again."""
    is_unknown: bool = False
    """Whether the server may have run a revision that the coordinator cannot name or supply, as after a restore."""


class VerifiedPackage(msgspec.Struct, frozen=True):
    """A verified package."""

    content: mirror.Content
    body: bytes


def pack(content: mirror.Content, body: bytes) -> bytes:
    """Return the package of the revision that `content` runs."""
    assert content.record is not None
    assert content.target is not None
    return msgspec.msgpack.encode(Package((content.record.raw, content.target.raw), content.runs, zstd.compress(body)))


def unpack(data: bytes, accepted: mirror.Content, keyring: signing.Keyring) -> VerifiedPackage | None:
    """Verify a package, and combine it with the trusted keys and the membership records in `accepted`. Return None if
    the package is invalid, or if this version cannot read its document.
    """
    try:
        package = msgspec.msgpack.decode(data, type=Package)
        record, target = (mirror.verify(raw, keyring) for raw in package.signed)
        body = zstd.ZstdDecompressor().decompress(package.body, max_length=limits.DOCUMENT_BYTES)
    except ValueError, msgspec.DecodeError, zstd.ZstdError, errors.SignatureError:
        return None
    if not (isinstance(record, mirror.SignedRecord) and isinstance(target, mirror.SignedTarget)):
        return None
    content = accepted.with_objects((record, target)).with_running(package.runs)
    is_signed = record.content.describes_active_revision(target.content) and package.runs in {
        None,
        *effective.other_revisions(target.content),
    }
    is_valid = is_signed and encoding.digest_of(body) == content.digest and site_reader.check_readable(body) is None
    return VerifiedPackage(content, body) if is_valid else None
