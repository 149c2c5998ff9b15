"""Defines a bundle, which is a file that carries to a site what the coordinator would otherwise send over the
network. This module does no I/O.

The module `object_verifier` verifies the objects in a bundle exactly as it verifies the objects from a parent. A bundle
can therefore do nothing that a parent could not do.
"""

import msgspec

from tiercast import errors
from tiercast.api import job_messages
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.trust import signing

KIND = "bundle"
_NO_LINK = names.LinkId(0)


class Bundle(msgspec.Struct, frozen=True):
    """The signed content of a bundle."""

    site: names.SiteName
    version: names.Version
    serial: names.Serial
    """The serial number of the signed target in the bundle."""
    objects: tuple[bytes, ...]
    """The signed trust bundle, membership records, revision record and target."""
    bodies: tuple[messages.Chunk, ...]
    """The documents of the revisions that the site may have to run, each as a single chunk."""
    servers: dict[names.ServerId, names.ServerName]
    """The servers of the site."""
    relays: dict[names.RoleName, names.ServerName] = {}
    """The site's relays, each with the server that it runs on."""
    artifacts: dict[str, str] = {}
    """The name of each artifact that the site's roles use, keyed by digest. The artifacts themselves are stored
    later in the bundle file.
    """
    secrets: dict[str, bytes] = {}
    """The coordinator's responses to the servers' requests for secrets. Each response can be decrypted only by the
    server that it is for.
    """
    keys: bytes = b""
    """The keys that are published to the site, encoded as a single update that contains all of them."""
    created: float = 0.0
    """When the bundle was created, as a Unix time. It is used to compute the age of the published keys, and never
    to decide which bundle is newer.
    """


class Signed(msgspec.Struct, frozen=True, array_like=True):
    """A signed bundle in its stored form. `trust` is the signed list of signing keys, in which each key is endorsed
    by its predecessor. With that list, a server can verify `bundle` even if the signing key has been rotated since
    the server's last update.
    """

    trust: bytes
    bundle: bytes


class Receipt(msgspec.Struct, frozen=True):
    """The content of the receipt that a site returns after importing a bundle: the acks of the site's servers, and the
    results of their jobs.
    """

    rows: tuple[messages.Row, ...]
    jobs: dict[names.ServerId, job_messages.Report] = {}


def sign(signer: signing.Signer, trust: bytes, bundle: Bundle) -> bytes:
    return msgspec.msgpack.encode(Signed(trust, signer.sign(KIND, msgspec.msgpack.encode(bundle))))


def verify(data: bytes, keyring: signing.Keyring) -> Bundle:
    """Decode a bundle and verify that this cluster's coordinator signed it. Raises `SignatureError` if the
    verification fails.
    """
    try:
        signed = msgspec.msgpack.decode(data, type=Signed)
        if signing.decode_envelope(signed.bundle).cluster != keyring.cluster:
            raise errors.SignatureError("the bundle was created by another Tiercast system")
        return msgspec.msgpack.decode(keyring.verify_update(signed.trust).verify(signed.bundle, KIND), type=Bundle)
    except msgspec.DecodeError as error:
        raise errors.SignatureError("the content of the bundle cannot be read") from error


def check_applicable(bundle: Bundle, receiver: object_verifier.Verifier, server_id: names.ServerId) -> None:
    """Raise `RefusedError` if a bundle is for another site, or is older than the configuration that this server has
    accepted.
    """
    if server_id not in bundle.servers:
        raise errors.RefusedError(f"the bundle is for site {bundle.site}, but this server does not belong to that site")
    if bundle.serial < receiver.content.numbers.target:
        raise errors.RefusedError(
            f"the bundle is older than this server's configuration: {_explain_why_older(bundle, receiver.content)}"
        )


def _explain_why_older(bundle: Bundle, content: mirror.Content) -> str:
    """Explain, for an error message, how a bundle is older than the signed objects that a server has.

    The revision numbers alone are not enough, because the coordinator can sign several targets for one revision.
    """
    offered, current = bundle.version, content.version
    if offered.generation != current.generation:
        return f"the bundle has generation {offered.generation}, and the server has generation {current.generation}"
    if offered.revision != current.revision:
        return f"the bundle has revision {offered.revision}, and the server has revision {current.revision}"
    return (
        f"both have revision {current.revision}, but the coordinator signed the server's configuration later "
        f"(the bundle has serial number {bundle.serial.seq}, and the server has {content.numbers.target.seq})"
    )


def feed_to_verifier(bundle: Bundle, receiver: object_verifier.Verifier) -> list[object_verifier.Output]:
    """Pass the content of a bundle to a server's `Verifier`, as if a parent had sent it. The verifier stores one batch
    at a time, so the caller must repeat the call until `is_processed` returns True.
    """
    outputs = list(receiver.on_offer(_NO_LINK, messages.Offer(bundle.objects, None)))
    for body in bundle.bodies:
        outputs += receiver.on_chunk(_NO_LINK, body)
    return [output for output in outputs if not (isinstance(output, events.Send) and _NO_LINK in output.links)]


def is_processed(bundle: Bundle, receiver: object_verifier.Verifier) -> bool:
    """Return whether a server has finished processing a bundle. That is the case if the server has stored the whole
    bundle, already has a newer configuration, or has rejected the bundle's configuration.
    """
    serial = receiver.content.numbers.target
    is_complete = serial == bundle.serial and all(body.digest in receiver.bodies for body in bundle.bodies)
    return is_complete or serial > bundle.serial or receiver.has_rejected(bundle.serial)
