"""Signs and verifies data with the key of a server's certificate. This authenticates data that does not travel over
TLS, such as the receipt of an imported bundle.
"""

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import authority, certificates


class Statement(msgspec.Struct, frozen=True, array_like=True):
    """Data that a server has signed, with the server's id and public key. The reader must check that `public_pem`
    really belongs to that server.
    """

    server_id: names.ServerId
    public_pem: bytes
    payload: bytes
    signature: bytes

    @property
    def key_digest(self) -> str:
        return certificates.key_digest(certificates.public_key(self.public_pem))


def sign(identity: authority.Identity, kind: str, payload: bytes) -> bytes:
    """Sign `payload` with the private key of the server's certificate, and return the encoded `Statement`."""
    signed = _signed_bytes(identity.cluster, kind, identity.server_id, payload)
    signature = certificates.private_key(identity.key_pem).sign(signed, ec.ECDSA(hashes.SHA256()))
    public_pem = certificates.public_pem(identity.key_pem)
    return msgspec.msgpack.encode(Statement(identity.server_id, public_pem, payload, signature))


def verify(cluster: names.ClusterId, kind: str, data: bytes) -> Statement:
    """Decode a statement, and verify its signature with the public key that it contains. Raises `SignatureError`
    if the statement was altered or belongs to another system.
    """
    try:
        statement = msgspec.msgpack.decode(data, type=Statement)
        signed = _signed_bytes(cluster, kind, statement.server_id, statement.payload)
        certificates.public_key(statement.public_pem).verify(statement.signature, signed, ec.ECDSA(hashes.SHA256()))
    except (msgspec.DecodeError, exceptions.InvalidSignature, errors.IdentityError) as error:
        raise errors.SignatureError(f"the {kind} was altered, is damaged, or belongs to another system") from error
    return statement


def _signed_bytes(cluster: names.ClusterId, kind: str, server_id: names.ServerId, payload: bytes) -> bytes:
    return msgspec.msgpack.encode(("tiercast/1", kind, cluster, server_id, payload))
