"""Implements the cluster's certificate authority, and stores a server's identity either in the server's directory
or in a single file for enrolment.

This module decides which servers get a certificate, and `certificates` builds the certificates. All file access
goes through `effects.Disk`, which creates files with mode 0600 in directories with mode 0700.

Invariant: an identity consists of several files, and counts as missing until the last file is written. A crash
therefore never leaves a partial identity.
"""

import hmac
from collections.abc import Sequence

import msgspec
from cryptography.hazmat.primitives.asymmetric import ed25519

from tiercast import errors
from tiercast.common import decoding, redaction
from tiercast_core import effects, names
from tiercast_core.support import format_number
from tiercast_core.trust import certificates, peers, secret_values, signing

DIRECTORY = "identity/"
AUTHORITY_DIRECTORY = "identity/authority/"
TRUST_FILE = "identity/trust"
"""The file with the signed trust bundle that a new server starts with."""
ADMISSION_FILE = "identity/admission"
"""The signed membership record that an enrolled server uses until its local cache has a newer one."""
JOINED_FILE = "identity/joined"
"""The parents that an enrolled server contacts first, as JSON: [[address, port], ...]."""
CURRENT_FILE = "identity/current"
"""The file that holds the identity after its first renewal. Until then, the files from the enrolment are used."""
NEXT_KEY_FILE = "identity/next.key"
"""The file with a new private key, for which a certificate has been requested but not issued yet."""
ROTATED_FILE = "identity/authority/current"
"""The file that holds the cluster's CA and signing keys once they have been rotated for the first time."""
_RESTORE_HINT = (
    "restore identity/ from a backup, or move identity/current aside so that the server uses its original "
    "identity, which may still be valid"
)
# former CAs that a handshake can be chained to, at 700 bytes each; a context that pins an older one must be made anew
CHAIN = 32
BUNDLE_VERSION = 1


class Authority(msgspec.Struct, frozen=True):
    """The cluster's private keys, which only coordinator servers hold: the CA key and the signing key."""

    cluster: names.ClusterId
    ca_key_pem: bytes
    ca_pem: bytes
    signing_private: bytes
    """The private signing key, as a raw Ed25519 seed."""
    chain: tuple[bytes, ...] = ()
    """The cross-certificates (PEM) that link this CA to the cluster's first CA, newest first. Each one is signed
    by the preceding CA.
    """
    number: int = 1
    """The serial number of this set of keys. Each rotation increments it."""
    former_secret_keys: tuple[bytes, ...] = ()
    """The keys with which secrets were encrypted before each rotation of the signing key, newest first. They are
    needed to read the secrets in old snapshots.
    """

    def __repr__(self) -> str:
        return f"Authority(cluster={self.cluster!r})"

    def signer(self) -> signing.Signer:
        return signing.Signer(self.cluster, self.signing_private)

    def secret_keys(self) -> tuple[bytes, ...]:
        """Return the keys that encrypt stored secrets, newest first. The newest key is derived from the signing
        key, so it does not have to be backed up or transferred separately.
        """
        return (secret_values.derive_key(self.signing_private), *self.former_secret_keys)

    def initial_trust_bundle(self) -> bytes:
        """Return the signed trust bundle with which a new cluster starts."""
        signer = self.signer()
        body = signing.TrustBody(1, 1, (signer.unendorsed_key(),), (self.ca_pem,))
        return signer.sign(signing.TRUST, msgspec.msgpack.encode(body))

    def save(self, disk: effects.Disk) -> None:
        """Write the cluster's CA and signing keys to `identity/authority/`. Once the keys have been rotated, they
        are stored in a single file, and the original key files are removed.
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
    def load(cls, disk: effects.Disk) -> Authority:
        """Load the cluster's CA and signing keys from disk. Raises `NotFoundError` if this server does not have the
        keys, and `DamagedError` if the files cannot be read.
        """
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
        """Encode the cluster's CA and signing keys as msgpack. The result includes the private keys."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> Authority:
        """Decode the cluster's private keys from the output of `encode`. Raises `DamagedError` if the data cannot
        be read, and `NewerError` if a newer version of Tiercast wrote the data.
        """
        format_number.check_supported(ROTATED_FILE, format_number.read_version(data))
        try:
            return msgspec.msgpack.decode(data, type=cls)
        except msgspec.DecodeError as error:
            hint = (
                "restore identity/authority/ from a backup, or from `tiercast server export-keys` on "
                "another coordinator"
            )
            raise errors.DamagedError(
                f"the private keys of the cluster's certificate authority cannot be read: {redaction.reason(error)}",
                hint=hint,
            ) from error

    @property
    def public_ca_pem(self) -> bytes:
        """Return the CA certificate without a path length limit, so that every TLS client can still use it after a
        CA rotation.
        """
        return certificates.without_path_limit(_issuer(self))

    def with_new_ca(self, wall_s: float) -> Authority:
        """Rotate the CA: return a copy of this authority with a new CA, which the current CA cross-certifies. The
        signing key is unchanged.
        """
        issuer = certificates.create_root(self.cluster, wall_s)
        cross_certificate = certificates.cross_sign(_issuer(self), issuer, wall_s)
        return Authority(
            self.cluster,
            issuer.key_pem,
            issuer.ca_pem,
            self.signing_private,
            (cross_certificate, *self.chain)[:CHAIN],
            self.number + 1,
            self.former_secret_keys,
        )

    def with_new_signer(self) -> Authority:
        """Rotate the signing key: return a copy of this authority with a new signing key. The key that encrypts
        secrets is derived from the signing key, so it changes too. The CA is unchanged.
        """
        private = ed25519.Ed25519PrivateKey.generate().private_bytes_raw()
        return msgspec.structs.replace(
            self, signing_private=private, number=self.number + 1, former_secret_keys=self.secret_keys()
        )


