"""Serves gRPC calls over HTTP/2 on the coordinator's own event loop.

Each call runs in its own task, which is cancelled if the client cancels the call or disconnects. The responses that
become ready in one iteration of the event loop are sent together.

Two rules limit the memory that a client can use:

- A message that is larger than a stream's flow-control window is read only after its caller has been authorized.
- If a client stops reading its responses, the server stops reading that client's requests.
"""

import asyncio
import contextlib
import socket
import ssl
import struct
import typing
import urllib.parse
import zlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Self

import grpc
import msgspec
from google.protobuf import message as protobuf

from coordinator import errors, limits
from coordinator.api.etcd import client_certificates, http2, logins, refusals
from coordinator.api.http import connections
from coordinator.hop import tls_transport

REQUEST_BYTES: Final = 2 * limits.KV_TXN_BYTES
LARGE_MESSAGES: Final = 8  # that one connection may be sending at the same time
CLOSE_S: Final = 0.2  # for the client to read the last responses
FLUSH_BYTES: Final = 64 * 1024
DETAIL_CHARACTERS: Final = 1000  # percent-encoding can make them twelve times as long
_CODE = grpc.StatusCode
_PREFIX: Final = struct.Struct(">BI")  # of a message: whether it is compressed, and its length
_RESPONSE: Final = http2.encode_headers((":status", "200"), ("content-type", "application/grpc"))
_OK: Final = http2.encode_headers(("grpc-status", "0"))
_NOT_GRPC: Final = http2.encode_headers((":status", "415"))
_PRINTABLE: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")
_ZLIB_FORMATS: Final = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}


class Method(msgspec.Struct, frozen=True):
    """The description of one gRPC method: how to decode, authorize and handle its requests."""

    parse: Callable[[bytes], Any]
    """Decodes a request message."""
    handle: Callable[[Any, "Call"], Awaitable[Any]]
    """The method's handler, which receives the request and returns the response. The handler of a streaming
    method reads the requests and writes the responses instead.
    """
    authorize: Callable[["Call"], Awaitable[None]]
    """Aborts the call unless the caller may use this method."""
    is_stream: bool = False


class Server:
    """A gRPC server for one port, which keeps track of its open connections and running calls."""

    def __init__(self, methods: Mapping[str, Method], guests: connections.Guests) -> None:
        """Create the server. `methods` is indexed by paths such as `/etcdserverpb.KV/Put`."""
        self.methods = {path.encode(): method for path, method in methods.items()}
        self.guests = guests
        self.connections: set[Connection] = set()
        self.calls: dict[Call, asyncio.Task[None]] = {}
        self.is_closing = False

    async def serve(
        self, connected: socket.socket, context: ssl.SSLContext, guest: connections.Guest
    ) -> None:
        """Serve a client until its connection closes. Raises `OSError` if the TLS handshake fails.

        Thousands of clients may reconnect at the same time after a change of leader. TLS handshakes are therefore
        computed in short time slices, so that the store on this coordinator can still send its heartbeats.

        A handshake is never rejected for having waited too long. Waiting is better for gRPC clients: they accept a
        delay of 20 s, but a rejection makes their requests fail.
        """
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection = Connection(self, guest)
        await tls_transport.start(connected, context, connection, server_side=True, may_reject=False)
        try:
            await connection.lost.wait()
        finally:
            connection.abort()

    async def close(self, grace_s: float) -> None:
        """Shut the server down. Streaming calls are cancelled, other calls get `grace_s` seconds to finish, and
        then all connections are closed.
        """
        self.is_closing = True
        for connection in self.connections:
            connection.go_away()
        for call in self.calls:
            if call.is_stream:
                call.cancel()
        if self.calls:
            await asyncio.wait(self.calls.values(), timeout=grace_s)
        for connection in tuple(self.connections):
            connection.close()
        while self.connections:
            await next(iter(self.connections)).lost.wait()
        if self.calls:
            await asyncio.wait(self.calls.values(), timeout=grace_s)


