"""A connection between two servers for the content of MIC's store, on the port of MIC but outside its links.

It starts with `PREFACE` instead of TLS, so that the port needs no neighbour; then both ends show their certificates.
Messages go both ways, each with its length before it. Laws: a message is bounded; an end that falls silent for
`SILENT_S` ends the connection; who the peer is has been verified before the first message.
"""

import asyncio
import contextlib
import socket
from typing import Final

from coordinator import errors, limits
from coordinator.hop import link
from coordinator.support import redaction
from coordinator.trust import peers

PREFACE: Final = b"store/1\n"
HEADER_BYTES: Final = 4
MESSAGE_BYTES: Final = 2 * limits.STORE_TXN_BYTES  # one transaction of the log, whatever its encoding adds
BUFFER_BYTES: Final = 1024 * 1024


class Stream:
    """One end, after the handshake."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, peer: peers.PeerIdentity
    ) -> None:
        self.peer = peer
        self._reader = reader
        self._writer = writer

    async def send(self, data: bytes) -> None:
        """Return once there is room for more. Raises `UnreachableError`."""
        try:
            async with asyncio.timeout(limits.SILENT_S):
                self._writer.writelines((len(data).to_bytes(HEADER_BYTES, "big"), data))
                await self._writer.drain()
        except (OSError, TimeoutError) as wrong:
            raise _ended(wrong) from wrong

    async def receive(self) -> bytes:
        """The next message. Raises `UnreachableError`, `ProtocolError`."""
        try:
            size = int.from_bytes(await self._read(HEADER_BYTES), "big")
            if size > MESSAGE_BYTES:
                raise errors.ProtocolError(
                    f"a message of the store is too large (got {size}, have {MESSAGE_BYTES})"
                )
            return await self._read(size)
        except (OSError, TimeoutError, EOFError) as wrong:
            raise _ended(wrong) from wrong

    async def _read(self, size: int) -> bytes:
        """Silence is measured, not duration: a large message may take its time over a slow line."""
        parts = []
        while size:
            async with asyncio.timeout(limits.SILENT_S):
                part = await self._reader.read(min(size, BUFFER_BYTES))
            if not part:
                raise EOFError("closed")
            parts.append(part)
            size -= len(part)
        return b"".join(parts)

    def close(self) -> None:
        """What was sent is delivered, where the peer still reads."""
        with contextlib.suppress(OSError, RuntimeError):
            self._writer.close()


async def accept(connected: socket.socket, until: float, own: link.Own) -> Stream:
    """The connection whose first byte is that of `PREFACE`. Raises `OSError`, `ProtocolError`, `IdentityError`."""
    loop, data = asyncio.get_running_loop(), b""
    async with asyncio.timeout_at(until):
        while len(data) < len(PREFACE):
            piece = await loop.sock_recv(connected, len(PREFACE) - len(data))
            data += piece
            if not piece or not PREFACE.startswith(data):
                raise errors.ProtocolError("neither TLS nor a server that asks for the store")
        reader = asyncio.StreamReader(limit=BUFFER_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await loop.connect_accepted_socket(
            lambda: protocol, connected, ssl=own.server, ssl_handshake_timeout=limits.HELLO_S
        )
    return _stream(reader, asyncio.StreamWriter(transport, protocol, reader, loop), own)


async def dial(address: str, port: int, own: link.Own, local_address: str | None = None) -> Stream:
    """Raises `UnreachableError`, `IdentityError`. `local_address` is as in `dial.dial`."""
    connected = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
    try:
        connected.setblocking(False)
        if local_address is not None:
            connected.bind((local_address, 0))
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            reader, writer = await _encrypted(connected, (address, port), own)
    except (OSError, TimeoutError) as wrong:
        connected.close()
        raise errors.UnreachableError(
            f"{address}:{port} cannot be reached: {redaction.reason(wrong)}"
        ) from wrong
    except BaseException:
        connected.close()
        raise
    return _stream(reader, writer, own)


async def _encrypted(
    connected: socket.socket, place: tuple[str, int], own: link.Own
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    loop = asyncio.get_running_loop()
    await loop.sock_connect(connected, place)
    await loop.sock_sendall(connected, PREFACE)
    reader = asyncio.StreamReader(limit=BUFFER_BYTES)
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.create_connection(
        lambda: protocol, sock=connected, ssl=own.client, server_hostname=""
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


def _stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, own: link.Own) -> Stream:
    try:
        return Stream(reader, writer, own.peer(writer.transport))
    except errors.IdentityError:
        writer.transport.abort()
        raise


def _ended(wrong: BaseException) -> errors.UnreachableError:
    return errors.UnreachableError(f"the connection has ended: {redaction.reason(wrong)}")