class Identity(msgspec.Struct, frozen=True):
    """One server's certificate and private key, and the CA certificate that the server trusts."""

    server_id: names.ServerId
    cluster: names.ClusterId
    key_pem: bytes
    cert_pem: bytes
    ca_pem: bytes

    def __repr__(self) -> str:
        return f"Identity(server_id={self.server_id!r}, cluster={self.cluster!r})"

    def save(self, disk: effects.Disk) -> None:
        """Write the server's private key, certificate and CA certificate to the directory `identity/`."""
        disk.write(DIRECTORY + "ca.pem", self.ca_pem)
        disk.write(DIRECTORY + "server.key", self.key_pem)
        disk.write(DIRECTORY + "server.pem", self.cert_pem)

    @property
    def key_digest(self) -> str:
        """Return the digest that identifies the server's key in its membership record."""
        return certificates.key_digest(certificates.private_key(self.key_pem).public_key())

    def replace(self, disk: effects.Disk) -> None:
        """Replace the server's saved identity with this identity. All parts are written to one file, so a crash
        leaves either the old or the new identity.
        """
        disk.write(CURRENT_FILE, msgspec.msgpack.encode((self.key_pem, self.cert_pem, self.ca_pem)))

    @classmethod
    def load(cls, disk: effects.Disk) -> Identity:
        """Load the identity. Raises `NotFoundError` if there is none, or `DamagedError` if the key, certificate
        and CA do not match.
        """
        current = disk.read(CURRENT_FILE)
        if current is not None:
            format_number.check_supported(CURRENT_FILE, format_number.read_version(current))
            try:
                return _verified_identity(*msgspec.msgpack.decode(current, type=tuple[bytes, bytes, bytes]))
            except msgspec.DecodeError as error:
                raise errors.DamagedError(
                    f"{CURRENT_FILE} cannot be read: {redaction.reason(error)}", hint=_RESTORE_HINT
                ) from error
        cert_pem = _read(disk, DIRECTORY + "server.pem")
        return _verified_identity(_read(disk, DIRECTORY + "server.key"), cert_pem, _read(disk, DIRECTORY + "ca.pem"))


class EnrollmentBundle(msgspec.Struct, frozen=True):
    """The identity, trust bundle, membership record and parent addresses that a new server needs for its first
    start. The data must be kept secret, because it contains the server's private key.
    """

    identity: Identity
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]
    """The address and port of each parent that the new server connects to first."""


