"""Builds and parses the cluster's X.509 certificates: the root CA, and the certificates of servers, web roles and
API clients.

This module has no file access and no policy. The module `authority` decides who gets a certificate.

Invariants:

- A server's certificate has the server's random id in its subject. It also has one URI that contains the cluster id
  and the server id.
- An HTTPS certificate has no such URI and is not valid for client authentication, so it cannot act as a server
  identity.
"""

import datetime as dt
import hashlib
import ipaddress
import re
from collections.abc import Sequence

import msgspec
from cryptography import exceptions, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import oid

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.support import dns_names
from tiercast_core.trust import peers

SCHEME = "tiercast"
CERTIFICATE_DAYS = 365  # renewed at half; past its end it still receives, acks and renews
ROOT_DAYS = 365 * 20  # an expired certificate is still accepted inside the cluster, so this concerns foreign tools only
BACKDATED_S = 86_400.0  # a client whose clock is hours behind must not find a fresh web certificate "not yet valid"

_ID = re.compile(r"[A-Za-z0-9._-]{1,64}")  # no space: the peer of a Unix socket is called `process N`

_TOKEN = "/token/"  # noqa: S105 no id holds a slash, so that no server is called like a token
UNREADABLE = (ValueError, TypeError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm)
"""The exceptions that the `cryptography` library raises for invalid keys and certificates."""
_UNREADABLE_NAMES = (x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, *UNREADABLE)

_Extensions = list[tuple[x509.ExtensionType, bool]]


class Validity(msgspec.Struct, frozen=True):
    """The start of a certificate's validity, and its length in days."""

    wall_s: float
    days: float = CERTIFICATE_DAYS


class Issuer(msgspec.Struct, frozen=True):
    """A CA's root certificate and private key, both in PEM format."""

    key_pem: bytes
    ca_pem: bytes

    def __repr__(self) -> str:
        return "Issuer()"


def new_key() -> bytes:
    """Generate an ECDSA P-256 private key, and return it as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def public_pem(key_pem: bytes) -> bytes:
    """Return the public key (PEM) of a private key, for use in a certificate request."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return private_key(key_pem).public_key().public_bytes(serialization.Encoding.PEM, form)


def key_digest(key: object) -> str:
    """Return the hexadecimal sha256 of a public key's DER form, as used in membership records. Raises
    `IdentityError` if the key is not ECDSA P-256.
    """
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise errors.IdentityError("the public key has an unsupported type; it must be an ECDSA P-256 key")
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return hashlib.sha256(key.public_bytes(serialization.Encoding.DER, form)).hexdigest()


