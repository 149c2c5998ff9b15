"""Serves the HTTP/2 connections of an etcd port on the process's own event loop.

Each request runs in its own task, which is cancelled if the client cancels the request or disconnects. A request that
has arrived whole may take a shortcut without a task, and counts towards the same limits. The responses that become
ready in one iteration of the event loop are sent together.

- The server keeps reading requests while a client's socket is full, and keeps little data in the socket. A lease
  renewal therefore does not wait for a large response on the same connection.
- Requests and responses count towards `budgets`. A request above the budget is rejected, because waiting would block
  a proxy that forwards frames in order. A read waits for room without holding its response.
- A request that makes no progress is ended.
- Until a call on a connection has been authorized, the connection can keep only a few calls waiting, and it gives way
  to new connections.
"""

import abc
import asyncio
import contextlib
import socket
import ssl
import typing
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

from coordinator.api.etcd import budgets, client_certificates, http2, logins, responders
from coordinator.api.http import connections
from tiercast import errors
from tiercast.common import limits
from tiercast_core.hop import tls_transport
from tiercast_core.support import connection_errors, tcp

CLOSE_S: Final = 0.2  # for the client to read the last responses
CHECK_S: Final = 2.0  # between two checks for progress
FEW_CALLS: Final = 16  # for a connection without credentials, and for any connection when the port is nearly full
SCANS: Final = 16  # reads of key ranges that a port builds at the same time; one connection gets half of them
BURSTS: Final = 32  # writes to one connection before the other connections get their turn
BACKLOG_BYTES: Final = 128 * 1024  # of headers and control frames; above this, the client's requests are not read

Authorize = Callable[[Any], Awaitable[None]]
"""A function that takes a call, and raises an error unless the caller may make it."""


def unreserved_calls() -> int:
    """Return the number of calls above which a port accepts further ones only from connections that have few."""
    return limits.KV_ETCD_STREAMS - limits.KV_ETCD_STREAMS // 4


class Server:
    """The HTTP/2 server of one port, which keeps track of its open connections and running calls."""

    def __init__(
        self, begin: Callable[[Connection, http2.Stream], Exchange], guests: connections.ClientConnections
    ) -> None:
        """Create the server. `begin` chooses the protocol of a new request, and returns the object that serves it."""
        self.begin = begin
        self.client_connections = guests
        self.requests = budgets.PortMemoryBudget(limits.KV_ETCD_PORT_BYTES, limits.KV_ETCD_REQUEST_BYTES)
        self.responses = budgets.PortMemoryBudget(limits.KV_ETCD_PORT_BYTES, limits.KV_ETCD_RESPONSE_BYTES)
        self.scans = asyncio.Semaphore(SCANS)
        self.connections: set[Connection] = set()
        self.calls: dict[Exchange, asyncio.Task[None] | None] = {}
        """The calls in progress. A call that has taken a shortcut has no task."""
        self.is_closing = False
        self.last_call_ended = asyncio.Event()
        """Is set when the last call of a closing server ends."""

    async def serve(
        self, connected: socket.socket, context: ssl.SSLContext | None, client: connections.ClientConnection
    ) -> None:
        """Serve a client until its connection closes. Raises `OSError` if the TLS handshake fails. If `context` is
        None, the connection has no TLS.

        Thousands of clients may reconnect at the same time after a change of leader. TLS handshakes are therefore
        computed in short time slices, so that the store on this coordinator can still send its heartbeats.

        A handshake is never rejected for having waited too long. Waiting is better for gRPC clients: they accept a
        delay of 20 s, but a rejection makes their requests fail.
        """
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        tcp.limit_unsent(connected, http2.BURST_BYTES)
        connection = Connection(self, client)
        if context is None:
            connection.auth_context = client_certificates.PLAIN_CONTEXT
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await connection.loop.connect_accepted_socket(lambda: connection, connected)
        else:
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
        await self._wait_for_calls(grace_s)
        for connection in tuple(self.connections):
            connection.close()
        while self.connections:
            await next(iter(self.connections)).lost.wait()
        await self._wait_for_calls(grace_s)

    async def _wait_for_calls(self, grace_s: float) -> None:
        if self.calls:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(grace_s):
                    await self.last_call_ended.wait()


