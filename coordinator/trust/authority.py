"""The cluster's certificate authority, and the identity of one server as files and as an enrolment bundle.

Decides which servers get a certificate; `certificates` builds them. It does no file I/O itself: it saves through
`effects.Disk`, whose files are 0600 below 0700. Law: an identity is several files and exists once the last of them is
written, so a crash in between leaves none rather than half of one.
"""

import hmac
from collections.abc import Sequence

import msgspec
from cryptography.hazmat.primitives.asymmetric import ed25519

from coordinator import effects, errors, names
from coordinator.support import decoding, format_number, redaction
from coordinator.trust import certificates, peers, signing

DIRECTORY = "identity/"
AUTHORITY_DIRECTORY = "identity/authority/"
TRUST_FILE = "identity/trust"
"""The signed `trust` object with which an identity starts."""
ADMISSION_FILE = "identity/admission"
"""The signed admission with which an enrolled server starts, until its ledger has a newer one."""
JOINED_FILE = "identity/joined"
"""JSON, [[address, port], ...]: the parents to which an enrolled server subscribes first."""
CURRENT_FILE = "identity/current"
"""The identity after its first renewal; until then, the files of the enrolment are the identity."""
NEXT_KEY_FILE = "identity/next.key"
"""A private key whose certificate is requested and not issued yet."""
ROTATED_FILE = "identity/authority/current"
"""The authority after its first rotation."""
_BACK = "put a copy of identity/ back, or move this file away: the identity before it may still be good"
CHAIN = 32  # former CAs that a handshake can be chained to, at 700 bytes each; a context that pins an older one must be made anew
BUNDLE_VERSION = 1


