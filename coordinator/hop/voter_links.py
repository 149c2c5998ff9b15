"""Implements the connections over which the servers of a site exchange failover reports, with which they vote on
the active instance of a program.

The connections use the port of the server agent. A connection starts with `PREFACE` and continues with mutual TLS.
The server that opened the connection then sends requests, and receives one response to each request.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable

from coordinator import errors, limits, names
from coordinator.hop import link, serve
from coordinator.host import logs
from coordinator.propagation.failover import records
from coordinator.support import redaction, tcp

PREFACE = b"V"
"""The first byte of a connection. It differs from the first byte of a TLS handshake and of a join request."""
MESSAGE_BYTES = 1024 * 1024  # about 1,500 sets that two servers share
RESPONSE_S = 3.0
IDLE_S = 15.0
PROBLEMS = (OSError, EOFError, errors.TiercastError)
"""The exceptions that a failed connection raises."""
_HEADER_BYTES = 4
_LOG = logs.Log("servershell.failover")

Respond = Callable[[names.ServerId, bytes], Awaitable[bytes]]


class Connection:
    """An authenticated connection between two servers that vote on failovers."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, own: link.Own) -> None:
        """Wrap a TLS stream and identify its peer. If the peer is not trusted, close the stream and raise
        `IdentityError`.
        """
        self._reader, self._writer, self._own = reader, writer, own
        try:
            self.peer = own.peer(writer.transport)
        except errors.IdentityError:
            self.close()
            raise

    async def exchange(self, request: bytes) -> bytes:
        """Send a request and return the response."""
        async with asyncio.timeout(RESPONSE_S):
            await self.send(request)
            return await self.receive()

    async def send(self, data: bytes) -> None:
        self._writer.write(len(data).to_bytes(_HEADER_BYTES, "big") + data)
        await self._writer.drain()

    async def receive(self) -> bytes:
        size = int.from_bytes(await self._reader.readexactly(_HEADER_BYTES), "big")
        if size > MESSAGE_BYTES:
            raise errors.ProtocolError(
                f"a failover message from another server is too large: {size} bytes (limit {MESSAGE_BYTES})"
            )
        if not self._own.counts(self.peer):
            raise errors.IdentityError("the peer's certificate was issued by a retired CA")
        return await self._reader.readexactly(size)

    def close(self) -> None:
        self._writer.transport.abort()


async def connect(contact: records.Contact, own: link.Own, local_address: str | None) -> Connection:
    """Connect to another server that votes on failovers. On failure, raises one of the exception types in
    `PROBLEMS`.
    """
    async with asyncio.timeout(RESPONSE_S):
        connected = await tcp.connect(contact.address, limits.PORT_SHELL, local_address)
        try:
            await asyncio.get_running_loop().sock_sendall(connected, PREFACE)
            reader, writer = await asyncio.open_connection(sock=connected, ssl=own.client, server_hostname="")
        except BaseException:
            connected.close()
            raise
    connection = Connection(reader, writer, own)
    if contact.server_id not in {"", connection.peer.server_id}:
        connection.close()
        raise errors.IdentityError(f"the server that responded at {contact.address} is not {contact.server}")
    return connection


class Listener:
    """Accepts connections from failover voters on the server agent's port. Every other connection that does not
    start with a TLS handshake is passed to `others`.
    """

    def __init__(self, own: link.Own, respond: Respond, others: serve.Strangers) -> None:
        self._own = own
        self._respond = respond
        self._others = others
        self._open: set[Connection] = set()
        self._closed = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it closes. The handshake must be complete by `until`, a time on the event
        loop's clock.
        """
        if connected.recv(1, socket.MSG_PEEK) != PREFACE:
            await self._others.attend(connected, until)
            return
        connected.recv(1)
        try:
            async with asyncio.timeout_at(until):
                connection = Connection(*await _accept(connected, self._own.server), self._own)
        except PROBLEMS as problem:
            _LOG.debug("connection of a voter rejected", reason=redaction.reason(problem))
            return
        self._open.add(connection)
        try:
            with contextlib.suppress(*PROBLEMS):
                while not self._closed:
                    async with asyncio.timeout(IDLE_S):
                        request = await connection.receive()
                        await connection.send(await self._respond(connection.peer.server_id, request))
        finally:
            self._open.discard(connection)
            connection.close()

    def close(self) -> None:
        """Close all connections from failover voters, so that the server agent does not wait for them when it
        stops.
        """
        self._closed = True
        for connection in tuple(self._open):
            connection.close()


async def _accept(
    connected: socket.socket, context: ssl.SSLContext
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.connect_accepted_socket(lambda: protocol, connected, ssl=context)
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