class _BundleFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The JSON format of the identity file that `server enroll` writes. Bytes are encoded as base64."""

    tiercast: int
    key_pem: bytes
    cert_pem: bytes
    ca_pem: bytes
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]


def create_authority(cluster: names.ClusterId, wall_s: float) -> Authority:
    """Create a CA and a signing key for a new cluster. `wall_s` is the current Unix time, from which the CA
    certificate's validity is calculated.
    """
    issuer = certificates.create_root(cluster, wall_s)
    private = ed25519.Ed25519PrivateKey.generate().private_bytes_raw()
    return Authority(cluster, issuer.key_pem, issuer.ca_pem, private)


def issue_server_certificate(authority: Authority, server_id: names.ServerId, public: bytes, wall_s: float) -> bytes:
    """Issue a certificate for a server's public key. Return the certificate, followed by the cross-certificates
    that link it to the cluster's former CAs. The public key and the result are in PEM format.

    Raises `IdentityError` if the key is not P-256.
    """
    leaf = certificates.issue_server(_issuer(authority), authority.cluster, server_id, public, wall_s)
    return b"".join((leaf, *authority.chain))


def issue_https(
    authority: Authority, public: bytes, addresses: Sequence[str], host_names: Sequence[str], wall_s: float
) -> bytes:
    """Issue an HTTPS certificate (PEM) for these addresses and host names. It is not valid as a server identity.

    Raises `IdentityError` if the key is not P-256, or `ValueError` if an address is invalid.
    """
    leaf = certificates.issue_https(_issuer(authority), public, addresses, host_names, wall_s)
    return b"".join((leaf, *authority.chain))


def token_certificate_hmac(authority: Authority, token: str) -> str:
    """Return the HMAC (`TokenCertIdentity.mark`) that is embedded in a client certificate for an API token. The
    coordinator uses the HMAC to recognise certificates that it has issued. The HMAC changes when the signing key is
    rotated, but not when the CA is rotated.
    """
    return hmac.new(authority.signing_private, f"program certificate {token}".encode(), "sha256").hexdigest()


def issue_token_certificate(
    authority: Authority, token: str, name: str, public: bytes, span: certificates.Validity
) -> bytes:
    """Issue a client certificate (PEM) that grants the permissions of an API token. The certificate is not valid as
    a server identity.

    Raises `IdentityError` if the key is not P-256.
    """
    mark = token_certificate_hmac(authority, token)
    program = peers.TokenCertIdentity(token, authority.cluster, mark=mark)
    leaf = certificates.issue_token_certificate(_issuer(authority), program, name, public, span)
    return b"".join((leaf, *authority.chain))


def create_identity(authority: Authority, server_id: names.ServerId, wall_s: float) -> Identity:
    """Create a server identity with a newly generated key."""
    key_pem = certificates.new_key()
    cert_pem = issue_server_certificate(authority, server_id, certificates.public_pem(key_pem), wall_s)
    return Identity(server_id, authority.cluster, key_pem, cert_pem, authority.ca_pem)


def encode_bundle(identity: Identity, trust: bytes, admission: bytes, parents: Sequence[tuple[str, int]]) -> bytes:
    """Encode a new server's identity file, which `server enroll` writes and `server run --identity` reads."""
    pems = (identity.key_pem, identity.cert_pem, identity.ca_pem)
    file = _BundleFile(BUNDLE_VERSION, *pems, trust, admission, tuple(parents))
    return msgspec.json.format(msgspec.json.encode(file), indent=2) + b"\n"


def decode_bundle(data: bytes) -> EnrollmentBundle:
    """Decode the identity file that `server enroll` wrote. Raises `DamagedError` if the file is invalid, or if its
    key, certificate and CA do not belong together.
    """
    hint = (
        "copy the identity file to this server again; if the original is damaged too, run "
        "`tiercast server enroll` with a new server name"
    )
    format_number.check_supported(
        "the identity file", format_number.read_version(data, msgspec.json, "tiercast"), BUNDLE_VERSION
    )
    try:
        file = msgspec.json.decode(decoding.document(data), type=_BundleFile)
    except (msgspec.DecodeError, decoding.NotTextError) as error:
        raise errors.DamagedError(f"the identity file cannot be read: {redaction.reason(error)}", hint=hint) from None
    if file.tiercast != BUNDLE_VERSION:
        detail = f"{file.tiercast} (expected {BUNDLE_VERSION})"
        raise errors.DamagedError(f"the identity file has an unsupported format version: {detail}", hint=hint)
    identity = _verified_identity(file.key_pem, file.cert_pem, file.ca_pem)
    return EnrollmentBundle(identity, file.trust, file.admission, file.parents)


def _issuer(authority: Authority) -> certificates.Issuer:
    return certificates.Issuer(authority.ca_key_pem, authority.ca_pem)


def _verified_identity(key_pem: bytes, cert_pem: bytes, ca_pem: bytes) -> Identity:
    cluster, server_id = certificates.verify_identity(key_pem, cert_pem, ca_pem)
    return Identity(server_id, cluster, key_pem, cert_pem, ca_pem)


def _read(disk: effects.Disk, name: str) -> bytes:
    data = disk.read(name)
    if data is None:
        hint = "run `tiercast server init` to create a new system, or enroll this server in an existing system"
        raise errors.NotFoundError(f"the file {name} is missing from the server's directory", hint=hint)
    return data


def identity_files(disk: effects.Disk) -> dict[str, bytes]:
    """Return the content of every file in a server's `identity` directory, for a backup.

    The files are read until two passes agree, because the server agent may be renewing its key and certificate.
    """
    files: dict[str, bytes] = {}
    while files != (again := {name: disk.read(name) or b"" for name in disk.names(DIRECTORY)}):
        files = again
    return files
