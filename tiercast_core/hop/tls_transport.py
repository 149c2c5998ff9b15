"""Adds TLS to a connection by placing a `tls_session` between the event loop's TCP transport and an asyncio
protocol.

The event loop still handles sockets, queues and flow control. `handshake_queue` decides the order in which the
handshakes of one event loop are computed. The computation runs in short time slices, so that the open connections
are served between the slices.

Invariants:

- If the handshake fails, the protocol is never called.
- If the handshake succeeds, the protocol receives `connection_made`, then the data in order, and then exactly one
  `connection_lost`.
"""

import asyncio
import math
import socket
import ssl
import time
import typing
import weakref

from tiercast_core.hop import handshake_queue, tls_session
from tiercast_core.support import connection_errors, tcp
from tiercast_core.trust import connection_limit

SLICE_S = 0.01  # how long handshakes are computed before the event loop serves the other connections
LAST_POLL_S = 0.05
QUEUED_BYTES = 32 * 1024  # if a waiting connection has received more than this, it is no longer read
BUSY_ALERT = b"\x15\x03\x03\x00\x02\x02\x50"
"""The fatal TLS alert `internal_error` (RFC 8446, section 6), with which an overloaded server rejects a handshake."""


class BusyError(ConnectionError):
    """The server rejected the TLS handshake because it is overloaded."""


async def start(  # noqa: PLR0913 the options are passed by name
    connected: socket.socket,
    context: ssl.SSLContext,
    protocol: asyncio.Protocol,
    *,
    server_side: bool,
    response_s: float | None = None,
    may_reject: bool = True,
    close_s: float | None = None,
) -> None:
    """Start TLS on a TCP connection, and return when the handshake is complete. The caller must limit the total
    time.

    `response_s` limits each wait for the peer. Time in this process's own handshake queue does not count towards
    that limit.

    If `may_reject` is set, an overloaded server may reject a handshake that has been queued for more than half of
    `limits.DIAL_TIMEOUT_S`. By then, a Tiercast client would probably time out before the response arrived.

    `close_s` limits how long the transport's `close` waits for the peer.

    Raises a subclass of `OSError` on failure, such as `ssl.SSLError`, `BusyError` or `TimeoutError`.
    """
    loop = asyncio.get_running_loop()
    # asyncio omits this option for a socket that was created without a protocol number.
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    transport = _Transport(tls_session.Session(context, server_side=server_side), protocol, connected, response_s)
    transport.may_reject, transport.close_s = may_reject, close_s
    try:
        await loop.connect_accepted_socket(lambda: transport, connected)
    except BaseException:
        transport.connection_lost(None)  # uvloop closes without this call, also after a whole handshake
        raise
    try:
        problem = await transport.handshake
    except asyncio.CancelledError:
        transport.abort()
        raise
    if problem is not None:
        raise problem


class _HandshakeScheduler:
    """Computes the queued handshakes of one event loop."""

    def __init__(self) -> None:
        self.queue = handshake_queue.HandshakeQueue["_Transport"]()
        self._is_scheduled = False

    def wake(self) -> None:
        """If any handshake is waiting, schedule a short time slice for computing handshakes. The slice runs in the
        next iteration of the event loop.
        """
        if self.queue and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._compute_slice)

    def _compute_slice(self) -> None:
        until = time.monotonic() + SLICE_S
        try:
            while self.queue:
                transport, verdict = self.queue.take(time.monotonic())
                transport.take_turn(verdict)
                if time.monotonic() >= until:
                    break
        finally:
            self._is_scheduled = False
            self.wake()


_SCHEDULERS = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _HandshakeScheduler]()


