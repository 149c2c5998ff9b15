"""A certificate of one's own for browsers: files on the server of a `ws` role, beside the cluster's certificate.

Laws: a client that asks by a name of that certificate is shown it, every other client the cluster's, which contexts pin;
files that were renewed are taken without a restart; files that cannot be used leave what was read before, and say why.
"""

import pathlib
import ssl

import msgspec
from cryptography import x509

from coordinator.config import core_params
from coordinator.support import redaction
from coordinator.trust import certificates, tls

_UNUSABLE = (OSError, ValueError, x509.ExtensionNotFound)  # an SSLError is an OSError


class _Read(msgspec.Struct, frozen=True):
    names: frozenset[str]
    until: float
    context: ssl.SSLContext


class OwnCertificate:
    """See the module."""

    def __init__(self) -> None:
        self._seen: tuple[bytes, bytes] = b"", b""
        self._read: _Read | None = None

    def look(self, params: core_params.WsParams) -> str:
        """Read the files that `params` names, if there are any; why they cannot be used, or nothing."""
        if not params.certificate:
            self._seen, self._read = (b"", b""), None
            return ""
        try:
            pair = (
                pathlib.Path(params.certificate).read_bytes(),
                pathlib.Path(params.certificate_key).read_bytes(),
            )
            if pair != self._seen:
                self._read = _Read(
                    _names(pair[0]), certificates.validity(pair[0])[1], tls.https_context(*pair)
                )
                self._seen = pair
        except _UNUSABLE as wrong:
            return f"{params.certificate} with {params.certificate_key}: {redaction.reason(wrong)}"
        return ""

    @property
    def until(self) -> float | None:
        """When what was read last expires, in seconds since 1970."""
        return None if self._read is None else self._read.until

    def choose(self, connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
        """What `SSLContext.sni_callback` calls with the name that a client asks by; addresses are never told."""
        held = self._read
        if held is None or name is None:
            return
        request = name.lower().rstrip(".")
        if request in held.names or f"*.{request.partition('.')[2]}" in held.names:
            connection.context = held.context


def _names(pem: bytes) -> frozenset[str]:
    result = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(
        x509.SubjectAlternativeName
    )
    return frozenset(name.lower() for name in result.value.get_values_for_type(x509.DNSName))
