"""Enrolment listener: accepts join requests of machines without an identity, on the port of the hop but outside its
mutual TLS.

A connection that starts with `join_messages.PREFACE` instead of TLS is handled here: TLS with this server's
certificate alone, one greeting, one request of at most 4 KiB, one answer, then it is closed. The request is relayed
to MIC; nothing else is possible. Laws: such a connection never becomes a link; at most `ROOM` requests are pending,
and at most `ROOM` connections have not sent theirs, of which the oldest of the source with most is evicted for a new
one; each source is rate-limited; no connection lasts longer than `limits.HELLO_S` without a request, or after its
answer; no input ends the listener.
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
"""Relays a request (`join_messages.Carried`) to MIC: (code, JSON); the code is empty on success."""


class Shown(msgspec.Struct, frozen=True):
    """The certificate and roots that the listener shows."""

    identity: authority.Identity
    roots: tuple[bytes, ...] = ()
    """CA certificates, PEM, besides its own."""


class Door:
    """The enrolment of one listener."""

    def __init__(self, shown: Callable[[], Shown], ask: Ask, clock: effects.Clock) -> None:
        """`shown` is called for every connection, because identities are renewed."""
        self._shown = shown
        self._ask = ask
        self._clock = clock
        self._sources = rate_limit.Buckets(SOURCES)
        self._quiet = connection_limit.Crowd(ROOM)
        """Connections that have not sent their request."""
        self._asking = 0
        self._full = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Handle one connection whose first byte is not of TLS. Raises nothing but cancellation.

        `until` is the second of the loop at which its request must have arrived.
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
            _LOG.info("stranger closed", source=source, reason=redaction.reason(wrong))
        finally:
            self._quiet.leave(ticket)

    def _turned_away(self, source: str) -> None:
        """Logged once until another connection is accepted."""
        if not self._full:
            _LOG.warning("too many join requests", source=source, asking=self._asking)
        self._full = True

    async def _talk(self, connected: socket.socket, source: str, inside: tuple[int, float]) -> None:
        """`inside` is its ticket, and the deadline for its request."""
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
        """MIC's answer; `busy` where too many requests are pending, which reveals nothing about the line."""
        if self._asking >= ROOM:
            self._turned_away(source)
            return requests.BUSY, b""
        self._full = False
        self._asking += 1
        try:
            _LOG.info("asks to join", source=source)
            return await self._ask(join_messages.encode(join_messages.Carried(source, body)))
        finally:
            self._asking -= 1


async def _preface(connected: socket.socket) -> None:
    """Read byte by byte up to the end of the preface, because TLS starts right after it. Raises `ProtocolError`."""
    loop, data = asyncio.get_running_loop(), b""
    while len(data) < len(join_messages.PREFACE):
        piece = await loop.sock_recv(connected, len(join_messages.PREFACE) - len(data))
        data += piece
        if not piece or not join_messages.PREFACE.startswith(data):
            raise errors.ProtocolError("neither TLS nor a join request")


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
    """Read the request. Raises `ProtocolError` before reading one that is too large, `EOFError`."""
    size = int.from_bytes(await reader.readexactly(join_messages.HEADER_BYTES), "big")
    if size > join_messages.REQUEST_BYTES:
        raise errors.ProtocolError(f"request too large (got {size}, have {join_messages.REQUEST_BYTES})")
    body = await reader.readexactly(size)
    join_messages.request(body)  # an invalid one is not relayed
    return body
