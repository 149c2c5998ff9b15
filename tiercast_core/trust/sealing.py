"""Encrypts data for one server, so that only the holder of that server's private key can decrypt the data.

The scheme is ECDH over P-256 with an ephemeral key, followed by HKDF-SHA256 and AES-256-GCM. It uses the key of the
server's certificate, so no further keys are stored.

Invariants:

- `decrypt(key, sealed(public(key), data, to), to) == data`.
- Decryption fails if the key or the recipient id is different, or if any byte was altered.
"""

import os

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers import aead
from cryptography.hazmat.primitives.kdf import hkdf

from tiercast import errors
from tiercast_core.trust import certificates

_DOMAIN = b"tiercast/1 sealed to "
_KEY_BYTES = 32
_NONCE_BYTES = 12


class _Box(msgspec.Struct, frozen=True, array_like=True):
    public: bytes
    """The sender's ephemeral public key, as an uncompressed point."""
    nonce: bytes
    data: bytes


def encrypt(public_pem: bytes, data: bytes, to: str) -> bytes:
    """Encrypt `data` to a public key and bind it to the recipient id `to`. Raises `IdentityError` if the key is
    not P-256.
    """
    ephemeral_key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.PublicFormat.UncompressedPoint
    point = ephemeral_key.public_key().public_bytes(serialization.Encoding.X962, form)
    nonce = os.urandom(_NONCE_BYTES)
    shared = ephemeral_key.exchange(ec.ECDH(), certificates.public_key(public_pem))
    box = aead.AESGCM(_derive_key(shared, point, to)).encrypt(nonce, data, to.encode())
    return msgspec.msgpack.encode(_Box(point, nonce, box))


def decrypt(key_pem: bytes, box: bytes, to: str) -> bytes:
    """Decrypt data that `encrypt` has encrypted for the recipient id `to`. Raises `DamagedError` if the data is for
    another key or recipient, or was altered.
    """
    try:
        decoded = msgspec.msgpack.decode(box, type=_Box)
        ephemeral_key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), decoded.public)
        shared = certificates.private_key(key_pem).exchange(ec.ECDH(), ephemeral_key)
        return aead.AESGCM(_derive_key(shared, decoded.public, to)).decrypt(decoded.nonce, decoded.data, to.encode())
    except (msgspec.DecodeError, ValueError, exceptions.InvalidTag) as error:
        raise errors.DamagedError("the encrypted data was altered or is not meant for this server") from error


def _derive_key(shared: bytes, point: bytes, to: str) -> bytes:
    return hkdf.HKDF(hashes.SHA256(), _KEY_BYTES, point, _DOMAIN + to.encode()).derive(shared)