class Authority(msgspec.Struct, frozen=True):
    """The keys that only servers with the master's keys hold: the CA and the first signing key."""

    cluster: names.ClusterId
    ca_key_pem: bytes
    ca_pem: bytes
    signing_private: bytes
    """Raw Ed25519 seed."""
    chain: tuple[bytes, ...] = ()
    """Cross-certificates from this CA back to the first one (PEM), each signed by the root before it; newest first."""
    number: int = 1
    """Serial number; each rotation increments it."""

    def __repr__(self) -> str:
        return f"Authority(cluster={self.cluster!r})"

    def signer(self) -> signing.Signer:
        return signing.Signer(self.cluster, self.signing_private)

    def first_trust(self) -> bytes:
        """The signed `trust` object that the cluster starts with."""
        signer = self.signer()
        body = signing.TrustBody(1, 1, (signer.unendorsed(),), (self.ca_pem,))
        return signer.sign(signing.TRUST, msgspec.msgpack.encode(body))

    def save(self, disk: effects.Disk) -> None:
        """Write the authority below `identity/authority/`; after a rotation it is one file, and the files it replaces
        are removed.
        """
        if self.number > 1:
            disk.write(ROTATED_FILE, msgspec.msgpack.encode(self))
            for name in ("ca.key", "signing.key"):
                disk.remove(AUTHORITY_DIRECTORY + name)
            return
        disk.write(AUTHORITY_DIRECTORY + "ca.key", self.ca_key_pem)
        disk.write(AUTHORITY_DIRECTORY + "ca.pem", self.ca_pem)
        disk.write(AUTHORITY_DIRECTORY + "signing.key", self.signing_private)
        disk.write(AUTHORITY_DIRECTORY + "cluster", self.cluster.encode())

    @classmethod
    def load(cls, disk: effects.Disk) -> "Authority":
        """Raises `NotFoundError` where this server holds no authority, `DamagedError` where the files cannot be read."""
        rotated = disk.read(ROTATED_FILE)
        if rotated is not None:
            return cls.decode(rotated)
        return cls(
            names.ClusterId(_read(disk, AUTHORITY_DIRECTORY + "cluster").decode()),
            _read(disk, AUTHORITY_DIRECTORY + "ca.key"),
            _read(disk, AUTHORITY_DIRECTORY + "ca.pem"),
            _read(disk, AUTHORITY_DIRECTORY + "signing.key"),
        )

    def encode(self) -> bytes:
        """All fields, private keys included."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> "Authority":
        """Raises `DamagedError`, `NewerError`."""
        format_number.check(ROTATED_FILE, format_number.of(data))
        try:
            return msgspec.msgpack.decode(data, type=cls)
        except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
            hint = (
                "put a copy of identity/authority/ back, or `tiercast server export-keys` of another member"
            )
            raise errors.DamagedError(
                f"the authority's keys cannot be read: {redaction.reason(wrong)}", hint=hint
            ) from wrong

    @property
    def public_ca_pem(self) -> bytes:
        """The CA as it is given to clients of any kind."""
        return certificates.without_path_limit(_issuer(self))

    def with_new_ca(self, wall_s: float) -> "Authority":
        """The next authority: a new CA, certified by the present one; the signing key stays."""
        issuer = certificates.root(self.cluster, wall_s)
        crossed = certificates.succeeded(_issuer(self), issuer, wall_s)
        return Authority(
            self.cluster,
            issuer.key_pem,
            issuer.ca_pem,
            self.signing_private,
            (crossed, *self.chain)[:CHAIN],
            self.number + 1,
        )

    def with_new_signer(self) -> "Authority":
        """The next authority: a new signing key; the CA stays."""
        private = ed25519.Ed25519PrivateKey.generate().private_bytes_raw()
        return msgspec.structs.replace(self, signing_private=private, number=self.number + 1)


class Identity(msgspec.Struct, frozen=True):
    """One server's certificate, its private key, and the root it trusts."""

    server_id: names.ServerId
    cluster: names.ClusterId
    key_pem: bytes
    cert_pem: bytes
    ca_pem: bytes

    def __repr__(self) -> str:
        return f"Identity(server_id={self.server_id!r}, cluster={self.cluster!r})"

    def save(self, disk: effects.Disk) -> None:
        """Write it below `identity/`."""
        disk.write(DIRECTORY + "ca.pem", self.ca_pem)
        disk.write(DIRECTORY + "server.key", self.key_pem)
        disk.write(DIRECTORY + "server.pem", self.cert_pem)

    @property
    def key_digest(self) -> str:
        """The digest by which the server's admission names its key."""
        return certificates.key_digest(certificates.private_key(self.key_pem).public_key())

    def replace(self, disk: effects.Disk) -> None:
        """Replace the saved identity. One file, so that a crash leaves either the old identity or this one."""
        disk.write(CURRENT_FILE, msgspec.msgpack.encode((self.key_pem, self.cert_pem, self.ca_pem)))

    @classmethod
    def load(cls, disk: effects.Disk) -> "Identity":
        """Raises `NotFoundError` where there is no identity, `DamagedError` where key, certificate and CA do not
        match.
        """
        current = disk.read(CURRENT_FILE)
        if current is not None:
            format_number.check(CURRENT_FILE, format_number.of(current))
            try:
                return _checked(*msgspec.msgpack.decode(current, type=tuple[bytes, bytes, bytes]))
            except msgspec.DecodeError as wrong:
                raise errors.DamagedError(
                    f"{CURRENT_FILE} cannot be read: {redaction.reason(wrong)}", hint=_BACK
                ) from wrong
        cert_pem = _read(disk, DIRECTORY + "server.pem")
        return _checked(_read(disk, DIRECTORY + "server.key"), cert_pem, _read(disk, DIRECTORY + "ca.pem"))


class Bundle(msgspec.Struct, frozen=True):
    """All that a new server needs for its first start. Secret: it contains the private key."""

    identity: Identity
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]
    """Address and port of each parent to subscribe to."""