class _Transport(asyncio.Transport, asyncio.Protocol):
    """The TLS layer of a connection. The TCP transport sees this object as its protocol, and the application's
    protocol sees it as its transport.
    """

    __slots__ = (
        "_above", "_below", "_closing", "_has_sent", "_is_connected", "_problem", "_queued", "_response_s", "_session",
        "_socket",
        "_timer", "_turns", "close_s", "handshake", "may_reject",
    )  # fmt: skip

    def __init__(
        self,
        session: tls_session.Session,
        above: asyncio.Protocol,
        connected: socket.socket,
        response_s: float | None,
    ) -> None:
        self._session = session
        self._socket = connected
        self._response_s = response_s
        self._timer: asyncio.TimerHandle | None = None
        self._turns = _SCHEDULERS.setdefault(asyncio.get_running_loop(), _HandshakeScheduler())
        self._queued: bytes | None = None
        """The received bytes that wait for this handshake's turn, or None if the handshake is not in the queue."""
        self._has_sent = False
        self.may_reject = True
        self.close_s: float | None = None
        self._above = above
        self._below: asyncio.Transport
        self._is_connected = self._closing = False
        self._problem: Exception | None = None
        self.handshake: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        """Resolves to None after the handshake, or to the error if the connection closes before then."""

    # Called by the TCP transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = typing.cast("asyncio.Transport", transport)
        if not self._session.tls.server_side:
            self._queue(b"")

    def data_received(self, data: bytes) -> None:
        if self._is_connected:
            self._receive(data)
        elif data == BUSY_ALERT:
            self._fail(BusyError("the server rejected the TLS handshake because it is overloaded"))
        else:
            self._queue(data)

    def _receive(self, data: bytes) -> None:
        session = self._session
        try:
            plain = session.receive(data)
        except ssl.SSLError as error:
            self._below.write(session.unsent)
            self._fail(error)
            return
        if session.unsent:
            self._below.write(session.unsent)
        if not self._is_connected and session.established and not self.handshake.done():
            self._is_connected = True
            self.handshake.set_result(None)
            self._above.connection_made(self)
        if plain and self._is_connected and not self._closing:
            self._above.data_received(plain)
        if session.ended:
            self.close()
            self.abort()  # the peer accepts no more data, so a queue would never empty

    def eof_received(self) -> None:
        if self._queued is not None and self._has_sent:  # the peer's last messages may follow its handshake
            self.take_turn(handshake_queue.HandshakeAction.COMPUTE)
        self.abort()  # as above

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the application's protocol that the connection has closed. A second call has no effect."""
        self._closing = True
        self._stop_timer()
        self._turns.queue.remove(self)
        problem, self._problem = self._problem or exc, None
        above, self._above = self._above, asyncio.Protocol()  # a cycle would keep the session in memory
        if self._is_connected:
            above.connection_lost(problem)
        elif not self.handshake.done():
            self.handshake.set_result(
                problem or ConnectionResetError("the connection was closed during the TLS handshake")
            )

    def pause_writing(self) -> None:
        if self._is_connected:
            self._above.pause_writing()

    def resume_writing(self) -> None:
        if self._is_connected:
            self._above.resume_writing()

    @property
    def listener_kind(self) -> connection_errors.Listener:
        return connection_errors.listener_of(self._above)

    def _fail(self, problem: Exception) -> None:
        self._problem = problem
        self.abort()

    # The handshake.

    def _queue(self, data: bytes) -> None:
        """Buffer received handshake bytes until the handshake queue selects this connection."""
        self._stop_timer()
        if self._queued is None:
            try:
                self._enter_queue()
            except OSError as error:  # the peer has already reset the connection
                self._fail(error)
                return
        self._queued = (self._queued or b"") + data
        if len(self._queued) > QUEUED_BYTES:
            self._below.pause_reading()
        self._turns.wake()

    def _enter_queue(self) -> None:
        queue = self._turns.queue
        if self._has_sent:
            queue.add_started(self)
        elif self._session.tls.server_side:
            source = connection_limit.client_key(self._socket.getpeername()[0])
            since = time.monotonic() - tcp.idle_s(self._socket) if self.may_reject else math.inf
            queue.add_new(self, source, since)
        else:
            queue.add_new(self, "")

    def take_turn(self, verdict: handshake_queue.HandshakeAction) -> None:
        """Compute the next step of the handshake, or reject the handshake."""
        data, self._queued = self._queued or b"", None
        if self.is_closing():
            return
        if verdict is handshake_queue.HandshakeAction.REJECT:
            self._below.write(BUSY_ALERT)
            self._fail(BusyError("too many clients are connecting at the same time"))
            return
        if len(data) > QUEUED_BYTES:
            self._below.resume_reading()
        try:
            self._receive(data)
        except Exception as problem:
            connection_errors.count(self.listener_kind, problem)
            self._fail(problem)  # as the event loop does if a protocol raises an exception
            raise
        self._has_sent = self._has_sent or bool(self._session.unsent)
        if self._response_s is not None and not (self._is_connected or self._closing):
            self._timer = asyncio.get_running_loop().call_later(self._response_s, self._time_out_handshake)

    def _time_out_handshake(self) -> None:
        """Time out the TLS handshake, but only after the event loop has polled the socket once more. The extra poll
        matters if this process was starved of CPU time, because the peer's response may already be waiting in the
        socket.
        """
        problem = TimeoutError("the peer did not respond to the TLS handshake")
        self._timer = asyncio.get_running_loop().call_later(LAST_POLL_S, self._fail, problem)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # Called by the protocol above.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._closing:
            try:
                self._below.write(self._session.encrypt(data))
            except ssl.SSLError as error:
                self._fail(error)

    def close(self) -> None:
        """Close the connection gracefully, by waiting until the peer has read all data and has closed its end.
        Without `close_s`, the caller must call `abort` to enforce a timeout.

        The wait is needed because closing a socket while data is still arriving resets the connection. The peer
        could then lose data that it has not read yet.
        """
        if not self._closing:
            self._closing = True
            self._below.write(self._session.end())
            self._below.resume_reading()
            if self.close_s is not None:
                self._timer = asyncio.get_running_loop().call_later(self.close_s, self.abort)

    def abort(self) -> None:
        self._closing = True
        self._below.abort()

    def is_closing(self) -> bool:
        return self._closing or self._below.is_closing()

    def pause_reading(self) -> None:
        self._below.pause_reading()

    def resume_reading(self) -> None:
        self._below.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._below.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: object = None) -> object:
        if name == "sslcontext":
            return self._session.tls.context
        return self._session.tls if name == "ssl_object" else self._below.get_extra_info(name, default)
