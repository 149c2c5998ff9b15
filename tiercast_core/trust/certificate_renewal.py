"""Builds and verifies a server's request for a new certificate, and defines the response. This module does no I/O.

A renewal request contains a PKCS #10 certificate signing request, which is signed with the new key. The whole
renewal request is signed with the server's current key, so a relay can read the request but cannot alter it.

Invariant: the signature covers the cluster, the server and every field of the request.
"""

import msgspec
from cryptography import exceptions, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import certificates

_DOMAIN = b"tiercast/1"
_RENEW = b"renew"


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A server's signed request to renew its certificate, as it is sent to the coordinator."""

    server_id: names.ServerId
    csr: bytes
    """The certificate signing request (PKCS #10, PEM) for the new key."""
    public: bytes
    """The public key (PEM) that verifies the signature of this request."""
    uses: bool
    """Whether the server already uses the new key, so that the previous key can be removed from its membership
    record.
    """
    signature: bytes


class RenewalResponse(msgspec.Struct, frozen=True):
    """The coordinator's response to a certificate renewal request. It contains no secret."""

    certificate_pem: bytes
    """The new certificate, followed by the cross-certificates to former CAs."""
    ca_pem: bytes
    trust: bytes
    admission: bytes


class VerifiedRequest(msgspec.Struct, frozen=True):
    """A certificate renewal request whose signatures have been verified."""

    server_id: names.ServerId
    public_pem: bytes
    """The public key to certify."""
    digest: str
    """The digest of the public key to certify."""
    signer: str
    """The digest of the key that signed the request."""
    uses: bool


def request(
    cluster: names.ClusterId, server_id: names.ServerId, old_pem: bytes, new_pem: bytes, *, uses: bool
) -> bytes:
    """Build a request for a new certificate for the key `new_pem`, and sign the request with the key `old_pem`.

    Both are private keys in PEM format, and they may be the same key. `uses` tells the coordinator that the server
    already uses the new key.
    """
    csr = certificates.signing_request(new_pem, server_id)
    statement = _bytes_to_sign(cluster, server_id, csr, uses=uses)
    signature = certificates.private_key(old_pem).sign(statement, ec.ECDSA(hashes.SHA256()))
    renewal_request = Request(server_id, csr, certificates.public_pem(old_pem), uses, signature)
    return msgspec.msgpack.encode(renewal_request)


def verify_request(cluster: names.ClusterId, data: bytes) -> VerifiedRequest:
    """Decode and verify a certificate renewal request. Raises `UnauthenticatedError` if the request cannot be
    decoded, contains an unsupported key, or has an invalid signature. The caller must check that the key that
    signed the request belongs to the requesting server.
    """
    try:
        request = msgspec.msgpack.decode(data, type=Request)
        csr = x509.load_pem_x509_csr(request.csr)
        new_key = csr.public_key()
        form = serialization.PublicFormat.SubjectPublicKeyInfo
        public = new_key.public_bytes(serialization.Encoding.PEM, form)
        digest = certificates.key_digest(certificates.public_key(public))
        signer = certificates.public_key(request.public)
        statement = _bytes_to_sign(cluster, request.server_id, request.csr, uses=request.uses)
        signer.verify(request.signature, statement, ec.ECDSA(hashes.SHA256()))
        is_csr_valid = csr.is_signature_valid
    except exceptions.InvalidSignature as error:
        raise errors.UnauthenticatedError("the certificate request has an invalid signature") from error
    except (errors.IdentityError, exceptions.UnsupportedAlgorithm) as error:
        raise errors.UnauthenticatedError(
            "the certificate request contains a public key that is not a valid ECDSA P-256 key"
        ) from error
    except (msgspec.DecodeError, *certificates.UNREADABLE) as error:
        raise errors.UnauthenticatedError("the certificate request cannot be decoded") from error
    if not is_csr_valid:
        raise errors.UnauthenticatedError("the certificate signing request is not signed with the new private key")
    return VerifiedRequest(request.server_id, public, digest, certificates.key_digest(signer), request.uses)


def _bytes_to_sign(cluster: names.ClusterId, server_id: names.ServerId, csr: bytes, *, uses: bool) -> bytes:
    """Return the bytes that the signature of a renewal request covers. Each field is prefixed with its length."""
    parts = (_DOMAIN, _RENEW, cluster.encode(), server_id.encode(), csr, b"uses" if uses else b"")
    return b"".join(len(part).to_bytes(4, "big") + part for part in parts)
