"""A connection that uses the framing of `store_stream` and invokes a callback for each message.

A relay has one such connection for each of its servers. Callbacks need no task and no per-message timeouts, so
distributing a change takes a fraction of the CPU time.
"""

import asyncio
import typing
from collections.abc import Callable

from coordinator.hop import store_stream
from coordinator.hop.keys import follower

_HEADER_BYTES = store_stream.HEADER_BYTES


class Connection(asyncio.Protocol):
    """One end of a connection. `on_message` must not raise."""

    transport: asyncio.Transport

    def __init__(self, on_message: Callable[[bytes], None]) -> None:
        self.on_message = on_message
        self.on_lost: Callable[[], None] = lambda: None
        self._buffer = bytearray()

    def send(self, message: bytes) -> None:
        self.transport.write(len(message).to_bytes(_HEADER_BYTES, "big") + message)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = typing.cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _HEADER_BYTES:
            end = _HEADER_BYTES + int.from_bytes(buffer[:_HEADER_BYTES], "big")
            if end > follower.SERVICE.message_bytes:
                self.transport.abort()
            if len(buffer) < end or self.transport.is_closing():
                return
            message = bytes(buffer[_HEADER_BYTES:end])
            del buffer[:end]
            self.on_message(message)

    def connection_lost(self, _error: Exception | None) -> None:
        self.on_lost()