def signing_request(key_pem: bytes, common: str) -> bytes:
    """Return a certificate signing request (PKCS #10, PEM), which contains the public key and is signed with the
    private key.
    """
    builder = x509.CertificateSigningRequestBuilder().subject_name(_name(common))
    return builder.sign(private_key(key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def create_root(cluster: names.ClusterId, wall_s: float) -> Issuer:
    """Create a root CA for this cluster. `wall_s` is the current Unix time, from which the validity is calculated.

    The certificate has no path length limit, because Go, GnuTLS and Firefox count cross-certificates against that
    limit, although RFC 5280 does not.
    """
    key_pem = new_key()
    name = _name(f"{SCHEME} {cluster}")
    return Issuer(key_pem, _self_signed(_builder_with_validity(wall_s, ROOT_DAYS), name, private_key(key_pem)))


def without_path_limit(issuer: Issuer) -> bytes:
    """Return the root certificate (PEM) without a path length limit, so that every TLS client can still use it
    after a CA rotation.

    If the existing certificate has such a limit, it is reissued with the same key.
    """
    old = x509.load_pem_x509_certificate(issuer.ca_pem)
    if old.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length is None:
        return issuer.ca_pem
    builder = (
        x509.CertificateBuilder()
        .serial_number(x509.random_serial_number())
        .not_valid_before(old.not_valid_before_utc)
        .not_valid_after(old.not_valid_after_utc)
    )
    return _self_signed(builder, old.subject, private_key(issuer.key_pem))


def cross_sign(old: Issuer, new: Issuer, wall_s: float) -> bytes:
    """Return a cross-certificate (PEM) in which the old root CA signs the new root CA. With this certificate, a
    client that trusts only the old CA also accepts the new CA.

    Both CAs have the same name, so the cross-certificate is self-issued (RFC 5280 section 3.2) and does not count
    towards the path length.
    """
    successor = x509.load_pem_x509_certificate(new.ca_pem)
    root_name = x509.load_pem_x509_certificate(old.ca_pem).subject
    key = private_key(old.key_pem)
    extensions: _Extensions = [
        (x509.BasicConstraints(ca=True, path_length=None), True),
        (_usage(ca=True), True),
        (x509.SubjectKeyIdentifier.from_public_key(private_key(new.key_pem).public_key()), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False),
    ]
    builder = _builder_with_validity(wall_s, ROOT_DAYS).subject_name(successor.subject).issuer_name(root_name)
    return _sign(builder.public_key(private_key(new.key_pem).public_key()), extensions, key)


def issue_server(
    issuer: Issuer, cluster: names.ClusterId, server_id: names.ServerId, public: bytes, wall_s: float
) -> bytes:
    """Issue a certificate (PEM) for a server's public key (PEM), valid for both TLS client and server
    authentication.

    Raises `IdentityError` if the key is not ECDSA P-256.
    """
    uri = x509.UniformResourceIdentifier(f"{SCHEME}:{cluster}/{server_id}")
    purposes = [oid.ExtendedKeyUsageOID.CLIENT_AUTH, oid.ExtendedKeyUsageOID.SERVER_AUTH]
    extensions: _Extensions = [
        (x509.SubjectAlternativeName([uri]), False),
        (x509.ExtendedKeyUsage(purposes), False),
    ]
    return _issue_leaf_certificate(issuer, _name(server_id), public, extensions, Validity(wall_s))


def issue_https(
    issuer: Issuer, public: bytes, addresses: Sequence[str], host_names: Sequence[str], wall_s: float
) -> bytes:
    """Issue an HTTPS certificate (PEM) for these addresses, which may be DNS names, and host names.

    Raises `IdentityError` if the key is not ECDSA P-256, or `ValueError` if an address is invalid.
    """
    host_names = [*host_names, *filter(dns_names.is_name, addresses)]
    result: list[x509.GeneralName] = [
        x509.IPAddress(ipaddress.ip_address(address)) for address in addresses if not dns_names.is_name(address)
    ]
    result += [x509.DNSName(name) for name in dns_names.with_aliases(host_names)]
    extensions: _Extensions = [
        (x509.SubjectAlternativeName(result), False),
        (x509.ExtendedKeyUsage([oid.ExtendedKeyUsageOID.SERVER_AUTH]), False),
    ]
    return _issue_leaf_certificate(issuer, _name(f"{SCHEME} web"), public, extensions, Validity(wall_s))


def issue_token_certificate(
    issuer: Issuer,
    program: peers.TokenCertIdentity,
    name: str,
    public: bytes,
    span: Validity,
) -> bytes:
    """Issue a client certificate (PEM) that a program can present instead of an API token. `name` is the name of
    the user who owns the token. It is the organizational unit of the subject.

    Raises `IdentityError` if the key is not ECDSA P-256.
    """
    # `etcd grpc-proxy` rejects a client certificate that has a common name.
    subject = x509.Name([x509.NameAttribute(oid.NameOID.ORGANIZATIONAL_UNIT_NAME, name)])
    uri = x509.UniformResourceIdentifier(f"{SCHEME}:{program.cluster}{_TOKEN}{program.token}/{program.mark}")
    extensions: _Extensions = [
        (x509.SubjectAlternativeName([uri]), False),
        (x509.ExtendedKeyUsage([oid.ExtendedKeyUsageOID.CLIENT_AUTH]), False),
    ]
    return _issue_leaf_certificate(issuer, subject, public, extensions, span)


def program_identity(certificate: x509.Certificate) -> peers.TokenCertIdentity | None:
    """Return the identity of the API token for which a client certificate was issued, or None if the certificate
    was not issued for a token.
    """
    try:
        alternative = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = alternative.get_values_for_type(x509.UniformResourceIdentifier)
    except _UNREADABLE_NAMES:
        return None
    cluster, token, rest = (uris[0] if len(uris) == 1 else "").removeprefix(f"{SCHEME}:").partition(_TOKEN)
    identifier, _, mark = rest.partition("/")
    if not token or not _ID.fullmatch(cluster) or not _ID.fullmatch(identifier):
        return None
    return peers.TokenCertIdentity(identifier, names.ClusterId(cluster), issuer_id(certificate), mark)


def server_identity(certificate: x509.Certificate) -> tuple[names.ClusterId, names.ServerId]:
    """Return the cluster id and the server id from a server's certificate. Raises `IdentityError` if the
    certificate does not contain these ids.
    """
    try:
        alternative = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = alternative.get_values_for_type(x509.UniformResourceIdentifier)
        common = [str(part.value) for part in certificate.subject.get_attributes_for_oid(oid.NameOID.COMMON_NAME)]
    except _UNREADABLE_NAMES as error:
        raise errors.IdentityError(
            "the certificate does not identify a server: its subject or its alternative names are missing or unreadable"
        ) from error
    if len(uris) != 1 or len(common) != 1 or not uris[0].startswith(f"{SCHEME}:"):
        raise errors.IdentityError(
            "the certificate does not identify a server: it must have exactly one common name and one Tiercast URI"
        )
    cluster, _, server_id = uris[0].removeprefix(f"{SCHEME}:").partition("/")
    if not _ID.fullmatch(cluster) or not _ID.fullmatch(server_id) or common[0] != server_id:
        raise errors.IdentityError(
            "the certificate does not identify a server: its URI is malformed or does not match its common name"
        )
    return names.ClusterId(cluster), names.ServerId(server_id)


def ca_key_identifier(ca_pem: bytes) -> str:
    """Return a CA's key identifier. Certificates refer to their CA by this identifier, because all CAs of a
    cluster have the same name.

    Raises `x509.ExtensionNotFound` or one of `UNREADABLE`.
    """
    extensions = x509.load_pem_x509_certificate(ca_pem).extensions
    return extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()


def issuer_id(certificate: x509.Certificate) -> str:
    """Return the key identifier of the CA that issued a certificate, or an empty string if the certificate has
    none. The result can be trusted only after the certificate chain has been verified.
    """
    try:
        authority_key_identifier = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    except (x509.ExtensionNotFound, x509.DuplicateExtension, *UNREADABLE):
        return ""
    return (authority_key_identifier.key_identifier or b"").hex()


def is_signed_by(cert_pem: bytes, ca_pem: bytes) -> bool:
    """Return whether the CA `ca_pem` signed the certificate. If the data cannot be parsed, this may raise one of
    the exception types in `UNREADABLE`.
    """
    try:
        certificate = x509.load_pem_x509_certificate(cert_pem)
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca_pem))
    except exceptions.InvalidSignature, ValueError:  # the latter if the subject names differ
        return False
    return True