class _BundleFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The bundle as JSON; bytes are base64."""

    tiercast: int
    key_pem: bytes
    cert_pem: bytes
    ca_pem: bytes
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]


def create_authority(cluster: names.ClusterId, wall_s: float) -> Authority:
    """Create a CA and a signing key; `wall_s` dates the root certificate."""
    issuer = certificates.root(cluster, wall_s)
    private = ed25519.Ed25519PrivateKey.generate().private_bytes_raw()
    return Authority(cluster, issuer.key_pem, issuer.ca_pem, private)


def issue(authority: Authority, server_id: names.ServerId, public: bytes, wall_s: float) -> bytes:
    """The certificate (PEM) of a server's public key (PEM), followed by the cross-certificates to former CAs.

    Raises `IdentityError` on a key that is not P-256.
    """
    leaf = certificates.of_server(_issuer(authority), authority.cluster, server_id, public, wall_s)
    return b"".join((leaf, *authority.chain))


def issue_https(
    authority: Authority, public: bytes, addresses: Sequence[str], host_names: Sequence[str], wall_s: float
) -> bytes:
    """The HTTPS certificate (PEM) of the web role for these addresses and host names; hops refuse it.

    Raises `IdentityError` on a key that is not P-256, `ValueError` on an invalid address.
    """
    leaf = certificates.of_web(_issuer(authority), public, addresses, host_names, wall_s)
    return b"".join((leaf, *authority.chain))


def program_mark(authority: Authority, token: str) -> str:
    """`ProgramIdentity.mark` of a token. It changes with the signing key, and not with the CA."""
    return hmac.new(authority.signing_private, f"program certificate {token}".encode(), "sha256").hexdigest()


def issue_program(
    authority: Authority, token: str, name: str, public: bytes, span: certificates.Span
) -> bytes:
    """The certificate (PEM) of a program's public key (PEM), with the rights of a token; no server's identity.

    Raises `IdentityError` on a key that is not P-256.
    """
    mark = program_mark(authority, token)
    program = peers.ProgramIdentity(token, authority.cluster, mark=mark)
    leaf = certificates.of_program(_issuer(authority), program, name, public, span)
    return b"".join((leaf, *authority.chain))


def enrolled(authority: Authority, server_id: names.ServerId, wall_s: float) -> Identity:
    """A new identity with a newly generated key."""
    key_pem = certificates.new_key()
    cert_pem = issue(authority, server_id, certificates.public_pem(key_pem), wall_s)
    return Identity(server_id, authority.cluster, key_pem, cert_pem, authority.ca_pem)


def bundle(identity: Identity, trust: bytes, admission: bytes, parents: Sequence[tuple[str, int]]) -> bytes:
    """The file that `server enroll` writes and `server run --identity` reads."""
    pems = (identity.key_pem, identity.cert_pem, identity.ca_pem)
    file = _BundleFile(BUNDLE_VERSION, *pems, trust, admission, tuple(parents))
    return msgspec.json.format(msgspec.json.encode(file), indent=2) + b"\n"


def unbundle(data: bytes) -> Bundle:
    """Raises `DamagedError` where the data is no bundle, or where its key, certificate and CA do not match."""
    hint = "enroll the server again"
    format_number.check("the identity file", format_number.of(data, msgspec.json, "tiercast"), BUNDLE_VERSION)
    try:
        file = msgspec.json.decode(decoding.document(data), type=_BundleFile)
    except (msgspec.DecodeError, decoding.NotTextError) as wrong:
        raise errors.DamagedError(
            f"the identity file cannot be read: {redaction.reason(wrong)}", hint=hint
        ) from None
    if file.tiercast != BUNDLE_VERSION:
        wanted = f"(got {file.tiercast}, have {BUNDLE_VERSION})"
        raise errors.DamagedError(f"the identity file is of another kind {wanted}", hint=hint)
    identity = _checked(file.key_pem, file.cert_pem, file.ca_pem)
    return Bundle(identity, file.trust, file.admission, file.parents)


def _issuer(authority: Authority) -> certificates.Issuer:
    return certificates.Issuer(authority.ca_key_pem, authority.ca_pem)


def _checked(key_pem: bytes, cert_pem: bytes, ca_pem: bytes) -> Identity:
    cluster, server_id = certificates.belonging(key_pem, cert_pem, ca_pem)
    return Identity(server_id, cluster, key_pem, cert_pem, ca_pem)


def _read(disk: effects.Disk, name: str) -> bytes:
    data = disk.read(name)
    if data is None:
        hint = "run `tiercast server init`, or enroll this server"
        raise errors.NotFoundError(f"there is no {name} here", hint=hint)
    return data
