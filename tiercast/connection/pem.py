"""Reads certificate files in the forms in which users save them: PEM in any encoding, indented or with comments,
or DER as Windows exports it.

Invariant: the result is ASCII PEM and never includes a private key from the same file.
"""

import re
import ssl

from tiercast import errors
from tiercast.common import decoding

_CERTIFICATES = re.compile(r"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----.*?-----END [A-Z0-9 ]*CERTIFICATE-----", re.DOTALL)
_DER = b"\x30\x82"  # a DER sequence of 256 bytes or more


def certificates(data: bytes) -> str:
    """Return the certificates in a file's content as PEM, without checking that they are valid. Raises `UsageError`
    if the file contains no certificate.
    """
    if data.startswith(_DER):
        return ssl.DER_cert_to_PEM_cert(data)
    text = "\n".join(line.strip() for line in decoding.document(data).split("\n"))
    if text.strip() and text.isascii() and "PRIVATE KEY-----" not in text:
        return text
    result = "".join(f"{block}\n" for block in _CERTIFICATES.findall(text))
    if not result or not result.isascii():
        raise errors.UsageError(
            "the file contains no certificate",
            hint="use a PEM file that contains the line -----BEGIN CERTIFICATE-----",
        )
    return result
