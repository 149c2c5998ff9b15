"""Implements the gRPC client with which a standby coordinator calls the etcd port of the active coordinator.

The peer is always `http2_server`, so the client needs only a small part of the protocol. Unlike `grpc.aio`, it runs on
the process's own event loop, without a thread.

Invariant: a call buffers at most one message or one flow-control window, so a slow client slows down only its own
calls at the leader.
"""

import asyncio
import struct
import typing
import urllib.parse
from collections.abc import Callable
from typing import Final

import grpc

from coordinator.api.etcd import http2, http2_headers, refusals, service
from tiercast.common import limits

_PREFIX: Final = struct.Struct(">BI")  # of a message: whether it is compressed, and its length
_STATUSES: Final = {b"%d" % status.value[0]: status for status in grpc.StatusCode}
_LAST_STREAM: Final = 2**30


class _ClientFrames(http2.Connection):
    """The client's side of an HTTP/2 connection. The `headers` of a stream are the trailers of its response."""

    def __init__(self, events: http2.StreamCallbacks) -> None:
        super().__init__(events, 0)
        self.output[:0], self._has_preface, self._last_stream = http2.PREFACE, True, -1

    @property
    def has_room(self) -> bool:
        is_full = len(self._streams) >= limits.KV_ETCD_CONNECTION_STREAMS or self._last_stream > _LAST_STREAM
        return not is_full and not self.is_peer_leaving

    def open(self, block: bytes) -> http2.Stream:
        self._last_stream += 2
        stream = self._streams[self._last_stream] = http2.Stream(self._last_stream, {}, self._initial_window)
        self.send_headers(stream, block)
        return stream

    def _on_header_block(self, number: int, block: http2_headers.HeaderBlock, *, is_last: bool) -> None:
        if is_last and (stream := self._streams.get(number)) is not None:
            stream.headers = block.headers
            self._discard_stream(number)


class Connection(asyncio.Protocol):
    """One connection to the active coordinator. It implements `http2.StreamCallbacks`."""

    def __init__(self, on_idle: Callable[[Connection], None]) -> None:
        """Create the connection. `on_idle` is called whenever its last call has been closed."""
        self.frames = _ClientFrames(self)
        self.calls: dict[int, Call] = {}
        self.client = ""
        """The address of the client whose calls the connection carries, or has carried last."""
        self.transport: asyncio.Transport
        self._on_idle = on_idle
        self._loop = asyncio.get_running_loop()
        self._will_flush = False

    @property
    def has_room(self) -> bool:
        """Whether a further call can be opened."""
        return self.frames.has_room and not self.transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = typing.cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        try:
            self.frames.receive(data)
        except http2.ViolationError:
            self.transport.abort()
        self.flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 the calls end either way
        for call in self.calls.values():
            self.reset(call.stream)

    def flush_soon(self) -> None:
        if not self._will_flush and self.frames.has_output:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        while self.frames.has_output and not self.transport.is_closing():  # the leader's windows limit the amount
            self.transport.write(self.frames.take_output())

    def opened(self, stream: http2.Stream) -> None:
        raise AssertionError(f"a client opens every stream itself, also stream {stream.number}")

    def progressed(self, stream: http2.Stream) -> None:
        self.calls[stream.number].changed.set()

    def reset(self, stream: http2.Stream) -> None:
        stream.ended = True
        self.progressed(stream)

    def forget(self, call: Call) -> None:
        """Remove a call, and cancel it at the leader unless it has ended."""
        if not call.stream.ended:
            self.frames.reset(call.stream.number, http2.Code.CANCEL)
            self.flush_soon()
        del self.calls[call.stream.number]
        if not self.calls:
            self._on_idle(self)


class Call:
    """One gRPC call to the active coordinator. The caller must close it."""

    def __init__(self, connection: Connection, headers: bytes) -> None:
        self._connection = connection
        self.stream = connection.frames.open(headers)
        self.changed = asyncio.Event()
        connection.calls[self.stream.number] = self
        connection.flush_soon()

    async def send(self, message: bytes) -> None:
        """Send a request, and wait until it is on its way. If the call has ended, `receive` reports the reason."""
        if not self.stream.ended:
            self._connection.frames.send_data(self.stream, _PREFIX.pack(0, len(message)) + message)
            self._connection.flush_soon()
        while self.stream.unsent and not self.stream.ended:
            self.changed.clear()
            await self.changed.wait()

    def end_requests(self) -> None:
        if not self.stream.ended:
            self._connection.frames.output += http2.encode_frame(http2.DATA, http2.END_STREAM, self.stream.number)
            self._connection.flush_soon()

    async def receive(self, room: service.Room = service.skip_reservation) -> bytes | None:
        """Return the next response, or None if the call has succeeded. Raises `EtcdError` with the leader's status, or
        `LeaderLostError` if the call has ended without one.
        """
        received = self.stream.received
        if await self._wait_for(_PREFIX.size):
            end = _PREFIX.size + _PREFIX.unpack_from(received)[1]
            await room(end)
            if await self._wait_for(end):
                message = bytes(received[_PREFIX.size : end])
                del received[:end]
                return message
        status = _STATUSES.get(self.stream.headers.get(b"grpc-status", b""))
        if status is grpc.StatusCode.OK:
            return None
        detail = urllib.parse.unquote(self.stream.headers.get(b"grpc-message", b""))
        if status is None or detail == refusals.NOT_COORDINATOR:  # the fault is not the client's
            raise refusals.LeaderLostError(refusals.LEADER_LOST)
        if detail in refusals.LEADER_FAILURES:
            raise refusals.LeaderLostError(detail)
        raise refusals.etcd_error(status, detail)

    async def _wait_for(self, size_bytes: int) -> bool:
        stream = self.stream
        while len(stream.received) < size_bytes and not stream.ended:
            self._connection.frames.expect(stream, size_bytes)
            self._connection.flush_soon()
            self.changed.clear()
            await self.changed.wait()
        return len(stream.received) >= size_bytes

    def close(self) -> None:
        self._connection.forget(self)
