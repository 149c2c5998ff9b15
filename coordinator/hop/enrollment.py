"""The join endpoint: accepts join requests from machines that have no identity yet, on the same port as the
mutual-TLS listener.

A connection that starts with `join_messages.PREFACE` instead of a TLS handshake is handled here. It consists of
TLS with only this server's certificate, one greeting, one request of at most 4 KiB, and one response. The request
is relayed to the coordinator, and nothing else is possible.

Invariants:

- Such a connection never becomes a child's connection, and no input can stop the listener.
- At most `ROOM` requests are pending, and each source address is rate-limited.
- At most `ROOM` connections are still waiting to send their request. A new one evicts the oldest connection of the
  source that has the most.
- A connection stays open for at most `limits.HELLO_S` before its request, and as long after its response.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable

import msgspec

from coordinator import effects, errors, limits
from coordinator.host import logs
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import join_messages
from coordinator.support import rate_limit, redaction
from coordinator.trust import authority, connection_limit, tls

ROOM = 16  # enough to set up a site at once; each costs a handshake and a request to MIC
PACE = rate_limit.Pace(20, 2.0)  # per source: a rack behind one address; guessing 256 bits needs more
SOURCES = 1024  # remembered sources; the least recent one is removed first
ANSWER_S = 35.0  # longer than a request to MIC may take

_LOG = logs.Log("door")

Ask = Callable[[bytes], Awaitable[tuple[str, bytes]]]
"""Relays an encoded `join_messages.Carried` to the coordinator and returns (code, JSON). The code is empty on
success.
"""


class Shown(msgspec.Struct, frozen=True):
    """The certificate and the CAs that the listener presents to a joining machine."""

    identity: authority.Identity
    roots: tuple[bytes, ...] = ()
    """The trusted CA certificates in PEM, in addition to the identity's own CA."""


class Door:
    """The join endpoint of one listener."""

    def __init__(self, shown: Callable[[], Shown], ask: Ask, clock: effects.Clock) -> None:
        """Create the endpoint. `shown` is called for every connection, so that a renewed certificate takes
        effect.
        """
        self._shown = shown
        self._ask = ask
        self._clock = clock
        self._sources = rate_limit.Buckets(SOURCES)
        self._quiet = connection_limit.Crowd(ROOM)
        """Connections that have not sent their request."""
        self._asking = 0
        self._full = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Handle a connection that does not start with a TLS handshake. Errors are logged, not raised.

        The request must arrive by `until`, which is a time on the event loop's clock.
        """
        source = str(connected.getpeername()[0]) if connected.family != socket.AF_UNIX else ""
        if not self._sources.admits(connection_limit.of_one(source), PACE, self._clock.monotonic()):
            self._turned_away(source)
            return
        ticket = self._quiet.enter(
            connection_limit.of_one(source), lambda: connection_limit.hang_up(connected)
        )
        try:
            await self._talk(connected, source, (ticket, until))
        except (OSError, EOFError, errors.ProtocolError) as wrong:
            _LOG.info("closed an unauthenticated connection", source=source, reason=redaction.reason(wrong))
        finally:
            self._quiet.leave(ticket)

    def _turned_away(self, source: str) -> None:
        """Log that a join request was rejected. Further rejections are not logged until a request is accepted
        again.
        """
        if not self._full:
            _LOG.warning("too many join requests", source=source, asking=self._asking)
        self._full = True

    async def _talk(self, connected: socket.socket, source: str, inside: tuple[int, float]) -> None:
        """Run the join exchange. `inside` is the connection's ticket and the deadline for its request."""
        shown, (ticket, until) = self._shown(), inside
        async with asyncio.timeout_at(until):
            await _preface(connected)
            reader, writer = await _encrypted(connected, tls.door_context(shown.identity))
        try:
            async with asyncio.timeout_at(until):
                roots = tuple(dict.fromkeys((shown.identity.ca_pem, *shown.roots)))
                greeting = join_messages.Greeting(join_messages.PROTOCOL, roots, self._clock.wall())
                writer.write(join_messages.framed(greeting))
                body = await _request(reader)
            self._quiet.leave(ticket)
            async with asyncio.timeout(ANSWER_S):
                code, data = await self._answer(source, body)
            async with asyncio.timeout(limits.HELLO_S):
                writer.write(join_messages.framed(join_messages.Answer(code, data)))
                await writer.drain()
                writer.close()
                await writer.wait_closed()
        except BaseException:  # a cancelled listener does not wait for the peer
            writer.transport.abort()
            raise

    async def _answer(self, source: str, body: bytes) -> tuple[str, bytes]:
        """Return the coordinator's response, or `busy` if too many requests are pending. `busy` reveals nothing
        about the join token.
        """
        if self._asking >= ROOM:
            self._turned_away(source)
            return requests.BUSY, b""
        self._full = False
        self._asking += 1
        try:
            _LOG.info("received a join request", source=source)
            return await self._ask(join_messages.encode(join_messages.Carried(source, body)))
        finally:
            self._asking -= 1


async def _preface(connected: socket.socket) -> None:
    """Read exactly the preface and no further, because TLS starts right after it. Raises `ProtocolError` if the
    client sent something else.
    """
    loop, data = asyncio.get_running_loop(), b""
    while len(data) < len(join_messages.PREFACE):
        piece = await loop.sock_recv(connected, len(join_messages.PREFACE) - len(data))
        data += piece
        if not piece or not join_messages.PREFACE.startswith(data):
            raise errors.ProtocolError("the client sent neither a TLS handshake nor a join request")


async def _encrypted(
    connected: socket.socket, context: ssl.SSLContext
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=2 * join_messages.REQUEST_BYTES)
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.connect_accepted_socket(
        lambda: protocol, connected, ssl=context, ssl_handshake_timeout=limits.HELLO_S
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def _request(reader: asyncio.StreamReader) -> bytes:
    """Read the request. Raises `EOFError`, or `ProtocolError` if it is invalid. An oversized request is rejected
    before it is read.
    """
    size = int.from_bytes(await reader.readexactly(join_messages.HEADER_BYTES), "big")
    if size > join_messages.REQUEST_BYTES:
        raise errors.ProtocolError(
            f"the join request is too large: {size} bytes (limit {join_messages.REQUEST_BYTES})"
        )
    body = await reader.readexactly(size)
    join_messages.request(body)  # an invalid one is not relayed
    return body
