"""Reads the private key for a certificate that an external CA has issued. The key file may be PEM in any text
encoding, or DER.

The result is always PKCS #8 in PEM, and no error message reveals any part of the key.
"""

import re

from cryptography import exceptions, x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import types

from tiercast import errors
from tiercast.common import decoding

_KEY = re.compile(r"-----BEGIN (?:[A-Z0-9]+ )*PRIVATE KEY-----.*?-----END (?:[A-Z0-9]+ )*PRIVATE KEY-----", re.DOTALL)
_DER = b"\x30"


def read(data: bytes) -> str:
    """Return the private key in a file's content, which may contain certificates too. Raises `UsageError` if the
    key is missing, encrypted or unsupported.
    """
    try:
        key = _load_key(data)
    except TypeError:  # it wants a password
        raise errors.UsageError(
            "the private key is encrypted", hint="decrypt the key with `openssl pkey -in FILE -out DECRYPTED`"
        ) from None
    except ValueError, exceptions.UnsupportedAlgorithm:
        raise errors.UsageError("the private key is damaged or of an unsupported type") from None
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()).decode()


def _load_key(data: bytes) -> types.PrivateKeyTypes:
    if data.startswith(_DER):
        return serialization.load_der_private_key(data, None)
    text = "\n".join(line.strip() for line in decoding.document(data).split("\n"))
    match = _KEY.search(text)
    if match is None:
        raise errors.UsageError("the file contains no private key", hint="specify the key file with --store-key")
    return serialization.load_pem_private_key(match.group().encode(), None)


def matches_certificate(key_pem: str, cert_pem: str) -> bool:
    """Return whether a private key matches the first certificate in `cert_pem`. Raises `UsageError` if the
    certificate cannot be read.
    """
    try:
        certificate = x509.load_pem_x509_certificate(cert_pem.encode())
        public = certificate.public_key()
    except ValueError, exceptions.UnsupportedAlgorithm:
        raise errors.UsageError("the certificate is damaged, or its public key is of an unsupported type") from None
    return serialization.load_pem_private_key(key_pem.encode(), None).public_key() == public
