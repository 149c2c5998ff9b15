"""Holds a server's TLS contexts for its connections to parents and children, and identifies its peers.

The contexts are rebuilt when the server's identity is renewed or the trusted CAs change.

Invariant: a certificate from a retired CA cannot open a connection. When a CA is retired, the owners of open
connections are notified. They close every connection whose peer has a certificate from that CA.
"""

import asyncio
import functools
import ssl
from collections.abc import Callable, Iterable

from tiercast import errors
from tiercast_core import effects, names
from tiercast_core.trust import authority, certificates, peers, tls


class Credentials:
    """One server's TLS credentials, shared by all its connections."""

    def __init__(self, identity: authority.Identity, clock: effects.Clock, roots: Iterable[bytes] = ()) -> None:
        """Create the credentials. `roots` are the trusted CA certificates in PEM; the default is the identity's
        own CA.
        """
        self.identity = identity
        self._clock = clock
        self._roots = tuple(roots)
        self._dropped: frozenset[str] = frozenset()
        self._by_protocol: dict[tuple[str, bool], ssl.SSLContext] = {}
        self._watching: list[Callable[[], None]] = []
        self.revoked: frozenset[names.ServerId] = frozenset()
        self.pins: dict[names.ServerId, Callable[[str], bool]] = {}
        """For each server that is a member of the coordinator's store, a function that checks the digest of that
        server's public key.

        Other peers present a membership record in their hello, against which their key is checked. Store members
        send no such hello.
        """

    def renew(self, identity: authority.Identity) -> None:
        """Use a renewed identity for future TLS handshakes. Open connections keep the previous identity."""
        self.identity = identity
        self._discard_contexts()

    def trust(self, roots: Iterable[bytes], revoked: Iterable[names.ServerId] = ()) -> None:
        """Replace the trusted CA certificates and the list of revoked servers. If a CA was removed, call the
        callbacks that were registered with `watch`.
        """
        self.revoked = frozenset(revoked)
        wanted = tuple(roots)
        if self._roots == wanted:
            return
        before = _ids(self.roots)
        self._roots = wanted
        now = _ids(self.roots)
        self._discard_contexts()
        self._dropped = (self._dropped | before) - now
        if before - now:
            for on_change in tuple(self._watching):
                on_change()

    @property
    def roots(self) -> tuple[bytes, ...]:
        """Return the trusted CA certificates in PEM."""
        return self._roots or (self.identity.ca_pem,)

    def counts(self, peer: peers.PeerIdentity) -> bool:
        """Return whether the CA that issued the peer's certificate is still trusted."""
        return peer.issuer not in self._dropped

    def watch(self, on_change: Callable[[], None]) -> None:
        """Register `on_change` to be called whenever a CA is retired. `unwatch_ca_retirement` removes the callback."""
        self._watching.append(on_change)

    def unwatch_ca_retirement(self, on_change: Callable[[], None]) -> None:
        if on_change in self._watching:
            self._watching.remove(on_change)

    @property
    def is_expired(self) -> bool:
        """Return whether this server's certificate has expired according to this machine's clock."""
        return certificates.validity(self.identity.cert_pem)[1] < self._clock.wall()

    def _discard_contexts(self) -> None:
        self._by_protocol.clear()
        for attribute in ("server_context", "client"):
            self.__dict__.pop(attribute, None)

    @functools.cached_property
    def server_context(self) -> ssl.SSLContext:
        return tls.server_context(self.identity, self._roots)

    @functools.cached_property
    def client(self) -> ssl.SSLContext:
        return tls.client_context(self.identity, self._roots)

    def context_for(self, protocol: str, *, server_side: bool) -> ssl.SSLContext:
        """Return a context like `server_context` or `client` that negotiates `protocol` in ALPN."""
        if (protocol, server_side) not in self._by_protocol:
            context = (tls.server_context if server_side else tls.client_context)(self.identity, self._roots)
            context.set_alpn_protocols([protocol])
            self._by_protocol[protocol, server_side] = context
        return self._by_protocol[protocol, server_side]

    def peer(self, transport: asyncio.BaseTransport) -> peers.PeerIdentity:
        """Return the identity of the peer of a TLS connection. Raises `IdentityError` if the peer's certificate
        is not trusted.
        """
        session: ssl.SSLObject = transport.get_extra_info("ssl_object")
        peer = tls.peer_identity(session, self.identity.cluster, self._clock.wall())
        if not self.counts(peer):  # it was retired during the handshake
            raise errors.IdentityError("the peer's certificate was issued by a retired CA")
        return peer


def _ids(roots: Iterable[bytes]) -> frozenset[str]:
    return frozenset(certificates.ca_key_identifier(root) for root in roots)
