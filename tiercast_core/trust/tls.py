"""Builds the TLS contexts for connections between servers and for HTTPS, and identifies the peer of a connection.

Invariants:

- On a connection between servers, both ends present a certificate from the cluster's own CA.
- An expired certificate is accepted and reported, because only revocation makes an identity invalid. The caller
  must check the trust bundle for revocations.
"""

import os
import ssl
from collections.abc import Iterable

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tiercast import errors
from tiercast_core import names
from tiercast_core.support import syscalls
from tiercast_core.trust import authority, certificates, peers

NO_CHECK_TIME = ssl.VerifyFlags(0x200000)  # X509_V_FLAG_NO_CHECK_TIME; Python has no name for it
_PAD_CLIENT_HELLO = 0x10  # SSL_OP_TLSEXT_PADDING, a workaround for old load balancers that terminate TLS


def server_context(identity: authority.Identity, roots: Iterable[bytes] = ()) -> ssl.SSLContext:
    """Return the TLS context for a parent. `roots` are the trusted CAs; the default is the identity's own CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0  # a resumed session would show the certificate of an earlier connection
    return _configure_mutual_tls(context, identity, roots)


def client_context(identity: authority.Identity, roots: Iterable[bytes] = ()) -> ssl.SSLContext:
    """Return the TLS context for a child. Host names are not checked, because certificates identify servers by id
    (see `peer_identity`).
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.options &= ~_PAD_CLIENT_HELLO  # saves 240 bytes of every connection on a slow line
    return _configure_mutual_tls(context, identity, roots)


def join_server_context(identity: authority.Identity) -> ssl.SSLContext:
    """Return the TLS context for the join endpoint. The context presents this server's certificate, and does not
    request a client certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0
    use_certificate(context, identity.cert_pem, identity.key_pem)
    return context


def join_client_context() -> ssl.SSLContext:
    """Return a non-verifying TLS context for a joining machine, which knows the CA only by its fingerprint.

    The caller must verify the server's certificate itself before it sends anything.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def https_context(cert_pem: bytes, key_pem: bytes) -> ssl.SSLContext:
    """Return the TLS context for HTTPS, where clients authenticate with a token instead of a certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    renew_https(context, cert_pem, key_pem)
    return context


def renew_https(context: ssl.SSLContext, cert_pem: bytes, key_pem: bytes) -> None:
    """Replace the HTTPS certificate for new connections. Open connections keep the previous certificate."""
    use_certificate(context, cert_pem, key_pem)


def peer_identity(peer: ssl.SSLObject, cluster: names.ClusterId, wall_s: float) -> peers.PeerIdentity:
    """Return the peer's identity after a completed handshake. Raises `IdentityError` if the peer has no
    certificate of this cluster.
    """
    return identity_from_der(peer.getpeercert(True), cluster, wall_s)


def identity_from_der(der: bytes | None, cluster: names.ClusterId, wall_s: float) -> peers.PeerIdentity:
    """Return the identity of the server in a certificate (DER) that TLS has already verified. `wall_s` is the
    current Unix time, and is used only to set the `expired` flag.

    Raises `IdentityError` if the certificate is unreadable or belongs to another cluster.
    """
    if der is None:
        raise errors.IdentityError("the peer did not present a certificate")
    try:
        certificate = x509.load_der_x509_certificate(der)
        found_cluster, server_id = certificates.server_identity(certificate)
        key = certificates.key_digest(certificate.public_key())
        issuer = certificates.issuer_id(certificate)
    except certificates.UNREADABLE as error:
        raise errors.IdentityError("the peer's certificate cannot be read") from error
    if found_cluster != cluster:
        raise errors.IdentityError(f"the peer belongs to another cluster: {found_cluster} (expected {cluster})")
    expired = certificate.not_valid_after_utc.timestamp() < wall_s
    return peers.PeerIdentity(server_id, found_cluster, expired, key, issuer)


def identity_from_pem(pem: bytes, cluster: names.ClusterId, wall_s: float) -> peers.PeerIdentity:
    """Return the server that a PEM certificate identifies; see `identity_from_der`. Raises `IdentityError` if the
    certificate is unreadable or belongs to another cluster.
    """
    try:
        der = x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.DER)
    except certificates.UNREADABLE as error:
        raise errors.IdentityError("the peer did not present a readable certificate") from error
    return identity_from_der(der, cluster, wall_s)


def _configure_mutual_tls(
    context: ssl.SSLContext, identity: authority.Identity, roots: Iterable[bytes]
) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= NO_CHECK_TIME
    for root in dict.fromkeys(list(roots) or [identity.ca_pem]):
        context.load_verify_locations(cadata=root.decode("ascii"))
    use_certificate(context, identity.cert_pem, identity.key_pem)
    return context


def use_certificate(context: ssl.SSLContext, cert_pem: bytes, key_pem: bytes) -> None:
    """Load a certificate and its key into the context.

    `load_cert_chain` accepts only paths, so an anonymous in-memory file is used to keep the key off the disk.
    """
    descriptor = syscalls.memfd_create("tiercast-identity")
    try:
        os.write(descriptor, cert_pem + b"\n" + key_pem)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
