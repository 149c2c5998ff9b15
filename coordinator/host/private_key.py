"""Private keys in files as people save them, for a certificate of another authority: PEM in any encoding, or DER.

Law: the result is PKCS #8 in PEM, and no error shows anything of the key.
"""

import re

from cryptography import exceptions, x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import types

from coordinator import errors
from coordinator.support import decoding

_KEY = re.compile(
    r"-----BEGIN (?:[A-Z0-9]+ )*PRIVATE KEY-----.*?-----END (?:[A-Z0-9]+ )*PRIVATE KEY-----", re.DOTALL
)
_DER = b"\x30"


def read(data: bytes) -> str:
    """Of a file, which may hold certificates too. Raises `UsageError`."""
    try:
        key = _loaded(data)
    except TypeError:  # it wants a password
        raise errors.UsageError(
            "its private key is encrypted", hint="decrypt it first: openssl pkey -in FILE -out DECRYPTED"
        ) from None
    except (ValueError, exceptions.UnsupportedAlgorithm):
        raise errors.UsageError("its private key is damaged, or of a kind that is not known") from None
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()).decode()


def _loaded(data: bytes) -> types.PrivateKeyTypes:
    if data.startswith(_DER):
        return serialization.load_der_private_key(data, None)
    text = "\n".join(line.strip() for line in decoding.document(data).split("\n"))
    match = _KEY.search(text)
    if match is None:
        raise errors.UsageError("it holds no private key", hint="name the key's file with --store-key")
    return serialization.load_pem_private_key(match.group().encode(), None)


def is_of(key_pem: str, cert_pem: str) -> bool:
    """Whether it is the key of the first certificate. Raises `UsageError` where that cannot be read."""
    try:
        certificate = x509.load_pem_x509_certificate(cert_pem.encode())
        public = certificate.public_key()
    except (ValueError, exceptions.UnsupportedAlgorithm):
        raise errors.UsageError("the certificate cannot be read") from None
    return serialization.load_pem_private_key(key_pem.encode(), None).public_key() == public
