"""Encrypts the values of secrets at rest, and computes their *pins*. A pin is the version number and digest by
which a document refers to a value. This module does no I/O.

A value is sent and stored as a *payload*, which consists of a salt of 32 bytes, the value, and padding (ISO/IEC
7816-4) that hides the length of a password. The pin's digest covers the whole payload. Everyone who can read the
document sees the pin. Without the salt, however, nobody can use the pin to test guesses of the value.
"""

import hashlib
import hmac
import os
import string

from cryptography import exceptions
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import aead
from cryptography.hazmat.primitives.kdf import hkdf

from tiercast import errors
from tiercast.common import limits

KEY_BYTES = 32
SALT_BYTES = 32
BLOCK_BYTES = 128
OVERHEAD_BYTES = SALT_BYTES + BLOCK_BYTES
_ALPHABET = string.ascii_letters + string.digits
_NONCE_BYTES = 12
_DIGEST_CHARACTERS = 32  # 128 bits; forging a value requires a second preimage, not a collision


def new_payload(value: bytes, salt: bytes = b"") -> bytes:
    """Return the payload for a new version of a secret: a salt, which is random by default, the value and padding."""
    data = (salt or os.urandom(SALT_BYTES)) + value + b"\x80"
    return data + bytes(-len(data) % BLOCK_BYTES)


def derived_payload(key: bytes, name: str, version: int, value: bytes) -> bytes:
    """Return a payload that only a holder of `key` can compute again. The salt also depends on the value, so a server
    that knows one payload learns nothing about another.
    """
    salt_key = hkdf.HKDF(hashes.SHA256(), KEY_BYTES, None, b"tiercast/1 salts of secrets").derive(key)
    return new_payload(value, hmac.digest(salt_key, b"%s\0%d\0%s" % (name.encode(), version, value), "sha256"))


def password(key: bytes, name: str, occasion: str) -> bytes:
    """Return a password of letters and digits that only a holder of `key` can compute again. Each secret and each
    `occasion` gives an unrelated password.
    """
    password_key = hkdf.HKDF(hashes.SHA256(), KEY_BYTES, None, b"tiercast/1 generated secrets").derive(key)
    number = int.from_bytes(hmac.digest(password_key, f"{name}\0{occasion}".encode(), "sha512"))
    base = len(_ALPHABET)
    return "".join(
        _ALPHABET[number // base**place % base] for place in range(limits.SECRET_GENERATED_CHARACTERS)
    ).encode()


def value_of(payload: bytes) -> bytes:
    return payload[SALT_BYTES : payload.rindex(b"\x80")]


def pin_of(version: int, payload: bytes) -> str:
    """Return the version number and digest (the pin) by which a document refers to this payload."""
    return f"{version}-{hashlib.sha256(payload).hexdigest()[:_DIGEST_CHARACTERS]}"


def derive_key(seed: bytes) -> bytes:
    """Derive the key with which the coordinator encrypts stored secrets. `seed` is the cluster's private signing
    key.
    """
    return hkdf.HKDF(hashes.SHA256(), KEY_BYTES, None, b"tiercast/1 secrets at rest").derive(seed)


def key_id(key: bytes) -> str:
    """Return an id for an encryption key. The id does not reveal the key, so it is safe to publish."""
    return hashlib.sha256(b"tiercast/1 secrets key id" + key).hexdigest()[:16]


def encrypt(key: bytes, payload: bytes, pin: str) -> bytes:
    """Encrypt a payload with AES-256-GCM, and bind the ciphertext to `pin`, the payload's version and digest."""
    nonce = os.urandom(_NONCE_BYTES)
    return nonce + aead.AESGCM(key).encrypt(nonce, payload, pin.encode())


def decrypt(key: bytes, data: bytes, pin: str) -> bytes:
    """Decrypt the stored payload of a secret. Raises `DamagedError` if the data was altered, or if it was encrypted
    with a different `key` or `pin`.
    """
    try:
        return aead.AESGCM(key).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], pin.encode())
    except (ValueError, exceptions.InvalidTag) as error:
        raise errors.DamagedError(
            "cannot decrypt the secret: the stored value was altered, or was encrypted with a different key"
        ) from error
