"""Implements a connection for published keys, which uses the framing of `streams` and invokes a callback for
each message.

A site relay has one such connection for each of its servers. Callbacks need no task and no per-message timeouts, so
distributing a change takes a fraction of the CPU time that a stream would need.
"""

import asyncio
import time
import typing
from collections.abc import Callable

from tiercast import errors
from tiercast_core.hop import link, streams, tls_transport

_HEADER_BYTES = streams.HEADER_BYTES


def add_length_prefix(message: bytes) -> bytes:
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
        self._last_contact_at = time.monotonic()
        self._buffer = bytearray()

    @property
    def patience_s(self) -> float:
        """Return how much longer the peer may stay silent before the connection counts as lost."""
        return self._last_contact_at + streams.KEYS.silent_s + self.pause_s - time.monotonic()

    def send(self, message: bytes) -> None:
        self.transport.write(add_length_prefix(message))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = typing.cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        buffer, self._last_contact_at = self._buffer, time.monotonic()
        if not buffer and len(data) == _HEADER_BYTES + int.from_bytes(data[:_HEADER_BYTES], "big"):
            self.on_message(data[_HEADER_BYTES:])
            return
        buffer += data
        while len(buffer) >= _HEADER_BYTES:
            end = _HEADER_BYTES + int.from_bytes(buffer[:_HEADER_BYTES], "big")
            if end > streams.KEYS.message_bytes:
                self.transport.abort()
            if len(buffer) < end or self.transport.is_closing():
                return
            message = bytes(buffer[_HEADER_BYTES:end])
            del buffer[:end]
            self.on_message(message)

    def connection_lost(self, _error: Exception | None) -> None:
        self.on_lost()

    async def dial(
        self, address: streams.Address, own: link.LocalCredentials, local_address: str | None = None
    ) -> None:
        """Connect to a parent and authenticate it. Raises `UnreachableError` or `IdentityError`."""
        async with streams.open_socket(address, streams.KEYS, local_address) as connected:
            await tls_transport.start(connected, own.client, self, server_side=False)
        try:
            own.peer(self.transport)
        except errors.IdentityError:
            self.transport.abort()
            raise
