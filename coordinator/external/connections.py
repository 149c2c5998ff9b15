"""Decides which certificates of external services are trusted, and describes failed connections.

A service's address may be a secret, so no description contains any part of it, or any text that the service has sent.
"""

import os
import socket
import ssl

from tiercast import errors
from tiercast.connection import pem

_WRONG_NAME = frozenset({62, 64})  # OpenSSL's messages for these verification errors quote the host


class ServiceRequestError(Exception):
    """A service has not given a valid response."""

    def __init__(self, cause: str) -> None:
        super().__init__(cause)
        self.cause = cause


class UntrustedCertificateError(ServiceRequestError):
    """A service's certificate has failed verification. `cause` says why."""


class InvalidCaError(ServiceRequestError):
    """The configured CA is not a certificate."""


def tls_context(ca_pem: str) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in `ca_pem`, or those of the operating system if `ca_pem` is empty.
    The function reads files, so that a newly installed CA counts at once. Raises `InvalidCaError`.
    """
    try:
        certificates = pem.certificates(ca_pem.encode()) if ca_pem else None
        context = ssl.create_default_context(cadata=certificates)
    except errors.UsageError, ssl.SSLError, ValueError:
        raise InvalidCaError("the configured CA is not a valid certificate") from None
    # Python 3.13 changed both defaults. A CA that curl accepts must work on every coordinator.
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def translate_error(error: BaseException) -> ServiceRequestError:
    """Translate the exception of a socket or of a protocol library."""
    match error:
        case ssl.SSLCertVerificationError() if error.verify_code in _WRONG_NAME:
            return UntrustedCertificateError("it was issued for another host")
        case ssl.SSLCertVerificationError():
            return UntrustedCertificateError(error.verify_message.rstrip("."))
        case ssl.SSLError():
            return ServiceRequestError("the TLS connection failed")
        case socket.gaierror():
            return ServiceRequestError("the host name cannot be resolved")
        case OSError(errno=int(number)):
            return ServiceRequestError(f"the connection failed ({os.strerror(number)})")
        case _:
            return ServiceRequestError("the connection ended without a valid response")
