"""Implements the connection over which one server copies the coordinator's store to another server.

The connection starts with `PREFACE` instead of a TLS handshake, so it can share the coordinator's port. The preface
is followed by mutual TLS, and then by length-prefixed messages in both directions. Artifact transfers use the same
kind of connection with a different `Service`.

Invariants:

- The peer is authenticated before the first message.
- Every message has a size limit.
- The connection is closed if the peer is silent for too long.
"""

import asyncio
import contextlib
import socket
from typing import Final, NamedTuple

from coordinator import errors, limits
from coordinator.hop import link
from coordinator.support import redaction
from coordinator.trust import peers

PREFACE: Final = b"store/1\n"
HEADER_BYTES: Final = 4
MESSAGE_BYTES: Final = 2 * limits.STORE_TXN_BYTES  # one transaction of the log, whatever its encoding adds
BUFFER_BYTES: Final = 1024 * 1024


class Service(NamedTuple):
    """The parameters of one kind of connection: the bytes that start it, its message size limit and its idle
    timeout.
    """

    preface: bytes
    message_bytes: int
    silent_s: float


STORE: Final = Service(PREFACE, MESSAGE_BYTES, limits.SILENT_S)


class Stream:
    """One end of an authenticated connection that carries length-prefixed messages."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        peer: peers.PeerIdentity,
        service: Service = STORE,
    ) -> None:
        self._service = service
        self.peer = peer
        self._reader = reader
        self._writer = writer

    async def send(self, data: bytes) -> None:
        """Send a message, and wait until the write buffer has space again. Raises `UnreachableError` if the
        connection has failed.
        """
        try:
            async with asyncio.timeout(self._service.silent_s):
                self._writer.writelines((len(data).to_bytes(HEADER_BYTES, "big"), data))
                await self._writer.drain()
        except (OSError, TimeoutError) as error:
            raise _connection_lost_error(error) from error

    async def receive(self) -> bytes:
        """Return the next message. Raises `UnreachableError` if the connection has failed, and `ProtocolError` if
        the message is too large.
        """
        try:
            size = int.from_bytes(await self._read(HEADER_BYTES), "big")
            if size > self._service.message_bytes:
                raise errors.ProtocolError(
                    f"the peer sent a message that is too large: {size} bytes (limit {self._service.message_bytes})"
                )
            return await self._read(size)
        except (OSError, TimeoutError, EOFError) as error:
            raise _connection_lost_error(error) from error

    async def _read(self, size: int) -> bytes:
        """Read `size` bytes. The timeout applies to periods of silence, not to the total time, because the
        network may be slow.
        """
        parts = []
        while size:
            async with asyncio.timeout(self._service.silent_s):
                part = await self._reader.read(min(size, BUFFER_BYTES))
            if not part:
                raise EOFError("closed")
            parts.append(part)
            size -= len(part)
        return b"".join(parts)

    def close(self) -> None:
        """Close the connection. Data that was already sent is still delivered if the peer keeps reading."""
        with contextlib.suppress(OSError, RuntimeError):
            self._writer.close()


async def read_preface(connected: socket.socket, service: Service) -> None:
    """Read the fixed bytes (the preface) with which a client selects this service. Raises `OSError` if the
    connection fails, and `ProtocolError` if the client sent other bytes.
    """
    data = b""
    while len(data) < len(service.preface):
        piece = await asyncio.get_running_loop().sock_recv(connected, len(service.preface) - len(data))
        data += piece
        if not piece or not service.preface.startswith(data):
            raise errors.ProtocolError(
                "the client sent neither a TLS handshake nor a request for a known service"
            )


async def accept(connected: socket.socket, until: float, own: link.Own, service: Service = STORE) -> Stream:
    """Accept a connection that starts with the service's preface. Raises `OSError` if the connection fails,
    `ProtocolError` for a wrong preface, and `IdentityError` for an untrusted peer.
    """
    loop = asyncio.get_running_loop()
    async with asyncio.timeout_at(until):
        await read_preface(connected, service)
        reader = asyncio.StreamReader(limit=BUFFER_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await loop.connect_accepted_socket(
            lambda: protocol, connected, ssl=own.server, ssl_handshake_timeout=limits.HELLO_S
        )
    return _stream(reader, asyncio.StreamWriter(transport, protocol, reader, loop), own, service)


async def dial(
    address: str, port: int, own: link.Own, local_address: str | None = None, service: Service = STORE
) -> Stream:
    """Connect to a coordinator, from the source address `local_address` if given. Raises `UnreachableError` if
    the connection fails, and `IdentityError` for an untrusted peer.
    """
    connected = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
    try:
        connected.setblocking(False)
        if local_address is not None:
            connected.bind((local_address, 0))
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            reader, writer = await _connect_tls(connected, (address, port), own, service.preface)
    except (OSError, TimeoutError) as error:
        connected.close()
        raise errors.UnreachableError(
            f"{address}:{port} cannot be reached: {redaction.reason(error)}"
        ) from error
    except BaseException:
        connected.close()
        raise
    return _stream(reader, writer, own, service)


async def _connect_tls(
    connected: socket.socket, place: tuple[str, int], own: link.Own, preface: bytes
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    loop = asyncio.get_running_loop()
    await loop.sock_connect(connected, place)
    await loop.sock_sendall(connected, preface)
    reader = asyncio.StreamReader(limit=BUFFER_BYTES)
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.create_connection(
        lambda: protocol, sock=connected, ssl=own.client, server_hostname=""
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


def _stream(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, own: link.Own, service: Service
) -> Stream:
    try:
        return Stream(reader, writer, own.peer(writer.transport), service)
    except errors.IdentityError:
        writer.transport.abort()
        raise


def _connection_lost_error(error: BaseException) -> errors.UnreachableError:
    return errors.UnreachableError(f"the connection was lost: {redaction.reason(error)}")
