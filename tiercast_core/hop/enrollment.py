"""Implements the join endpoint, which accepts join requests from machines that have no identity yet. The endpoint
shares its port with the mutual-TLS listener.

This module handles every connection that starts with the preface of `streams.JOIN` instead of a TLS handshake. The
preface is followed by TLS, in which only this server presents a certificate. The two ends then exchange one
greeting, one request of at most 4 KiB, and one response. The endpoint relays the request to the coordinator, and
the client can do nothing else.

Invariants:

- A join connection never becomes a child's connection, and no input can stop the listener.
- At most `ROOM` requests are pending, and each source address is rate-limited.
- At most `ROOM` connections are still waiting to send their request. At that limit, a new connection evicts the
  oldest connection of the source address that has the most connections.
- A connection stays open for at most `limits.HELLO_S` before its request, and for the same time after its response.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import effects
from tiercast_core.hop import streams
from tiercast_core.host import logs
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.support import rate_limit
from tiercast_core.trust import authority, connection_limit, tls

ROOM = 16  # enough to set up a site at once; each costs a handshake and a request to MIC
PACE = rate_limit.RateLimit(
    20, 2.0
)  # per source, which may be a rack behind one address; far too slow to guess 256 bits
SOURCES = 1024  # remembered sources; the least recent one is removed first
ANSWER_S = 35.0  # longer than a request to MIC may take

_LOG = logs.Log("door")

Ask = Callable[[bytes], Awaitable[tuple[str, bytes]]]
"""Relays an encoded `join_messages.RelayedRequest` to the coordinator and returns (code, JSON). The code is empty on
success.
"""


class PresentedIdentity(msgspec.Struct, frozen=True):
    """The certificate and the CAs that the listener presents to a joining machine."""

    identity: authority.Identity
    roots: tuple[bytes, ...] = ()
    """The trusted CA certificates in PEM, in addition to the identity's own CA."""


class JoinEndpoint:
    """Handles the join requests of new machines on one listening port."""

    def __init__(self, shown: Callable[[], PresentedIdentity], ask: Ask, clock: effects.Clock) -> None:
        """Create the join endpoint. `shown` returns the certificates to present. It is called for every connection,
        so that a renewed certificate takes effect. `ask` relays a request to the coordinator.
        """
        self._shown = shown
        self._ask = ask
        self._clock = clock
        self._sources = rate_limit.Buckets(SOURCES)
        self._quiet = connection_limit.PendingConnections(ROOM)
        """The connections that have not sent their join request yet."""
        self._asking = 0
        self._full = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Handle a connection that does not start with a TLS handshake. Errors are logged, not raised.

        The request must arrive by `until`, which is a time on the event loop's clock.
        """
        source = str(connected.getpeername()[0]) if connected.family != socket.AF_UNIX else ""
        if not self._sources.try_acquire(connection_limit.client_key(source), PACE, self._clock.monotonic()):
            self._log_rejection(source)
            return
        ticket = self._quiet.register(
            connection_limit.client_key(source), lambda: connection_limit.shut_down(connected)
        )
        try:
            await self._run_exchange(connected, source, (ticket, until))
        except (OSError, EOFError, errors.ProtocolError) as error:
            _LOG.info("closed an unauthenticated connection", source=source, reason=redaction.reason(error))
        finally:
            self._quiet.unregister(ticket)

    def _log_rejection(self, source: str) -> None:
        """Log that a join request was rejected. Further rejections are not logged until a request is accepted
        again.
        """
        if not self._full:
            _LOG.warning("too many join requests", source=source, asking=self._asking)
        self._full = True

    async def _run_exchange(self, connected: socket.socket, source: str, inside: tuple[int, float]) -> None:
        """Perform the TLS handshake with a joining machine, read its request and send the response.

        `inside` is the pair (ticket, deadline). The ticket identifies this connection to the connection limiter,
        and the request must arrive by the deadline.
        """
        presented, (ticket, until) = self._shown(), inside
        async with asyncio.timeout_at(until):
            await streams.read_preface(connected, streams.JOIN)
            reader, writer = await streams.accept_tls(
                connected, streams.JOIN, tls.join_server_context(presented.identity)
            )
        try:
            async with asyncio.timeout_at(until):
                roots = tuple(dict.fromkeys((presented.identity.ca_pem, *presented.roots)))
                greeting = join_messages.Greeting(join_messages.PROTOCOL, roots, self._clock.wall())
                writer.write(join_messages.encode_frame(greeting))
                body = await _read_request(reader)
            self._quiet.unregister(ticket)
            async with asyncio.timeout(ANSWER_S):
                code, data = await self._answer(source, body)
            async with asyncio.timeout(limits.HELLO_S):
                writer.write(join_messages.encode_frame(join_messages.Answer(code, data)))
                await writer.drain()
                writer.close()
                await writer.wait_closed()
        except BaseException:  # a cancelled listener does not wait for the peer
            writer.transport.abort()
            raise

    async def _answer(self, source: str, body: bytes) -> tuple[str, bytes]:
        """Relay a join request to the coordinator, and return the response. If too many requests are pending,
        return the code `busy`, which reveals nothing about the validity of the join token.
        """
        if self._asking >= ROOM:
            self._log_rejection(source)
            return requests.BUSY, b""
        self._full = False
        self._asking += 1
        try:
            _LOG.info("received a join request", source=source)
            return await self._ask(join_messages.encode(join_messages.RelayedRequest(source, body)))
        finally:
            self._asking -= 1


async def _read_request(reader: asyncio.StreamReader) -> bytes:
    """Read a join request. Raises `EOFError` if the connection closes early, and `ProtocolError` if the request is
    invalid. An oversized request is rejected before its body is read.
    """
    size = int.from_bytes(await reader.readexactly(join_messages.HEADER_BYTES), "big")
    if size > join_messages.REQUEST_BYTES:
        raise errors.ProtocolError(f"the join request is too large: {size} bytes (limit {join_messages.REQUEST_BYTES})")
    body = await reader.readexactly(size)
    join_messages.decode_request(body)  # an invalid one is not relayed
    return body
