"""Lets a web role or an etcd port serve an operator-supplied certificate, in addition to the cluster's certificate.

Invariants:

- A client receives the operator's certificate if it requests one of that certificate's host names (SNI).
- Every other client receives the cluster's certificate, which CLI contexts pin.
- Renewed certificate files are loaded without a restart.
- If the files are unusable, the previous certificate stays in use and the reason is reported.
"""

import datetime as dt
import pathlib
import ssl

import msgspec
from cryptography import x509

from tiercast.common import redaction
from tiercast_core.document import core_params
from tiercast_core.trust import certificates, tls

EXPIRY_WARNING_S = 14 * 86400.0  # ACME clients renew a certificate 30 days before its end
_UNUSABLE = (OSError, ValueError, x509.ExtensionNotFound)  # an SSLError is an OSError


class _LoadedCertificate(msgspec.Struct, frozen=True):
    names: frozenset[str]
    until: float
    context: ssl.SSLContext


class OwnCertificate:
    """The operator-supplied certificate that was last loaded successfully."""

    def __init__(self) -> None:
        self._seen: tuple[bytes, bytes] = b"", b""
        self._read: _LoadedCertificate | None = None

    def reload(self, params: core_params.WsParams | core_params.MicParams) -> str:
        """Reload the certificate files named in `params`. Return an empty string on success, or the reason why the
        files are unusable.
        """
        if not params.certificate:
            self._seen, self._read = (b"", b""), None
            return ""
        try:
            pair = (
                pathlib.Path(params.certificate).read_bytes(),
                pathlib.Path(params.certificate_key).read_bytes(),
            )
            if pair != self._seen:
                self._read = _LoadedCertificate(
                    _certificate_host_names(pair[0]),
                    certificates.validity(pair[0])[1],
                    tls.https_context(*pair),
                )
                self._seen = pair
        except _UNUSABLE as error:
            return f"{params.certificate} with {params.certificate_key}: {redaction.reason(error)}"
        return ""

    @property
    def expires_at(self) -> float | None:
        """Return the Unix time at which the loaded certificate expires, or None if none is loaded."""
        return None if self._read is None else self._read.until

    def expiry_warning(self, wall: float) -> str:
        """Return a warning if the loaded certificate expires soon, and otherwise an empty string."""
        if self._read is None or self._read.until >= wall + EXPIRY_WARNING_S:
            return ""
        return f"its HTTPS certificate is valid until {dt.datetime.fromtimestamp(self._read.until, dt.UTC):%Y-%m-%d}"

    def pair_for_host(self, name: str | None) -> tuple[bytes, bytes] | None:
        """Return the certificate and its key in PEM format if they are for this host name."""
        if self._read is None or name is None:
            return None
        host_name = name.lower().rstrip(".")
        return None if self._read.names.isdisjoint((host_name, f"*.{host_name.partition('.')[2]}")) else self._seen

    def select_for_host(self, connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
        """Select the certificate for the host name that a TLS client requested. The method is used as
        `SSLContext.sni_callback`. A client that connects by IP address sends no host name, and receives the
        cluster's certificate.
        """
        if self._read is not None and self.pair_for_host(name):
            connection.context = self._read.context


def _certificate_host_names(pem: bytes) -> frozenset[str]:
    result = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return frozenset(name.lower() for name in result.value.get_values_for_type(x509.DNSName))
