"""Adds TLS to a connection by placing a `tls_session` between the event loop's TCP transport and a protocol.

The event loop still handles sockets, queues and flow control.

Invariants: if the handshake fails, the protocol is never called. Otherwise it receives `connection_made`, its
data in order, and exactly one `connection_lost`.
"""

import asyncio
import socket
import ssl
import typing

from coordinator.hop import tls_session


async def start(
    connected: socket.socket, context: ssl.SSLContext, protocol: asyncio.Protocol, *, server_side: bool
) -> None:
    """Take over a TCP connection, and return after its handshake; the caller limits the time. Raises `OSError`, such as
    `ssl.SSLError`.
    """
    loop = asyncio.get_running_loop()
    # asyncio leaves this out for a socket that was created without the number of its protocol
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    made = _Transport(tls_session.Session(context, server_side=server_side), protocol)
    try:
        await loop.connect_accepted_socket(lambda: made, connected)
    except BaseException:
        made.connection_lost(None)  # uvloop closes without this call, also after a whole handshake
        raise
    try:
        problem = await made.handshake
    except asyncio.CancelledError:
        made.abort()
        raise
    if problem is not None:
        raise problem


class _Transport(asyncio.Transport, asyncio.Protocol):
    """The TLS layer. It acts as a protocol towards the TCP transport, and as a transport towards the protocol
    above.
    """

    __slots__ = ("_above", "_below", "_closing", "_made", "_problem", "_session", "handshake")

    def __init__(self, session: tls_session.Session, above: asyncio.Protocol) -> None:
        self._session = session
        self._above = above
        self._below: asyncio.Transport
        self._made = self._closing = False
        self._problem: Exception | None = None
        self.handshake: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        """Resolves to None after the handshake, or to the error if the connection closes before then."""

    # Called by the TCP transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = typing.cast("asyncio.Transport", transport)
        self.data_received(b"")

    def data_received(self, data: bytes) -> None:
        session = self._session
        try:
            plain = session.receive(data)
        except ssl.SSLError as wrong:
            self._below.write(session.unsent)
            self._fail(wrong)
            return
        if session.unsent:
            self._below.write(session.unsent)
        if not self._made and session.established and not self.handshake.done():
            self._made = True
            self.handshake.set_result(None)
            self._above.connection_made(self)
        if plain and self._made and not self._closing:
            self._above.data_received(plain)
        if session.ended:
            self.close()
            self.abort()  # the peer takes nothing more, so that a queue would never empty

    def eof_received(self) -> None:
        self.abort()  # as above

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed connection to the protocol above. A second call has no effect."""
        self._closing = True
        problem, self._problem = self._problem or exc, None
        above, self._above = self._above, asyncio.Protocol()  # a cycle would keep the session in memory
        if self._made:
            above.connection_lost(problem)
        elif not self.handshake.done():
            self.handshake.set_result(problem or ConnectionResetError("closed during the TLS handshake"))

    def pause_writing(self) -> None:
        if self._made:
            self._above.pause_writing()

    def resume_writing(self) -> None:
        if self._made:
            self._above.resume_writing()

    def _fail(self, problem: Exception) -> None:
        self._problem = problem
        self.abort()

    # Called by the protocol above.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._closing:
            try:
                self._below.write(self._session.encrypt(data))
            except ssl.SSLError as wrong:
                self._fail(wrong)

    def close(self) -> None:
        """Close gracefully: wait until the peer has read all data and has closed its end. The caller enforces a
        timeout with `abort`.

        Closing a socket while data is still arriving resets the connection, and the peer could lose data that it
        has not read yet.
        """
        if not self._closing:
            self._closing = True
            self._below.write(self._session.end())
            self._below.resume_reading()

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
        return self._session.tls if name == "ssl_object" else self._below.get_extra_info(name, default)
