"""Defines a bundle: a file that carries to a site what the coordinator would otherwise send over the network.
This module does no I/O.

The objects in a bundle go through `intake` like those from a parent, so a bundle can do nothing that a parent
could not.
"""

import msgspec

from coordinator import errors, names
from coordinator.propagation.child import intake
from coordinator.propagation.protocol import events, messages
from coordinator.trust import signing

KIND = "bundle"
IMPORT = "import"
"""Asks the local server agent to verify and adopt the bundle that a command has put into its directory."""
_NO_LINK = names.LinkId(0)


class Bundle(msgspec.Struct, frozen=True):
    """The signed content of a bundle."""

    site: names.SiteName
    version: names.Version
    serial: names.Serial
    """The serial number of the target."""
    objects: tuple[bytes, ...]
    """The signed trust bundle, membership records, revision record and target."""
    bodies: tuple[messages.Chunk, ...]
    """The active document and a prepared one, each as a single chunk."""
    servers: dict[names.ServerId, names.ServerName]
    """The servers of the site."""
    relays: dict[names.RoleName, names.ServerName] = {}
    """The site's relays and their servers."""
    artifacts: dict[str, str] = {}
    """The name of each artifact that the site's roles use, by digest. Their content follows in the bundle's file."""
    secrets: dict[str, bytes] = {}
    """The coordinator's responses to the servers' requests for secrets. Only the server concerned can decrypt one."""
    keys: bytes = b""
    """The keys that are published to the site, encoded as a single update that contains all of them."""
    created: float = 0.0
    """When the bundle was created, in seconds since 1970. The time gives the age of the keys, and is never used
    for ordering.
    """


class Signed(msgspec.Struct, frozen=True, array_like=True):
    """A bundle as it is stored. `trust` contains the chain of endorsements from the keys that a server knows to
    the key that signed `bundle`.
    """

    trust: bytes
    bundle: bytes


class Receipt(msgspec.Struct, frozen=True):
    """The payload of a receipt: the acks of the site's servers after an import."""

    rows: tuple[messages.Row, ...]


def sign(signer: signing.Signer, trust: bytes, bundle: Bundle) -> bytes:
    return msgspec.msgpack.encode(Signed(trust, signer.sign(KIND, msgspec.msgpack.encode(bundle))))


def verify(data: bytes, keyring: signing.Keyring) -> Bundle:
    """Return the bundle if this cluster's coordinator has signed it. Raises `SignatureError` otherwise."""
    try:
        signed = msgspec.msgpack.decode(data, type=Signed)
        if signing.opened(signed.bundle).cluster != keyring.cluster:
            raise errors.SignatureError("the bundle was created by another Tiercast system")
        return msgspec.msgpack.decode(keyring.renewed(signed.trust).verify(signed.bundle, KIND), type=Bundle)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise errors.SignatureError("the content of the bundle cannot be read") from error


def check(bundle: Bundle, receiver: intake.Intake, server_id: names.ServerId) -> None:
    """Raise `RefusedError` if a bundle is for another site, or is older than what the receiver has accepted."""
    if server_id not in bundle.servers:
        raise errors.RefusedError(
            f"the bundle is for site {bundle.site}, but this server does not belong to that site"
        )
    if bundle.serial < receiver.content.numbers.target:
        raise errors.RefusedError(
            f"the bundle is older than this server's configuration: the bundle has revision "
            f"{bundle.version.revision}, and the server has revision {receiver.content.version.revision}"
        )


def feed(bundle: Bundle, receiver: intake.Intake) -> list[intake.Output]:
    """Offer a bundle to the receiver. Repeat the call until `is_taken` returns True, because the receiver stores
    one batch at a time.
    """
    outputs = list(receiver.offered(_NO_LINK, messages.Offer(bundle.objects, None)))
    for body in bundle.bodies:
        outputs += receiver.piece(_NO_LINK, body)
    return [
        output for output in outputs if not (isinstance(output, events.Send) and _NO_LINK in output.links)
    ]


def is_taken(bundle: Bundle, receiver: intake.Intake) -> bool:
    """Return whether the receiver is finished with a bundle: it has stored the whole bundle, already has a newer
    target, or has rejected the bundle's target.
    """
    serial = receiver.content.numbers.target
    is_complete = serial == bundle.serial and all(body.digest in receiver.shelf for body in bundle.bodies)
    return is_complete or serial > bundle.serial or receiver.refusing(bundle.serial)
