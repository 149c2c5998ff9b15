"""Implements a connection for published keys, which uses the framing of `store_stream` and invokes a callback for
each message.

A site relay has one such connection for each of its servers. Callbacks need no task and no per-message timeouts, so
distributing a change takes a fraction of the CPU time that a stream would need.
"""

import asyncio
import contextlib
import socket
import time
import typing
from collections.abc import Callable

from coordinator import errors, limits
from coordinator.hop import link, store_stream, tls_transport
from coordinator.propagation.keys import messages
from coordinator.support import redaction

SERVICE: typing.Final = store_stream.Service(messages.PREFACE, 4 * limits.STORE_VALUE_BYTES, 20.0)
_HEADER_BYTES = store_stream.HEADER_BYTES

Address = tuple[str, int]


def framed(message: bytes) -> bytes:
    """Prefix a message with its length. A parent can write the resulting bytes to many connections."""
    return len(message).to_bytes(_HEADER_BYTES, "big") + message


class Connection(asyncio.Protocol):
    """One end of a connection for published keys. It calls `on_message` for each received message, and that
    callback must not raise an exception.
    """

    transport: asyncio.Transport

    def __init__(self, on_message: Callable[[bytes], None]) -> None:
        self.on_message = on_message
        self.on_lost: Callable[[], None] = lambda: None
        self.pause_s = 0
        """How many seconds longer than usual the peer may stay silent, as the peer has announced."""
        self._heard_at = time.monotonic()
        self._buffer = bytearray()

    @property
    def patience_s(self) -> float:
        """Return how much longer the peer may stay silent before the connection counts as lost."""
        return self._heard_at + SERVICE.silent_s + self.pause_s - time.monotonic()

    def send(self, message: bytes) -> None:
        self.transport.write(framed(message))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = typing.cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        buffer, self._heard_at = self._buffer, time.monotonic()
        if not buffer and len(data) == _HEADER_BYTES + int.from_bytes(data[:_HEADER_BYTES], "big"):
            self.on_message(data[_HEADER_BYTES:])
            return
        buffer += data
        while len(buffer) >= _HEADER_BYTES:
            end = _HEADER_BYTES + int.from_bytes(buffer[:_HEADER_BYTES], "big")
            if end > SERVICE.message_bytes:
                self.transport.abort()
            if len(buffer) < end or self.transport.is_closing():
                return
            message = bytes(buffer[_HEADER_BYTES:end])
            del buffer[:end]
            self.on_message(message)

    def connection_lost(self, _error: Exception | None) -> None:
        self.on_lost()

    async def dial(self, address: Address, own: link.Own, local_address: str | None = None) -> None:
        """Connect to a parent and authenticate it. Raises `UnreachableError` or `IdentityError`."""
        loop, (host, port) = asyncio.get_running_loop(), address
        try:
            with contextlib.ExitStack() as on_failure:
                plain = on_failure.enter_context(
                    socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
                )
                plain.setblocking(False)
                if local_address is not None:
                    plain.bind((local_address, 0))
                async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
                    await loop.sock_connect(plain, address)
                    await loop.sock_sendall(plain, SERVICE.preface)
                    on_failure.pop_all()  # the transport owns the socket from here on
                    await tls_transport.start(plain, own.client, self, server_side=False)
                on_failure.callback(self.transport.abort)
                own.peer(self.transport)
                on_failure.pop_all()
        except OSError as error:
            raise errors.UnreachableError(
                f"{host}:{port} cannot be reached: {redaction.reason(error)}"
            ) from error
