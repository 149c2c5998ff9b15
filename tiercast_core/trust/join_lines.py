"""Parses join tokens (`tc1.<CA pin>.<id>.<secret>`), and builds the HMACs (proofs) with which each side shows that
it knows a token's secret. The secret itself is never sent. This module does no I/O.

A token's secret is derived from the CA's private key and the token's id. Every coordinator can therefore verify a
proof, although the secret is not stored anywhere.

Invariants:

- A proof covers the cluster, the token, the public key and the proof's purpose, each prefixed with its length. A
  proof is therefore valid only for that purpose.
- Proofs are compared in constant time.
"""

import hashlib
import hmac
import re

import msgspec
from cryptography import exceptions, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf import hkdf

from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import certificates

ID_BYTES = 6
SECRET_BYTES = 32
_DOMAIN = b"tiercast/1"
_JOIN, _GRANT, _LEAVE, _SECRET = b"join", b"grant", b"leave", b"join secret"
_FORM = re.compile(rf"tc1\.([0-9a-f]{{64}})\.([0-9a-f]{{{2 * ID_BYTES}}})\.([0-9a-f]{{{2 * SECRET_BYTES}}})")


class JoinToken(msgspec.Struct, frozen=True):
    """A join token, which an administrator gives to the owner of a new machine."""

    pin: str
    """The fingerprint of the CA certificate: its sha256 in hexadecimal."""
    id: str
    secret: str

    def __repr__(self) -> str:
        return f"Line(pin={self.pin!r}, id={self.id!r})"

    @property
    def text(self) -> str:
        return f"tc1.{self.pin}.{self.id}.{self.secret}"


def parse(text: str) -> JoinToken:
    """Parse a join token. Raises `UsageError` if the token is malformed. The error message never includes the
    token.
    """
    match = _FORM.fullmatch(text.strip())
    if match is None:
        raise errors.UsageError(
            f"this is not a valid join token ({len(text.strip())} characters)",
            hint="copy the whole token, tc1.<CA pin>.<id>.<secret>, from the output of `tiercast token create`",
        )
    return JoinToken(match[1], match[2], match[3])


def ca_fingerprint(ca_pem: bytes) -> str:
    """Return the fingerprint of a CA certificate (PEM). Raises `IdentityError` if the data is not a certificate."""
    try:
        return x509.load_pem_x509_certificate(ca_pem).fingerprint(hashes.SHA256()).hex()
    except ValueError as error:
        raise errors.IdentityError("the CA certificate is not a valid certificate in PEM format") from error


def verify_server(wanted: str, roots: tuple[bytes, ...], der: bytes) -> tuple[names.ClusterId, bytes]:
    """Verify a server's certificate against the CA that a join token specifies. Return the cluster id and the
    certificate of that CA (PEM).

    `wanted` is the CA fingerprint from the token, `roots` are the CA certificates that the server presented, and
    `der` is the server's certificate. Raises `IdentityError` if no presented CA has the fingerprint, or if the
    matching CA did not issue the server's certificate.
    """
    pinned = next((root for root in roots if ca_fingerprint(root) == wanted), None)
    if pinned is None:
        presented_pin = ca_fingerprint(roots[0]) if roots else "none"
        raise errors.IdentityError(
            f"the server belongs to another cluster: its CA has the fingerprint {presented_pin}, "
            f"but the join token expects {wanted}"
        )
    try:
        certificate = x509.load_der_x509_certificate(der)
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(pinned))
    except (exceptions.InvalidSignature, ValueError, TypeError) as error:
        raise errors.IdentityError(
            "the server's certificate was not issued by the CA named in the join token"
        ) from error
    return certificates.server_identity(certificate)[0], pinned


def derive_secret(ca_key_pem: bytes, cluster: names.ClusterId, line_id: str) -> str:
    """Derive the secret of the join token with this id from the CA's private key."""
    key = serialization.load_pem_private_key(ca_key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    number = key.private_numbers().private_value.to_bytes((key.key_size + 7) // 8, "big")
    info = _bytes_to_sign(_SECRET, cluster.encode(), line_id.encode())
    return hkdf.HKDF(hashes.SHA256(), SECRET_BYTES, cluster.encode(), info).derive(number).hex()


def issue_token(ca_pem: bytes, ca_key_pem: bytes, cluster: names.ClusterId, line_id: str) -> JoinToken:
    """Return the complete join token with this id."""
    return JoinToken(ca_fingerprint(ca_pem), line_id, derive_secret(ca_key_pem, cluster, line_id))


def request_proof(line: JoinToken, cluster: names.ClusterId, public: bytes, wall_s: float) -> bytes:
    """Return the HMAC with which a joining machine proves that it knows the join token's secret. The HMAC covers
    the public key (DER) to be certified, and `wall_s`, the machine's current time.
    """
    return _compute_hmac(line.secret, _JOIN, cluster, line.id, public, repr(wall_s).encode())


def grant_proof(line: JoinToken, cluster: names.ClusterId, public: bytes, grant: bytes) -> bytes:
    """Return the HMAC that authenticates the coordinator's response to a joining machine. The HMAC prevents a relay
    from altering the response on the way.
    """
    return _compute_hmac(line.secret, _GRANT, cluster, line.id, public, grant)


def proofs_equal(data: bytes, other: bytes) -> bool:
    """Return whether two HMACs are equal, comparing them in constant time."""
    return hmac.compare_digest(data, other)


def sign_leave(key_pem: bytes, cluster: names.ClusterId, server_id: names.ServerId) -> tuple[bytes, bytes]:
    """Sign a server's request to leave the cluster permanently. Return the server's public key (DER) and the
    signature.
    """
    key = serialization.load_pem_private_key(key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return public_der(key.public_key()), key.sign(_leave_bytes_to_sign(cluster, server_id), ec.ECDSA(hashes.SHA256()))


def is_valid_leave(public: bytes, signature: bytes, cluster: names.ClusterId, server_id: names.ServerId) -> bool:
    """Return whether `signature` is a valid signature, under this public key (DER), of the server's request to
    leave the cluster.
    """
    try:
        key = serialization.load_der_public_key(public)
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return False
        key.verify(signature, _leave_bytes_to_sign(cluster, server_id), ec.ECDSA(hashes.SHA256()))
    except exceptions.InvalidSignature, exceptions.UnsupportedAlgorithm, ValueError, TypeError:
        return False
    return True


def key_digest(public: bytes) -> str:
    """Return the digest that identifies a public key (DER) in a membership record."""
    return hashlib.sha256(public).hexdigest()


def public_der(key: ec.EllipticCurvePublicKey) -> bytes:
    """Return a public key in DER form. Join proofs cover this form, and membership records contain its digest."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.DER, form)


def _leave_bytes_to_sign(cluster: names.ClusterId, server_id: names.ServerId) -> bytes:
    return _bytes_to_sign(_LEAVE, cluster.encode(), server_id.encode())


def _compute_hmac(key: str, *parts: bytes | str) -> bytes:
    encoded = [part.encode() if isinstance(part, str) else part for part in parts]
    return hmac.digest(bytes.fromhex(key), _bytes_to_sign(*encoded), hashlib.sha256)


def _bytes_to_sign(*parts: bytes) -> bytes:
    return b"".join(len(part).to_bytes(4, "big") + part for part in (_DOMAIN, *parts))
