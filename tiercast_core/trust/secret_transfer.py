"""Defines a server's request for a secret, and the coordinator's response. This module does no I/O.

The server signs the request with the key of its certificate, and the coordinator encrypts the response to that key.
A relay therefore cannot read the secret. A relay cannot change the secret either, because the server compares the
decrypted value with the version and digest (the *pin*) in the signed document. Large values are sent in chunks, so
that each request finishes in time on a slow network.
"""

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.trust import authority, certificates, sealing, secret_values

PIECE_BYTES = 64 * 1024  # 2 s at 256 kbit/s, so that a dozen servers can share such a line


class SecretQuery(msgspec.Struct, frozen=True, array_like=True):
    """The signed part of a server's request for a secret."""

    server_id: names.ServerId
    public_pem: bytes
    name: str
    pin: str
    offset: int

    @property
    def key(self) -> str:
        """Return the key under which a bundle file stores the response to this request. A site that cannot reach
        the coordinator gets its secrets from such a file.
        """
        return f"{self.server_id} {self.pin} {self.offset}"


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A server's request for a secret, in the form in which it is sent."""

    wanted: SecretQuery
    signature: bytes


class SecretChunk(msgspec.Struct, frozen=True):
    """The coordinator's response to a request for a secret. It contains either one chunk of the secret, which only
    the requesting server can decrypt, or the reason why no chunk was sent.
    """

    box: bytes = b""
    problem: str = ""


def sign_request(identity: authority.Identity, name: str, pin: str, offset: int) -> bytes:
    """Return a server's signed request for the chunk at `offset`."""
    wanted = SecretQuery(identity.server_id, certificates.public_pem(identity.key_pem), name, pin, offset)
    key = certificates.private_key(identity.key_pem)
    signature = key.sign(_bytes_to_sign(identity.cluster, wanted), ec.ECDSA(hashes.SHA256()))
    return msgspec.msgpack.encode(Request(wanted, signature))


def verify_request(cluster: names.ClusterId, data: bytes) -> tuple[SecretQuery, str]:
    """Decode and verify a server's request for a secret. Return the request and the digest of the key that signed
    it. Raises `UnauthenticatedError` if the request cannot be decoded, contains an unsupported key, or has an
    invalid signature.
    """
    try:
        request = msgspec.msgpack.decode(data, type=Request)
        signer = certificates.public_key(request.wanted.public_pem)
        signer.verify(request.signature, _bytes_to_sign(cluster, request.wanted), ec.ECDSA(hashes.SHA256()))
    except msgspec.DecodeError as error:
        raise errors.UnauthenticatedError("the request for a secret cannot be decoded") from error
    except errors.IdentityError as error:
        raise errors.UnauthenticatedError(
            "the request for a secret contains a public key that is not a valid ECDSA P-256 key"
        ) from error
    except exceptions.InvalidSignature as error:
        raise errors.UnauthenticatedError("the request for a secret has an invalid signature") from error
    return request.wanted, certificates.key_digest(signer)


def encrypt_chunk(wanted: SecretQuery, payload: bytes) -> SecretChunk:
    """Encrypt the requested chunk of a secret's payload to the public key of the requesting server."""
    start = max(0, wanted.offset)
    return SecretChunk(sealing.encrypt(wanted.public_pem, payload[start : start + PIECE_BYTES], _recipient_id(wanted)))


class Download:
    """A server's download of one version of a secret. The download resumes after a failed request."""

    def __init__(self, name: str, pin: str) -> None:
        self._name, self._pin = name, pin
        self._received = b""

    def request(self, identity: authority.Identity) -> bytes:
        """Return the signed request for the next chunk of the secret."""
        return sign_request(identity, self._name, self._pin, len(self._received))

    def handle_response(self, identity: authority.Identity, response: bytes) -> bytes | None:
        """Process the coordinator's response to the last request. Return the secret's verified payload once it is
        complete, or None if more chunks are needed.

        Raises `NotFoundError` if the coordinator did not send a chunk, and `DamagedError` if the data was altered.
        """
        try:
            piece = msgspec.json.decode(response, type=SecretChunk)
        except msgspec.DecodeError as error:
            raise errors.DamagedError(
                "the coordinator's response to the request for a secret cannot be read"
            ) from error
        if not piece.box:
            raise errors.NotFoundError(piece.problem[: limits.DETAIL_CHARACTERS])
        data = sealing.decrypt(identity.key_pem, piece.box, _recipient_id(self._next_query(identity)))
        payload, self._received = self._received + data, b""
        if secret_values.pin_of(int(self._pin.partition("-")[0]), payload) == self._pin:
            return payload
        if len(data) != PIECE_BYTES or len(payload) > limits.SECRET_BYTES + secret_values.OVERHEAD_BYTES:
            raise errors.DamagedError(
                "the received secret does not match the version and digest in the signed configuration"
            )
        self._received = payload
        return None

    def _next_query(self, identity: authority.Identity) -> SecretQuery:
        public_pem = certificates.public_pem(identity.key_pem)
        return SecretQuery(identity.server_id, public_pem, self._name, self._pin, len(self._received))


def _bytes_to_sign(cluster: names.ClusterId, wanted: SecretQuery) -> bytes:
    return msgspec.msgpack.encode(("tiercast/1", "secret", cluster, wanted))


def _recipient_id(wanted: SecretQuery) -> str:
    """Return the recipient id that binds an encrypted chunk to its server, secret version and offset.

    The cluster's private keys are encrypted for a server in the same way, but with the plain server id as the
    recipient id. This function never returns a plain server id, so the two kinds of ciphertext cannot be confused.
    """
    return f"{wanted.server_id} secret {wanted.pin} {wanted.offset}"
