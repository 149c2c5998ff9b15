"""Defines a server's request for a secret, and the coordinator's response. This module does no I/O.

The server signs the request with the key of its certificate, and the coordinator encrypts the response to that
key. A relay therefore cannot read the value. Nor can it change the value, because the server compares the result
with the version and digest (the *pin*) in the signed document. Large values are sent in chunks, so that each
request finishes in time on a slow network.
"""

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from coordinator import errors, limits, names
from coordinator.trust import authority, certificates, sealing, secret_values

PIECE_BYTES = 64 * 1024  # 2 s at 256 kbit/s, so that a dozen servers can share such a line


class Wanted(msgspec.Struct, frozen=True, array_like=True):
    """The signed part of a server's request for a secret."""

    server_id: names.ServerId
    public_pem: bytes
    name: str
    pin: str
    offset: int

    @property
    def key(self) -> str:
        """Return the key under which a bundle stores the response to this request."""
        return f"{self.server_id} {self.pin} {self.offset}"


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A server's request for a secret, in the form in which it is sent."""

    wanted: Wanted
    signature: bytes


class Piece(msgspec.Struct, frozen=True):
    """The response: a chunk of the payload that only the requesting server can decrypt, or the reason why no
    chunk was sent.
    """

    box: bytes = b""
    problem: str = ""


def read(cluster: names.ClusterId, data: bytes) -> tuple[Wanted, str]:
    """Return a request and the digest of the key that signed it. Raises `UnauthenticatedError` if the signature
    is invalid.
    """
    try:
        request = msgspec.msgpack.decode(data, type=Request)
        signer = certificates.public_key(request.wanted.public_pem)
        signer.verify(request.signature, _statement(cluster, request.wanted), ec.ECDSA(hashes.SHA256()))
    except (
        msgspec.DecodeError,
        UnicodeDecodeError,
        exceptions.InvalidSignature,
        errors.IdentityError,
    ) as wrong:
        raise errors.UnauthenticatedError("the request for a secret has an invalid signature") from wrong
    return request.wanted, certificates.key_digest(signer)


def respond(wanted: Wanted, payload: bytes) -> Piece:
    """Encrypt the requested chunk of a payload to the server's public key."""
    start = max(0, wanted.offset)
    return Piece(sealing.sealed(wanted.public_pem, payload[start : start + PIECE_BYTES], _recipient(wanted)))


class Download:
    """A server's download of one version of a secret. The download resumes after a failed request."""

    def __init__(self, name: str, pin: str) -> None:
        self._name, self._pin = name, pin
        self._received = b""

    def request(self, identity: authority.Identity) -> bytes:
        """Return the request for the next chunk."""
        wanted = self._wanted(identity)
        key = certificates.private_key(identity.key_pem)
        signature = key.sign(_statement(identity.cluster, wanted), ec.ECDSA(hashes.SHA256()))
        return msgspec.msgpack.encode(Request(wanted, signature))

    def take(self, identity: authority.Identity, response: bytes) -> bytes | None:
        """Add a response. Return the verified payload, or None if more chunks follow.

        Raises `NotFoundError` if the coordinator did not send a chunk, or `DamagedError` if the data was altered.
        """
        try:
            piece = msgspec.json.decode(response, type=Piece)
        except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
            raise errors.DamagedError(
                "the coordinator's response to the request for a secret cannot be read"
            ) from wrong
        if not piece.box:
            raise errors.NotFoundError(piece.problem[: limits.DETAIL_CHARACTERS])
        data = sealing.opened(identity.key_pem, piece.box, _recipient(self._wanted(identity)))
        payload, self._received = self._received + data, b""
        if secret_values.pin_of(int(self._pin.partition("-")[0]), payload) == self._pin:
            return payload
        if len(data) != PIECE_BYTES or len(payload) > limits.SECRET_BYTES + secret_values.OVERHEAD_BYTES:
            raise errors.DamagedError(
                "the received secret does not match the version and digest in the signed configuration"
            )
        self._received = payload
        return None

    def _wanted(self, identity: authority.Identity) -> Wanted:
        public_pem = certificates.public_pem(identity.key_pem)
        return Wanted(identity.server_id, public_pem, self._name, self._pin, len(self._received))


def _statement(cluster: names.ClusterId, wanted: Wanted) -> bytes:
    return msgspec.msgpack.encode(("tiercast/1", "secret", cluster, wanted))


def _recipient(wanted: Wanted) -> str:
    """Return the recipient id that binds an encrypted chunk to its server, secret version and offset.

    The result never equals a bare server id, which is the recipient id when the authority's keys are encrypted.
    """
    return f"{wanted.server_id} secret {wanted.pin} {wanted.offset}"
