"""Identifies the callers of the etcd API by their client certificates. TLS has already verified the certificate
chain.

A certificate belongs either to a server of this cluster or to a program. A program's certificate is tied to an API
token and has the token's permissions. Every request checks that the certificate's server is still a member of the
cluster, or that the certificate's token still exists.
"""

import functools
import ssl
from typing import Any, Final

from cryptography import x509

from coordinator.api.etcd import refusals
from coordinator.auth import accounts
from coordinator.keyspace import key_access
from coordinator.request import context as request_context
from coordinator.state import token_table
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import certificates, peers, tls, tokens

AUTH_PROPERTY: Final = "x509_pem_cert"
"""The property of gRPC's auth context that holds the client certificate."""
PLAIN_CONTEXT: Final = {"transport_security_type": [b"insecure"]}
"""The auth context of a connection to the plain-text port."""
PARSED: Final = 4096  # certificates in the cache


class ClientCertificateChecker:
    """Checks the client certificates of etcd API callers. If `required` is false, certificates are ignored and a
    token alone authenticates the caller.
    """

    def __init__(self, ctx: request_context.RequestContext, *, required: bool = True) -> None:
        self.required = required
        self._at = ctx
        self._parsed: dict[bytes, peers.PeerIdentity | peers.TokenCertIdentity] = {}
        self._accepted: tuple[object, object] = None, None
        """The server identity and the (immutable) membership records of the last successful check. A check with the
        same two objects is skipped.
        """

    async def token_id(self, context: Any) -> str:
        """Return the id of the token that the certificate represents, or an empty string for a server's
        certificate. Raises `IdentityError` if the certificate belongs to another cluster, and `NotAllowedError`
        if its server or token is no longer valid.
        """
        if identifier := self.unverified_token_id(context):
            await self.check_token(identifier)
        return identifier

    def unverified_token_id(self, context: Any) -> str:
        """Return the ID of the token that the caller's certificate represents, or an empty string for a server's
        certificate. Unlike `token_id`, this method does not check that the token is still valid.
        """
        if not self.required or is_plain(context):
            return ""
        pems = context.auth_context().get(AUTH_PROPERTY, ())
        identity = self._read(pems[0] if pems else b"")
        if isinstance(identity, peers.TokenCertIdentity):
            self._check_issuer(identity.issuer, f"token {identity.token}")
            self._at.component(token_table.TokenTable).seen_certificates.add(identity.token)
            return identity.token
        self._check_server(identity)
        return ""

    def server_name(self, pem: bytes) -> str:
        """Return the name of the server that owns a certificate, or an empty string for a program's certificate. Raises
        the same errors as `token_id`.
        """
        if isinstance(identity := self._read(pem), peers.TokenCertIdentity):
            return ""
        self._check_server(identity)
        return self._at.state.content.admissions[identity.server_id].content.name

    def _read(self, pem: bytes) -> peers.PeerIdentity | peers.TokenCertIdentity:
        if pem not in self._parsed:
            if len(self._parsed) >= PARSED:
                self._parsed.clear()
            self._parsed[pem] = identify_owner(pem, self._at.deps.cluster, self._at.clock.wall())
        return self._parsed[pem]

    async def check_token(self, identifier: str) -> None:
        """Raise `NotAllowedError` if the token behind a client certificate is no longer valid. The error is not an
        authentication error, because etcd clients retry indefinitely after an authentication error.
        """
        try:
            await accounts.of_certificate(self._at.store, identifier, self._at.clock.wall())
        except errors.UnauthenticatedError as error:
            raise errors.NotAllowedError(f"{error.message} (token {identifier})") from error

    def _check_server(self, identity: peers.PeerIdentity) -> None:
        content, server = self._at.state.content, identity.server_id
        if self._accepted[0] is identity and self._accepted[1] is content:
            return
        admission = content.admissions.get(server)
        is_member = admission is not None and admission.content.state is not objects.AdmissionState.EXPELLED
        if admission is None or not is_member or server in content.trust.content.revoked:
            raise errors.NotAllowedError(f"server {server} is not a member of this system")
        if not admission.content.accepts_key(identity.key):
            raise errors.NotAllowedError(
                f"the client certificate's key does not match the membership record of server {server}"
            )
        self._check_issuer(identity.issuer, f"server {server}")
        self._accepted = identity, content

    def _check_issuer(self, issuer: str, owner: str) -> None:
        check_issuer(issuer, self._at.state.content.trust.content.roots, owner)


def is_plain(context: Any) -> bool:
    """Return whether a call has arrived without TLS, in which case its token alone authenticates the caller."""
    return context.auth_context() is PLAIN_CONTEXT


def check_plain_token(person: accounts.Person) -> None:
    """Raise `NotAllowedError` unless a token is limited to keys. Whoever overhears it can use it for the whole API."""
    if {scope.area for scope in person.scopes} != {key_access.AREA}:
        raise refusals.ExposedTokenError(
            "the plain-text port accepts only tokens that are limited to keys; create one with `tiercast admin token "
            f"create NAME --scope kv:PREFIX/:rw`, and revoke the token {person.token} if it may have been overheard"
        )


def needs_own_check(certified: str, token: str) -> bool:
    """Return whether the token of a certificate, which has the id `certified`, differs from the request's token."""
    return bool(certified and token) and tokens.public_id(token) != certified


def auth_context(session: ssl.SSLObject | None) -> dict[str, list[bytes]]:
    """Return the auth context of a TLS connection, which holds the client certificate if there is one."""
    certificate = None if session is None else session.getpeercert(binary_form=True)
    return {AUTH_PROPERTY: [ssl.DER_cert_to_PEM_cert(certificate).encode()]} if certificate else {}


def check_issuer(issuer: str, roots: tuple[bytes, ...], owner: str) -> None:
    """Raise `NotAllowedError` unless the CA that issued a client certificate is one of the trusted `roots`. `owner`
    names the certificate's owner in the message.
    """
    if issuer not in _trusted_ca_ids(roots):
        raise errors.NotAllowedError(
            f"the certificate of {owner} was issued by a retired CA, which is no longer trusted"
        )


def identify_owner(pem: bytes, cluster: names.ClusterId, wall: float) -> peers.PeerIdentity | peers.TokenCertIdentity:
    """Return the owner of a certificate. Raises `IdentityError` if the certificate belongs to another cluster."""
    try:
        program = certificates.program_identity(x509.load_pem_x509_certificate(pem))
    except certificates.UNREADABLE:
        program = None
    if program is None:
        return tls.identity_from_pem(pem, cluster, wall)
    if program.cluster != cluster:
        raise errors.IdentityError(f"the client certificate belongs to another cluster ({program.cluster})")
    return program


@functools.lru_cache(maxsize=4)
def _trusted_ca_ids(roots: tuple[bytes, ...]) -> frozenset[str]:
    """Return the IDs of the trusted CAs, given their certificates (`roots`). The coordinator issues every
    certificate itself, so it knows all valid CAs.
    """
    return frozenset(certificates.ca_key_identifier(root) for root in roots)