class Connection(asyncio.Protocol):
    """One client's connection after its TLS handshake. It implements `http2.StreamCallbacks`."""

    listener_kind = connection_errors.Listener.ETCD

    def __init__(self, server: Server, client: connections.ClientConnection) -> None:
        self.http2 = http2.Connection(self, limits.KV_ETCD_CONNECTION_STREAMS)
        self.server = server
        self.requests, self.responses = (
            budgets.ConnectionShare(server.requests),
            budgets.ConnectionShare(server.responses),
        )
        self.scans = asyncio.Semaphore(SCANS // 2)
        self.is_trusted = False
        """Whether a call on this connection has been authorized."""
        self.anonymous: set[Exchange] = set()
        """The calls that are waiting without having been authorized."""
        self.lost = asyncio.Event()
        self.peer = ""
        self.auth_context: dict[str, list[bytes]] = {}
        self.login: tuple[object, str] = None, ""
        """The headers of the last request, and their token. Requests with equal headers share one object."""
        self.loop = asyncio.get_running_loop()
        self._client_connection = client
        self._calls: dict[int, Exchange] = {}
        self._opened: list[Exchange] = []
        """The calls that start when the received data has been processed, because it usually contains their request."""
        self._transport: asyncio.Transport
        self._will_flush = self._was_used = self._is_full = self._is_deaf = False
        self._held = contextlib.ExitStack()
        self._timer: asyncio.TimerHandle

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = typing.cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=http2.FRAME_BYTES)
        self.server.connections.add(self)
        self._timer = self.loop.call_later(limits.KV_ETCD_IDLE_S, self._close_if_idle)
        address, port = (transport.get_extra_info("peername") or ("", 0))[:2]
        self.peer = f"ipv6:[{address}]:{port}" if ":" in address else f"ipv4:{address}:{port}"
        if (session := transport.get_extra_info("ssl_object")) is not None:
            self.auth_context = client_certificates.auth_context(session)
        if self.server.is_closing:
            self.close()
        self._flush()

    def data_received(self, data: bytes) -> None:
        try:
            self.http2.receive(data)
        except http2.ViolationError as violation:
            self.http2.go_away(violation.code)
            self.close()
            return
        finally:
            opened, self._opened = self._opened, []
            for call in opened:
                call.start()
        self._client_connection.begun = self.http2.is_established
        if self._is_full and len(self.http2.output) > BACKLOG_BYTES and not self._is_deaf:
            self._is_deaf = True
            self._transport.pause_reading()
        self.flush_soon()

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        self.flush_soon()
        if self._is_deaf:
            self._is_deaf = False
            self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 the calls end either way
        self._timer.cancel()
        self.lost.set()
        self._held.close()
        self.server.connections.discard(self)
        self._cancel_calls()

    def trust(self) -> None:
        """Record that a call has been authorized. From now on, the connection does not give way to new ones."""
        if not self.is_trusted and not self.lost.is_set():
            self.is_trusted = True
            self._held.enter_context(self.server.client_connections.mark_busy(self._client_connection.inner))

    def flush_soon(self) -> None:
        """Schedule the output to be sent after the other ready tasks have run, so that several responses share one
        write.
        """
        if not self._will_flush and not self._is_full and self.http2.has_output:
            self._will_flush = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        for _ in range(BURSTS):
            if self._is_full or not self.http2.has_output or self._transport.is_closing():
                return
            self._write()
        self.flush_soon()

    def _write(self) -> None:
        if output := self.http2.take_output():
            self._transport.write(output)

    def go_away(self) -> None:
        """Send an HTTP/2 GOAWAY frame, which tells the client to use another connection for its next requests."""
        self.http2.go_away()
        self._flush()

    def close(self) -> None:
        """Send the buffered output, cancel the running calls, and close the connection."""
        output, self.http2.output = self.http2.output, bytearray()
        if output and not self._transport.is_closing():
            self._transport.write(output)
        self._cancel_calls()
        self._transport.close()
        self._timer.cancel()
        self._timer = self.loop.call_later(CLOSE_S, self.abort)

    def abort(self) -> None:
        """Close the connection immediately."""
        self._transport.abort()

    def opened(self, stream: http2.Stream) -> None:
        server, self._was_used = self.server, True
        call, own, total = server.begin(self, stream), len(self._calls), len(server.calls)
        is_full = total >= (unreserved_calls() if own >= FEW_CALLS else limits.KV_ETCD_STREAMS)
        if server.is_closing:
            call.reject(errors.NoCoordinatorError("the etcd port is closing"))
        elif is_full or own >= 2 * limits.KV_ETCD_CONNECTION_STREAMS:  # with cancelled calls
            call.reject(errors.BusyError("too many concurrent calls"))
        else:
            self._calls[stream.number], server.calls[call] = call, None
            self._opened.append(call)

    def progressed(self, stream: http2.Stream) -> None:
        if (call := self._calls.get(stream.number)) is not None and call.waiters:
            call.wake()

    def reset(self, stream: http2.Stream) -> None:
        if (call := self._calls.get(stream.number)) is not None:
            call.cancel()

    def forget(self, call: Exchange) -> None:
        """Remove a call that has ended."""
        server = self.server
        del self._calls[call.stream.number], server.calls[call]
        self.anonymous.discard(call)
        if server.is_closing and not server.calls:
            server.last_call_ended.set()

    def _cancel_calls(self) -> None:
        for call in self._calls.values():
            call.cancel()

    def _close_if_idle(self) -> None:
        if self._calls or self._was_used:
            self._was_used = bool(self._calls)
            self._timer = self.loop.call_later(limits.KV_ETCD_IDLE_S, self._close_if_idle)
        else:
            self.go_away()
            self.close()