def verify_identity(key_pem: bytes, cert_pem: bytes, ca_pem: bytes) -> tuple[names.ClusterId, names.ServerId]:
    """Check that a private key, a server certificate and a CA certificate belong together, and return the cluster
    id and the server id. Raises `DamagedError` if the three do not belong together.
    """
    try:
        certificate = x509.load_pem_x509_certificate(cert_pem)
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca_pem))
        ids = server_identity(certificate)
        keys_match = certificate.public_key() == private_key(key_pem).public_key()
    except exceptions.InvalidSignature as error:
        raise errors.DamagedError("the server's certificate was not issued by the CA that is stored with it") from error
    except (*UNREADABLE, errors.IdentityError) as error:
        raise errors.DamagedError(
            f"the server's certificate, private key or CA certificate cannot be read: {redaction.reason(error)}"
        ) from error
    if not keys_match:
        raise errors.DamagedError("the server's private key does not match its certificate")
    return ids


def validity(cert_pem: bytes) -> tuple[float, float]:
    """Return the start and end of a certificate's validity as Unix times. If `cert_pem` is a chain, its first
    certificate is used.
    """
    certificate = x509.load_pem_x509_certificate(cert_pem)
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def earliest_issue_time(cert_pem: bytes) -> float:
    """Return the earliest Unix time at which the certificate can have been issued. If a machine's clock shows an
    earlier time, the clock is slow.
    """
    return x509.load_pem_x509_certificate(cert_pem).not_valid_before_utc.timestamp()


def _issue_leaf_certificate(
    issuer: Issuer, subject: x509.Name, public: bytes, extensions: _Extensions, span: Validity
) -> bytes:
    key = public_key(public)
    ca = x509.load_pem_x509_certificate(issuer.ca_pem)
    ca_key = private_key(issuer.key_pem)
    usual: _Extensions = [
        (x509.BasicConstraints(ca=False, path_length=None), True),
        (_usage(ca=False), True),
        (x509.SubjectKeyIdentifier.from_public_key(key), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), False),
    ]
    builder = (
        _builder_with_validity(span.wall_s, span.days).subject_name(subject).issuer_name(ca.subject).public_key(key)
    )
    return _sign(builder, usual + extensions, ca_key)


def _self_signed(builder: x509.CertificateBuilder, name: x509.Name, key: ec.EllipticCurvePrivateKey) -> bytes:
    extensions: _Extensions = [
        (x509.BasicConstraints(ca=True, path_length=None), True),
        (_usage(ca=True), True),
        (x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False),
    ]
    return _sign(builder.subject_name(name).issuer_name(name).public_key(key.public_key()), extensions, key)


def _builder_with_validity(wall_s: float, days: float) -> x509.CertificateBuilder:
    start = dt.datetime.fromtimestamp(wall_s, dt.UTC)
    return (
        x509.CertificateBuilder()
        .serial_number(x509.random_serial_number())
        .not_valid_before(start - dt.timedelta(seconds=BACKDATED_S))
        .not_valid_after(start + dt.timedelta(days=days))
    )


def _sign(builder: x509.CertificateBuilder, extensions: _Extensions, key: ec.EllipticCurvePrivateKey) -> bytes:
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _usage(*, ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not ca,
        key_cert_sign=ca,
        crl_sign=ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, common)])


def private_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Load a private key from PEM. Raises `IdentityError` if the key is not an ECDSA key, and `ValueError` if the
    data is not a key.
    """
    key = serialization.load_pem_private_key(pem, password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise errors.IdentityError("the private key has an unsupported type; it must be an ECDSA P-256 key")
    return key


def public_key(pem: bytes) -> ec.EllipticCurvePublicKey:
    """Load a public key. Raises `IdentityError` if it is not ECDSA P-256."""
    try:
        key = serialization.load_pem_public_key(pem)
    except UNREADABLE as error:
        raise errors.IdentityError("the public key is not a valid key in PEM format") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise errors.IdentityError("the public key has an unsupported type; it must be an ECDSA P-256 key")
    return key