class Connection(asyncio.Protocol):
    """One client's connection after its TLS handshake. It implements `http2.Events`."""

    def __init__(self, server: Server, guest: connections.Guest) -> None:
        self.http2 = http2.Connection(self, limits.KV_ETCD_STREAMS)
        self.large_messages = asyncio.Semaphore(LARGE_MESSAGES)
        self.is_paused = False
        """Whether the client has stopped reading."""
        self.lost = asyncio.Event()
        self.peer = ""
        self.auth_context: dict[str, list[bytes]] = {}
        self._server = server
        self._guest = guest
        self._calls: dict[int, Call] = {}
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._will_flush = self._was_used = self._is_busy = False
        self._held = contextlib.ExitStack()
        self._timer: asyncio.TimerHandle

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = typing.cast("asyncio.Transport", transport)
        self._server.connections.add(self)
        self._timer = self._loop.call_later(limits.KV_ETCD_IDLE_S, self._close_if_idle)
        address, port = (transport.get_extra_info("peername") or ("", 0))[:2]
        self.peer = f"ipv6:[{address}]:{port}" if ":" in address else f"ipv4:{address}:{port}"
        if certificate := transport.get_extra_info("ssl_object").getpeercert(binary_form=True):
            self.auth_context[client_certificates.AUTH_PROPERTY] = [
                ssl.DER_cert_to_PEM_cert(certificate).encode()
            ]
        if self._server.is_closing:
            self.close()
        self.flush()

    def data_received(self, data: bytes) -> None:
        try:
            self.http2.receive(data)
        except http2.ViolationError as violation:
            self.http2.go_away(violation.code)
            self.close()
        self._guest.begun = self.http2.is_established
        self.flush_soon()

    def pause_writing(self) -> None:
        self.is_paused = True
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self.is_paused = False
        self._transport.resume_reading()
        for call in self._calls.values():
            call.wake()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 the calls end either way
        self._timer.cancel()
        self.lost.set()
        self._held.close()
        self._server.connections.discard(self)
        self._cancel_calls()

    def flush_soon(self) -> None:
        """Schedule the buffered output to be sent after the other ready tasks have run, so that several responses
        share one write. A large buffer is sent immediately.
        """
        if len(self.http2.output) >= FLUSH_BYTES:
            self.flush()
        elif self.http2.output and not self._will_flush:
            self._will_flush = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send the buffered output to the client now."""
        self._will_flush = False
        output, self.http2.output = self.http2.output, bytearray()
        if output and not self._transport.is_closing():
            self._transport.write(output)

    def go_away(self) -> None:
        """Send an HTTP/2 GOAWAY frame, which tells the client to use another connection for its next requests."""
        self.http2.go_away()
        self.flush()

    def close(self) -> None:
        """Send the buffered output, cancel the running calls, and close the connection."""
        self.flush()
        self._cancel_calls()
        self._transport.close()
        self._timer.cancel()
        self._timer = self._loop.call_later(CLOSE_S, self.abort)

    def abort(self) -> None:
        """Close the connection immediately."""
        self._transport.abort()

    def opened(self, stream: http2.Stream) -> None:
        server, self._was_used = self._server, True
        if not self._is_busy:  # a connection that has sent a request does not give way to new connections
            self._is_busy = True
            self._held.enter_context(server.guests.at_work(self._guest.inner))
        method = server.methods.get(stream.headers.get(b":path", b""))
        if not stream.headers.get(b"content-type", b"").startswith(b"application/grpc"):
            self.http2.finish(stream, _NOT_GRPC)
        elif method is None:
            self._reject(stream, _CODE.UNIMPLEMENTED, "tiercast: this method is not supported")
        elif server.is_closing:
            self._reject(stream, _CODE.UNAVAILABLE, "etcdserver: leader changed")
        elif len(server.calls) >= limits.KV_ETCD_STREAMS:
            self._reject(stream, _CODE.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
        else:
            call = self._calls[stream.number] = Call(self, stream, method)
            server.calls[call] = self._loop.create_task(self._run(call, stream.number))

    def progressed(self, stream: http2.Stream) -> None:
        if (call := self._calls.get(stream.number)) is not None:
            call.wake()

    def reset(self, stream: http2.Stream) -> None:
        if (call := self._calls.get(stream.number)) is not None:
            call.cancel()

    async def _run(self, call: "Call", number: int) -> None:
        try:
            await call.run()
        finally:
            del self._calls[number], self._server.calls[call]

    def _reject(self, stream: http2.Stream, status: grpc.StatusCode, detail: str) -> None:
        self.http2.finish(stream, _RESPONSE + _trailers(status, detail))

    def _cancel_calls(self) -> None:
        for call in self._calls.values():
            call.cancel()

    def _close_if_idle(self) -> None:
        if self._calls or self._was_used:
            self._was_used = bool(self._calls)
            self._timer = self._loop.call_later(limits.KV_ETCD_IDLE_S, self._close_if_idle)
        else:
            self.go_away()
            self.close()


class Call:
    """One gRPC call. The call's handler can use this object like the context object of the `grpc` library. For a
    streaming call, iterating over this object yields the client's requests.
    """

    __slots__ = ("_connection", "_has_responded", "_is_cancelled", "_method", "_stream", "_task", "_waiters")

    def __init__(self, connection: Connection, stream: http2.Stream, method: Method) -> None:
        self._connection = connection
        self._stream = stream
        self._method = method
        self._has_responded = self._is_cancelled = False
        self._task: asyncio.Task[Any] | None = None
        self._waiters: list[asyncio.Future[None]] = []

    @property
    def is_stream(self) -> bool:
        """Whether the call can have many requests and responses."""
        return self._method.is_stream

    def peer(self) -> str:
        """Return the client's address."""
        return self._connection.peer

    def auth_context(self) -> dict[str, list[bytes]]:
        """Return the client's certificate, if it has presented one."""
        return self._connection.auth_context

    @property
    def token(self) -> str:
        """The token with which the client has logged in, or an empty string."""
        headers = self._stream.headers
        return logins.token(lambda name: headers.get(name.encode(), b"").decode("latin-1"))

    async def abort(self, status: grpc.StatusCode, detail: str) -> None:
        """End the call with an error."""
        raise refusals.refused(status, detail)

    async def write(self, response: Any) -> None:
        """Send a response message, and wait until the client accepts further data. If the waiting task is
        cancelled, the whole message is still sent.
        """
        self._send(response)
        await self._drain()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        received = self._stream.received
        if len(received) < _PREFIX.size and not await self._wait_for_data(_PREFIX.size):
            raise StopAsyncIteration
        is_compressed, size = _PREFIX.unpack_from(received)
        _check_size(size)
        end = _PREFIX.size + size
        if end > http2.WINDOW_BYTES:
            await self._method.authorize(self)
            async with self._connection.large_messages:
                await self._wait_for_data(end)
        elif len(received) < end:
            await self._wait_for_data(end)
        data = bytes(received[_PREFIX.size : end])
        del received[:end]
        if is_compressed:
            await self._method.authorize(self)
            data = _decompressed(data, self._stream.headers.get(b"grpc-encoding", b""))
        try:
            return self._method.parse(data)
        except protobuf.DecodeError:
            raise refusals.refused(
                _CODE.INTERNAL, "tiercast: the request is not a valid protobuf message"
            ) from None

    async def run(self) -> None:
        """Run the handler, and send its response and status."""
        if self._is_cancelled:
            return
        self._task, trailers = asyncio.current_task(), _OK
        try:
            await self._handle()
        except errors.TiercastError as error:
            trailers = _trailers(*refusals.status_and_message(error))
        except Exception:  # noqa: BLE001 the handler has logged it, and a client never sees a stack trace
            trailers = _trailers(_CODE.UNKNOWN, "tiercast: an unexpected error occurred")
        if self._stream.unsent and not self._is_cancelled:
            await self._drain()
        if not self._is_cancelled:
            self._connection.http2.finish(
                self._stream, trailers if self._has_responded else _RESPONSE + trailers
            )
            self._connection.flush_soon()

    def wake(self) -> None:
        """Wake the tasks that are waiting to read or to write."""
        while self._waiters:
            if not (waiter := self._waiters.pop()).done():
                waiter.set_result(None)

    def cancel(self) -> None:
        """Cancel the call's handler. This method is used when nothing more can be sent to the client."""
        if not self._is_cancelled and self._task is not None:
            self._task.cancel()
        self._is_cancelled = True

    async def _handle(self) -> None:
        if self._method.is_stream:
            await self._method.handle(self, self)
            return
        try:
            request = await self.__anext__()
        except StopAsyncIteration:
            raise refusals.refused(
                _CODE.INTERNAL, "tiercast: the gRPC call contains no request message"
            ) from None
        self._send(await self._method.handle(request, self))

    def _send(self, response: Any) -> None:
        if self._is_cancelled:
            raise ConnectionResetError
        connection, data = self._connection, response.SerializeToString()
        if not self._has_responded:
            self._has_responded = True
            connection.http2.send_headers(self._stream, _RESPONSE)
        connection.http2.send_data(self._stream, _PREFIX.pack(0, len(data)) + data)
        connection.flush_soon()

    async def _wait_for_data(self, size_bytes: int) -> bool:
        """Wait until `size_bytes` bytes of request data have arrived, and return True. Return False if the client
        ends the stream cleanly, between two messages.
        """
        stream = self._stream
        while len(stream.received) < size_bytes:
            if stream.ended and stream.received:
                raise refusals.refused(
                    _CODE.INTERNAL, "tiercast: the request ends in the middle of a message"
                )
            if stream.ended:
                return False
            self._connection.http2.expect(stream, size_bytes)
            self._connection.flush_soon()
            await self._progress()
        return True

    async def _drain(self) -> None:
        while self._stream.unsent or self._connection.is_paused:
            await self._progress()

    async def _progress(self) -> None:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter


def _trailers(status: grpc.StatusCode, detail: str) -> bytes:
    message = urllib.parse.quote(detail[:DETAIL_CHARACTERS], safe=_PRINTABLE, errors="replace")
    return http2.encode_headers(("grpc-status", str(status.value[0])), ("grpc-message", message))


def _check_size(size_bytes: int) -> None:
    if size_bytes > REQUEST_BYTES:
        raise refusals.refused(
            _CODE.RESOURCE_EXHAUSTED, f"tiercast: the request is too large (limit {REQUEST_BYTES} bytes)"
        )


def _decompressed(data: bytes, encoding: bytes) -> bytes:
    if encoding not in _ZLIB_FORMATS:
        raise refusals.refused(
            _CODE.UNIMPLEMENTED, "tiercast: a request can be compressed only with gzip or deflate"
        )
    decompressor = zlib.decompressobj(_ZLIB_FORMATS[encoding])
    with contextlib.suppress(zlib.error):
        plain = decompressor.decompress(data, REQUEST_BYTES + 1)
        _check_size(len(plain))
        if decompressor.eof:
            return plain
    raise refusals.refused(_CODE.INTERNAL, "tiercast: the compressed request is damaged")