class Exchange(responders.Responder):
    """One request and its response. A subclass implements the protocol on top of HTTP/2, which is gRPC or JSON."""

    def __init__(self, connection: Connection, stream: http2.Stream) -> None:
        super().__init__(connection.responses)
        self.connection = connection
        self.stream = stream
        self.is_stream = False
        """Whether the call can have many requests and responses."""
        self.has_responded = self._is_over = self._is_authorized = False
        self._request = budgets.MessageReservation(connection.requests)
        self._task: asyncio.Task[Any] | None = None
        self.waiters: list[asyncio.Future[None]] = []

    @abc.abstractmethod
    async def serve(self) -> None:
        """Handle the request, and end the response with `finish`."""

    @abc.abstractmethod
    def reject(self, error: errors.TiercastError) -> None:
        """End the response with an error, without handling the request."""

    def peer(self) -> str:
        """Return the client's address."""
        return self.connection.peer

    def auth_context(self) -> dict[str, list[bytes]]:
        """Return the client's certificate, if it has presented one."""
        return self.connection.auth_context

    @property
    def token(self) -> str:
        """The token with which the client has logged in, or an empty string."""
        connection, headers = self.connection, self.stream.headers
        if connection.login[0] is not headers:
            connection.login = headers, logins.token(self.header)
        return connection.login[1]

    def header(self, name: str) -> str:
        return self.stream.headers.get(name.encode(), b"").decode("latin-1")

    def start(self) -> None:
        """Serve the request in a task."""
        self.connection.server.calls[self] = self.connection.loop.create_task(self.run())

    async def run(self) -> None:
        """Serve the request unless it has already been cancelled, and then release its budgets."""
        try:
            if not self._is_over:
                self._task = self.connection.server.calls[self]
                await self.serve()
        except Exception as error:  # noqa: BLE001 nothing awaits this task
            connection_errors.report(connection_errors.Listener.ETCD, error)
        finally:
            self._task = None
            self.connection.forget(self)
            if not self._is_over:
                self.reset(http2.Code.INTERNAL_ERROR)
            self._request.release()
            self.response_claim.release()

    def wake(self) -> None:
        """Wake the tasks that are waiting to read or to write."""
        while self.waiters:
            if not (waiter := self.waiters.pop()).done():
                waiter.set_result(None)

    def cancel(self) -> None:
        """Cancel the call's handler. This method is used when nothing more can be sent to the client."""
        task, self._task, self._is_over = self._task, None, True
        if task is not None:
            task.cancel()

    # The request.

    async def receive(self, size_bytes: int, authorize: Authorize | None, *, may_idle: bool = False) -> bool:
        """Wait until `stream.received` holds `size_bytes` bytes and return True, or return False if the request
        ends earlier. `authorize` is None if the call needs no credentials. If `may_idle` is set, the client can take
        any time. Raises `TiercastError` if the request is denied, exceeds the budget or makes no progress.
        """
        stream = self.stream
        if size_bytes > budgets.SMALL_BYTES:
            await self.reserve_request_bytes(size_bytes, authorize)
        if len(stream.received) < size_bytes and not stream.ended:
            await self.admit_long_lived_call(authorize)
            patience = None if may_idle else lambda: limits.KV_ETCD_STALL_S
            if not await self._wait(lambda: self._request_progress(size_bytes), patience):
                raise errors.TimedOutError("the rest of the request did not arrive")
        return len(stream.received) >= size_bytes

    async def reserve_request_bytes(self, size_bytes: int, authorize: Authorize | None) -> None:
        """Count a large request message towards the budget. Raises `TiercastError` if the request is denied or
        exceeds the budget.
        """
        if authorize is None:
            raise errors.TooLargeError(f"the request is too large (limit {budgets.SMALL_BYTES} bytes)")
        if size_bytes > http2.WINDOW_BYTES or not self.connection.is_trusted:
            await self._authorize(authorize)
        if not self._request.resize(size_bytes):
            raise errors.BusyError("too many large requests are in progress")

    def release_request_bytes(self) -> None:
        """Stop counting the last request message of a stream towards the budget."""
        self._request.release()

    async def admit_long_lived_call(self, authorize: Authorize | None) -> None:
        """Allow the call to stay open for a long time. Raises `TiercastError` if a client without credentials
        already has too many such calls.
        """
        connection = self.connection
        if connection.is_trusted or self in connection.anonymous:
            return
        is_crowded = len(connection.server.calls) > limits.KV_ETCD_STREAMS // 2
        if len(connection.anonymous) < (1 if is_crowded else FEW_CALLS):
            connection.anonymous.add(self)
        elif authorize is None:
            raise errors.BusyError("too many concurrent calls without credentials")
        else:
            await self._authorize(authorize)

    async def _authorize(self, authorize: Authorize) -> None:
        if not self._is_authorized:
            await authorize(self)
            self._is_authorized = True
            self.connection.trust()

    def _request_progress(self, size_bytes: int) -> int | None:
        """Measure the progress of a request. Other streams count, because the client chooses their order."""
        if len(self.stream.received) >= size_bytes or self.stream.ended or self._is_over:
            return None
        self.connection.http2.expect(self.stream, size_bytes)
        self.connection.flush_soon()
        return self.connection.http2.received_bytes // budgets.SMALL_BYTES

    # The response.

    @contextlib.asynccontextmanager
    async def scan_slot(self) -> AsyncIterator[None]:
        async with self.connection.scans, self.connection.server.scans:
            yield

    async def reserve_response(self, size_bytes: int) -> None:
        """Wait until the budget has room for the next response message, and reserve that room. Raises
        `TimedOutError` if the connection sends nothing for a long time.
        """
        if size_bytes <= budgets.SMALL_BYTES:
            return
        claim, connection = self.response_claim, self.connection
        claim.wait(size_bytes, self.wake)
        if not await self._wait(
            lambda: None if claim.size_bytes else connection.http2.sent_bytes // budgets.SMALL_BYTES,
            lambda: 2 * self._stall_s,
        ):
            raise errors.TimedOutError("too many responses are unread")

    async def send(self, headers: bytes, data: bytes) -> None:
        """Send response data, preceded by `headers` if it is the first, and wait until the data is on its way. If
        the waiting task is cancelled, the data is still sent. Raises `ConnectionError` if the call has ended.
        """
        if self._is_over:
            raise ConnectionResetError
        frames = self.connection.http2
        if not self.has_responded:
            self.has_responded = True
            frames.send_headers(self.stream, headers)
        frames.send_data(self.stream, data)
        self.connection.flush_soon()
        if self.stream.unsent:
            if len(data) > budgets.SMALL_BYTES:
                self.response_claim.set(len(data))
            await self.drain()
        self.response_claim.release()

    def respond_at_once(self, headers: bytes, data: bytes, trailers: bytes) -> bool:
        """Send the whole response and return True, or return False if the response needs `send` and `finish`."""
        if self._is_over or not self.connection.http2.respond(self.stream, headers, data, trailers):
            return False
        self.has_responded = self._is_over = True
        self.connection.flush_soon()
        return True

    async def drain(self) -> None:
        """Wait until all response data is on its way. If the client stops reading, reset the stream and raise
        `ConnectionError`.
        """
        if not await self._wait(self._response_progress, self._slow_reader_timeout_s):
            self.reset(http2.Code.INTERNAL_ERROR)  # etcd's Go client resumes a watch after this code
            raise ConnectionResetError

    def finish(self, trailers: bytes = b"") -> None:
        """End the response. All its data must be on its way."""
        if not self._is_over:
            self._is_over = True
            self.connection.http2.finish(self.stream, trailers)
            self.connection.flush_soon()

    def reset(self, code: http2.Code) -> None:
        """End a response that cannot be completed, and cancel the call's handler."""
        if not self._is_over:
            self.connection.http2.reset(self.stream.number, code)
            self.connection.flush_soon()

    def _response_progress(self) -> int | None:
        """Measure the progress of a response. A stream that only waits for its turn advances with its connection."""
        if not self.stream.unsent:
            return None
        position = self.connection.http2.sent_bytes if self.stream.send_window > 0 else -len(self.stream.unsent)
        return position // budgets.SMALL_BYTES

    @property
    def _stall_s(self) -> float:
        return limits.KV_ETCD_WATCH_STALL_S if self.is_stream else limits.KV_ETCD_STALL_S

    def _slow_reader_timeout_s(self) -> float:
        is_blocking_others = (
            self.response_claim.size_bytes > budgets.FREE_BYTES and self.connection.server.responses.is_contended
        )
        return min(limits.KV_ETCD_CONTENDED_S, self._stall_s) if is_blocking_others else self._stall_s

    async def _wait(self, position: Callable[[], int | None], patience_s: Callable[[], float] | None) -> bool:
        """Wait until `position` returns None, and return True. Return False if the position does not change for
        `patience_s` seconds.
        """
        loop, last, since = self.connection.loop, None, 0.0
        while (current := position()) is not None:
            if current != last:
                last, since = current, loop.time()
            elif patience_s is not None and loop.time() - since > patience_s():
                return False
            waiter = loop.create_future()
            self.waiters.append(waiter)
            timer = None if patience_s is None else loop.call_later(CHECK_S, self.wake)
            try:
                await waiter
            finally:
                if timer is not None:
                    timer.cancel()
        return True
