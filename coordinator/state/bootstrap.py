"""Creates and encodes the seed, which is the initial configuration of a new system (generation 1, revision 1)
that `server init` signs.

An empty store adopts the seed exactly once. Invariants: `decode(encode(seed)) == seed`, and every adopted object
was signed with the certificate authority's own key.
"""

import msgspec

from coordinator.auth import accounts
from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.document import expansion, model, topology
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import format_number
from tiercast_core.trust import authority, signing, tokens

FILE = "identity/seed"
"""The path of the initial configuration (the seed), relative to the server's data directory."""
GENERATION = 1
FIRST_VERSION = names.Version(GENERATION, 1)
AUTHOR = "init"
_FORMAT = 1


class Seed(msgspec.Struct, frozen=True, array_like=True):
    """The initial content of a new system: the first signed objects, the first document, and the hash of the
    administrator's token.
    """

    target: bytes
    record: bytes
    trust: bytes
    admission: bytes
    body: bytes
    token: accounts.TokenRecord


class _SeedFile(msgspec.Struct, frozen=True, array_like=True):
    format: int
    seed: Seed


class FirstServer(msgspec.Struct, frozen=True):
    """Describes the first server, with values taken from that server's identity."""

    server_id: names.ServerId
    name: names.ServerName
    key_digest: str = ""
    """The digest of the server's public key. If the digest is empty, only the server's id is checked until the
    first certificate renewal.
    """


def create_signed_seed(
    authority: authority.Authority,
    server: FirstServer,
    document: model.Document,
    token: tokens.Token,
    wall: float,
    version: names.Version = FIRST_VERSION,
) -> Seed:
    """Create and sign the initial configuration (the seed) of a new system. `document` must place the first server,
    `server`, at a site.
    """
    place = topology.placement_of(document, server.name)
    assert place is not None
    signer, body = authority.signer(), model.canonical(document)
    digest = model.digest(body)
    rollout = names.RolloutId(f"r{GENERATION}-init")
    target = objects.Target(version.generation, 1, objects.RevisionPointer(version.revision, digest), None, rollout, 0)
    record = objects.Record(
        version.generation, version.revision, "", digest, len(body), AUTHOR, "the basic document", wall
    )
    signed = mirror.SignedRecord(signer.sign(objects.Kind.RECORD, objects.encode(record)), record)
    admission = objects.Admission(
        GENERATION,
        1,
        server.server_id,
        server.key_digest,
        objects.AdmissionState.PLACED,
        server.name,
        place.site,
        coordinator_addresses(expansion.expand(document)),
    )
    return Seed(
        signed_revision.sign_target(signer, target, signed).raw,
        signed.raw,
        authority.initial_trust_bundle(),
        signer.sign(objects.Kind.ADMISSION, objects.encode(admission)),
        body,
        accounts.initial_admin_token(token, wall, document.general.master_domain),
    )


def coordinator_addresses(
    expanded: expansion.Expanded, site: names.SiteName | None = None
) -> tuple[objects.ParentAddress, ...]:
    """Return the addresses of the document's coordinators, for the membership record of a server at `site`."""
    result = topology.coordinators_for_site(expanded, site)
    return tuple(
        objects.ParentAddress(parent.server, parent.address, parent.port or limits.PORT_MIC) for parent in result
    )


def verify_seed(seed: Seed, cluster: names.ClusterId) -> mirror.Content:
    """Verify the initial configuration (the seed) and return its content. Raises `SignatureError` if a signature
    or the document's digest is wrong.
    """
    keyring = signing.Keyring.from_trusted_bundle(seed.trust, cluster)
    raws = (seed.target, seed.record, seed.admission)
    verified = mirror.Content(mirror.SignedTrust(seed.trust, keyring.body))
    verified = verified.with_objects(tuple(mirror.verify(raw, keyring) for raw in raws))
    if verified.digest != model.digest(seed.body):
        raise errors.SignatureError(
            "the initial configuration from `server init` is damaged: the document does not match its signed digest"
        )
    return verified


def encode(seed: Seed) -> bytes:
    """Encode the initial configuration (the seed) as the content of a single file."""
    return msgspec.msgpack.encode(_SeedFile(_FORMAT, seed))


def decode(data: bytes) -> Seed:
    """Decode the file with the initial configuration (the seed). Raises `DamagedError` if it cannot be read, and
    `NewerError` if a newer version wrote it.
    """
    format_number.check_supported(FILE, format_number.read_version(data), _FORMAT)
    try:
        file = msgspec.msgpack.decode(data, type=_SeedFile)
    except msgspec.DecodeError as error:
        raise errors.DamagedError(
            f"the initial configuration from `server init` cannot be read: {redaction.reason(error)}"
        ) from error
    if file.format != _FORMAT:
        raise errors.DamagedError(
            f"the initial configuration from `server init` has format {file.format}, "
            f"but this version reads format {_FORMAT}"
        )
    return file.seed
