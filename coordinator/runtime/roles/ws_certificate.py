"""Obtains, saves and renews the HTTPS certificate of a `ws` role, or of the etcd port of an `ic` role.

If this server has the authority keys, the certificate is issued locally. Otherwise the coordinator issues it. All
CAs of a cluster have the same name, so a certificate's issuer is identified by the signature.

Invariants:

- The private key is generated on this server and never leaves it.
- A valid certificate is reused after a restart, so the role can serve without the coordinator.
- The certificate is renewed halfway through its lifetime, when the server's address changes, and when the server's
  own identity certificate comes from a different CA.
"""

import ipaddress
from collections.abc import Sequence

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from coordinator.runtime import server_state
from coordinator.servers import https_terms
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects, role
from tiercast_core.document import expansion, model
from tiercast_core.hop import mic_client, parent_requests
from tiercast_core.host import disk, logs, machine_addresses
from tiercast_core.propagation import operations, site_reader
from tiercast_core.trust import authority, certificates

KEY_FILE, CERTIFICATE_FILE = "https.key", "https.pem"

_LOG = logs.Log("ws")


class CertKeyPair(msgspec.Struct, frozen=True):
    """A certificate and its private key, both in PEM format."""

    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "Pair()"

    @property
    def validity(self) -> tuple[float, float]:
        """Return the start and end of the certificate's validity as Unix times."""
        return certificates.validity(self.certificate)

    def covers(self, addresses: Sequence[str], host_names: Sequence[str] = ()) -> bool:
        """Return whether the certificate is valid for all these addresses and host names."""
        parsed = x509.load_pem_x509_certificate(self.certificate)
        alt_names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        has_names = set(host_names) <= set(alt_names.get_values_for_type(x509.DNSName))
        return has_names and {ipaddress.ip_address(item) for item in addresses} <= set(
            alt_names.get_values_for_type(x509.IPAddress)
        )

    def is_in_first_half_of_life(self, wall: float) -> bool:
        """Return whether the certificate is in the first half of its lifetime."""
        begin, end = self.validity
        return begin <= wall < (begin + end) / 2

    def is_valid_at(self, wall: float) -> bool:
        begin, end = self.validity
        return begin <= wall < end


class CertificateManager:
    """Obtains, saves and renews the HTTPS certificate of one role."""

    def __init__(
        self,
        context: role.Context,
        local_state: server_state.ServerState,
        link: mic_client.Upstream | parent_requests.PendingRequests,
    ) -> None:
        self._context = context
        self._local_state = local_state
        self._link = link
        self._disk: effects.Disk = disk.DirectoryDisk(context.state_directory)

    @property
    def addresses(self) -> list[str]:
        """Return this server's addresses, according to the document that it has accepted. For `auto` or a DNS name,
        only a server that issues its own certificate can list the addresses that it has now.
        """
        document = accepted_document(self._context)
        known = () if document is None else https_terms.addresses(document, self._context.server)
        listening = self._context.address
        is_own_issuer = listening == expansion.ANY_ADDRESS and self._load_authority() is not None
        result = dict.fromkeys((*(machine_addresses.reaching(listening) if is_own_issuer else (listening,)), *known))
        return [item for item in result if _is_address(item) and item != expansion.ANY_ADDRESS]

    @property
    def _public_names(self) -> tuple[str, ...]:
        return https_terms.public_names(accepted_document(self._context), self._context.server)

    def load_saved(self) -> CertKeyPair | None:
        """Return the certificate and key that are saved on disk, or None if they are missing or no longer valid."""
        key, certificate = self._disk.read(KEY_FILE), self._disk.read(CERTIFICATE_FILE)
        if key is None or certificate is None:
            return None
        pair = CertKeyPair(certificate, key)
        try:
            key_matches = certificates.public_pem(key) == _public_key_pem(certificate)
            is_valid = (
                key_matches and self._has_trusted_issuer(certificate) and pair.is_valid_at(self._context.clock.wall())
            )
            return pair if is_valid and pair.covers(self.addresses) else None
        except (ValueError, x509.ExtensionNotFound, errors.TiercastError) as error:
            _LOG.warning("cannot use the saved HTTPS certificate", reason=redaction.reason(error))
            return None

    def _has_trusted_issuer(self, certificate: bytes) -> bool:
        """Return whether a currently trusted CA issued the certificate. The check is needed because the
        certificate may have been copied from another system. Parsing errors are propagated.
        """
        return any(certificates.is_signed_by(certificate, root) for root in self._local_state.own.roots)

    def _load_authority(self) -> authority.Authority | None:
        try:
            return authority.Authority.load(self._local_state.root)
        except errors.NotFoundError:
            return None

    def issue_locally(self) -> CertKeyPair | None:
        """Issue a certificate locally, or return None if this server's authority keys are missing or out of date."""
        authority_keys = self._load_authority()
        if authority_keys is None or authority_keys.ca_pem.strip() != self._local_state.own.roots[-1].strip():
            return None
        key = certificates.new_key()
        wall = self._context.clock.wall()
        host_names = [self._context.server, "localhost", *self._public_names]
        certificate_pem = authority.issue_https(
            authority_keys, certificates.public_pem(key), self.addresses, host_names, wall
        )
        return self._save(CertKeyPair(certificate_pem, key))

    async def request(self) -> CertKeyPair:
        """Request a certificate from the coordinator. Raises `TiercastError` if no valid certificate is issued."""
        key = certificates.new_key()
        request = certificates.signing_request(key, self._context.server).decode()
        code, data = await self._link.ask(
            operations.WS_CERTIFICATE.name, msgspec.json.encode(https_terms.CertificateRequest(request))
        )
        if code:
            raise errors.NoCoordinatorError(f"the coordinator did not issue an HTTPS certificate (error code {code})")
        try:
            issued = msgspec.json.decode(data, type=https_terms.Issued)
            certificate_pem = issued.certificate_pem.encode()
            if _public_key_pem(certificate_pem) != certificates.public_pem(key):
                raise errors.ProtocolError(
                    "the coordinator issued an HTTPS certificate that does not match the key in the request"
                )
        except (msgspec.DecodeError, ValueError) as error:
            raise errors.ProtocolError(
                f"cannot read the HTTPS certificate from the coordinator: {redaction.reason(error)}"
            ) from error
        return self._save(CertKeyPair(certificate_pem, key))

    def _save(self, pair: CertKeyPair) -> CertKeyPair:
        """Save the private key and then the certificate to disk. If the process crashes between the two writes, the
        files do not match and are ignored at the next start.
        """
        try:
            self._disk.write(KEY_FILE, pair.key)
            self._disk.write(CERTIFICATE_FILE, pair.certificate)
        except OSError as error:
            _LOG.warning(
                "cannot save the HTTPS certificate", reason=redaction.reason(error)
            )  # after an error it is only lost at the next start
        return pair

    def needs_renewal(self, pair: CertKeyPair) -> bool:
        """Return whether the certificate must be replaced."""
        is_from_current_ca = certificates.is_signed_by(pair.certificate, self._local_state.own.identity.ca_pem)
        return (
            not is_from_current_ca
            or not pair.is_in_first_half_of_life(self._context.clock.wall())
            or not pair.covers(self.addresses, self._public_names)
        )


def accepted_document(context: role.Context) -> model.Document | None:
    """Return this site's excerpt of the configuration document that this server has accepted."""
    body = context.view().body
    return site_reader.read(body, context.server).document if body else None


def _public_key_pem(certificate: bytes) -> bytes:
    key = x509.load_pem_x509_certificate(certificate).public_key()
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.PEM, form)


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True
