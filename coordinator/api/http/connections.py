"""The web role's listener, which limits the number of connections and closes slow or idle connections.

aiohttp alone is not enough: it waits indefinitely for a first request, does not count connections during the TLS
handshake, and lets idle connections lock out other clients.

- At most `CONNECTIONS` connections are open, including those that are still in the TLS handshake. Connections
  for long polls have a separate limit.
- A connection counts as busy while its request is being handled, and as idle otherwise.
- When the limit is reached, the listener finds the client address with the most connections, and closes that
  address's oldest idle connection.
- A connection is closed if its first request header is incomplete after `HEAD_S`, if it is idle for `REST_S` after
  a response, or if the client reads nothing for `WRITE_S`.
"""

import asyncio
import contextlib
import functools
import socket
import ssl
import typing
from collections.abc import Iterator

from aiohttp import web

from tiercast.common import limits
from tiercast_core.hop import tls_transport
from tiercast_core.host import logs
from tiercast_core.support import connection_errors, tcp
from tiercast_core.trust import connection_limit

HEAD_S = 10.0
SHUTDOWN_S = 2.0  # do not wait longer for clients to close
REST_S = 30.0  # a command line that waits for a rollout sends its next request at once
CONNECTIONS = 1_000  # each needs a descriptor and some 10 KiB, in a handshake 60
WRITE_S = 20.0  # the same as for a client that follows events
PLAIN_BYTES = 64 * 1024
_TEXT = b"this port accepts only HTTPS; use an address that starts with https://\n"
PLAIN = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Content-Length: %d\r\nConnection: close\r\n\r\n%b" % (len(_TEXT), _TEXT)
)

_LOG = logs.Log("http")


class ClientConnection(asyncio.Protocol):
    """One client connection, which is tracked from the moment it is accepted, before the TLS handshake. Received
    data is passed on to aiohttp's request handler.
    """

    def __init__(self, inner: web.RequestHandler, connected: socket.socket, source: str) -> None:
        self.inner = inner
        self._connected = connected
        self.source = source
        self.ticket = 0
        self.begun = False
        """Whether the client has sent a request."""
        self.lost = asyncio.Event()
        self._transport: asyncio.Transport | None = None
        self._reads: asyncio.TimerHandle | None = None

    @property
    def connected(self) -> bool:
        """Whether the TLS handshake is complete."""
        return self._transport is not None

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        else:
            connection_limit.shut_down(self._connected)

    def stop_reading(self) -> None:
        """End a closing connection once its data is sent, without waiting for the client to confirm the end of TLS."""
        with contextlib.suppress(OSError):
            self._connected.shutdown(socket.SHUT_RD)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = typing.cast("asyncio.Transport", transport)
        self.inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        self.inner.data_received(data)

    def eof_received(self) -> None:
        self.inner.eof_received()

    def pause_writing(self) -> None:
        self.inner.pause_writing()
        self._require_read_progress(None)

    def resume_writing(self) -> None:
        if self._reads is not None:
            self._reads.cancel()
        self.inner.resume_writing()

    def _require_read_progress(self, before: int | None) -> None:
        """Set a timer that closes the connection unless the client reads some of the unsent data within
        `WRITE_S`.
        """
        assert self._transport is not None
        left = self._transport.get_write_buffer_size()
        if before is not None and left >= before:
            self._transport.abort()
            return
        self._reads = asyncio.get_running_loop().call_later(WRITE_S, self._require_read_progress, left)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._reads is not None:
            self._reads.cancel()
        self.inner.connection_lost(exc)
        self.lost.set()


class ClientConnections:
    """Tracks and limits the client connections of one HTTP server."""

    def __init__(self, limit: int | None = None, long_polls: int = 0) -> None:
        """`long_polls` is the number of further connections that may be open for long polls."""
        self._long_polls = long_polls
        self._polling: set[web.RequestHandler] = set()
        self._limit = limit or CONNECTIONS
        self._all: dict[web.RequestHandler, ClientConnection] = {}
        self._idle = connection_limit.PendingConnections(self._limit + long_polls)
        self._reported = False

    def __len__(self) -> int:
        return len(self._all)

    @property
    def limit(self) -> int:
        """The maximum number of connections, apart from those for long polls."""
        return self._limit

    def try_add(self, client: ClientConnection) -> bool:
        """Add a connection. Return False if the limit is reached and all connections are busy."""
        while len(self._all) - min(len(self._polling), self._long_polls) >= self._limit:
            if not self._idle.evict_one(client.source):
                self._log_limit_reached(client.source)
                return False
        self._reported = self._reported and len(self._all) > self._limit // 2
        self._all[client.inner] = client
        client.ticket = self._idle.register(client.source, functools.partial(self._evict, client))
        return True

    def leave(self, client: ClientConnection) -> None:
        self._idle.unregister(client.ticket)
        self._forget(client)

    def _forget(self, client: ClientConnection) -> None:
        self._all.pop(client.inner, None)
        self._polling.discard(client.inner)

    def set_polling(self, protocol: web.RequestHandler, *, is_polling: bool) -> None:
        """Record whether a connection's current or last request is a long poll that has not been rejected."""
        if is_polling and protocol in self._all:
            self._polling.add(protocol)
        else:
            self._polling.discard(protocol)

    @contextlib.contextmanager
    def mark_busy(self, protocol: web.RequestHandler) -> Iterator[None]:
        """Mark a connection as busy while its request is being handled."""
        client = self._all.get(protocol)
        if client is None:  # of another listener
            yield
            return
        self._idle.unregister(client.ticket)
        try:
            yield
        finally:
            if client.inner in self._all:
                client.ticket = self._idle.register(client.source, functools.partial(self._evict, client))

    async def finish_closing(self, _app: web.Application) -> None:
        """Wait until the connections of a stopped server are closed. A client does not read from a connection that it
        keeps for later requests.
        """
        closing = [client for client in self._all.values() if client.connected]
        for client in closing:
            client.stop_reading()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_S):
                for client in closing:
                    await client.lost.wait()

    def abort_established(self) -> None:
        """Close every HTTP/1.1 connection that has completed its handshake."""
        for client in tuple(self._all.values()):
            if client.connected:
                client.abort()

    def mark_request_seen(self, protocol: web.RequestHandler) -> None:
        """Record that the connection has sent a request."""
        if (client := self._all.get(protocol)) is not None:
            client.begun = True

    def _evict(self, client: ClientConnection) -> None:
        self._log_limit_reached(client.source)
        self._forget(client)
        client.abort()

    def _log_limit_reached(self, source: str) -> None:
        """Log a warning that the connection limit was reached. The warning is not repeated until the number of
        connections has fallen to half of the limit.
        """
        if not self._reported:
            _LOG.warning("too many connections", source=source, held=len(self._all))
        self._reported = True


CLIENT_CONNECTIONS: web.AppKey[ClientConnections] = web.AppKey("guests", ClientConnections)


class ProtocolSwitch(typing.Protocol):
    """Lets a second protocol, such as gRPC, share a port with HTTP/1.1 by choosing the protocol for each
    connection.
    """

    def context(self) -> ssl.SSLContext | None:
        """Return the TLS context for the next HTTP/1.1 connection, or None if the port has no TLS."""
        ...

    async def serve_other(self, connected: socket.socket, client: ClientConnection) -> bool:
        """If the client uses the second protocol rather than HTTP/1.1, serve the connection until it closes and
        return True. If the client uses HTTP/1.1, return False without consuming any data.
        """
        ...


class Site(web.BaseSite):
    """An aiohttp listening socket that limits the number of connections and closes slow or idle connections. If
    `switch` is given, the TLS context comes from `switch` rather than from `context`.
    """

    __slots__ = ("_address", "_port", "_switch")

    def __init__(
        self,
        runner: web.AppRunner,
        address: str,
        port: int,
        context: ssl.SSLContext | None,
        switch: ProtocolSwitch | None = None,
    ) -> None:
        super().__init__(runner, ssl_context=context, backlog=limits.LISTEN_BACKLOG)
        self._address = address
        self._port = port
        self._switch = switch

    @property
    def name(self) -> str:
        return f"{self._address}:{self._port}"

    async def start(self) -> None:
        """Start listening. Raises `OSError` if the address is in use."""
        await super().start()
        family = socket.AF_INET6 if ":" in self._address else socket.AF_INET
        listener = socket.create_server((self._address, self._port), family=family, backlog=self._backlog)
        assert isinstance(self._runner, web.AppRunner)
        acceptor = _Acceptor(listener, self._runner, self._ssl_context, self._switch)
        # aiohttp uses only the two methods of `_Acceptor`
        self._server = typing.cast("asyncio.AbstractServer", acceptor)


class _Acceptor:
    """Accepts connections on a listening socket in place of an `asyncio.Server`. Only the methods that aiohttp's
    runner calls are implemented.
    """

    def __init__(
        self,
        listener: socket.socket,
        runner: web.AppRunner,
        context: ssl.SSLContext | None,
        switch: ProtocolSwitch | None,
    ) -> None:
        self._listener = listener
        self._runner = runner
        self._context = context
        self._switch = switch
        self._clients = runner.app[CLIENT_CONNECTIONS]
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[asyncio.Task[None], ClientConnection] = {}
        self._accepts = tcp.Acceptor(listener, self._accept)

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        return () if self._listener.fileno() < 0 else (self._listener,)

    def close(self) -> None:
        """Stop accepting connections, and close the connections that have not finished their TLS handshake."""
        self._accepts.close()
        for client in self._tasks.values():
            if not client.connected:
                client.abort()
        self._listener.close()

    def _accept(self, connected: socket.socket, address: str) -> None:
        server = self._runner.server
        assert server is not None
        client = ClientConnection(server(), connected, connection_limit.client_key(address))
        if not self._clients.try_add(client):
            connected.close()
            return
        task = self._loop.create_task(self._serve_connection(connected, client))
        self._tasks[task] = client
        task.add_done_callback(functools.partial(self._on_closed, connected, client))

    def _on_closed(self, connected: socket.socket, client: ClientConnection, task: asyncio.Task[None]) -> None:
        connected.close()
        self._clients.leave(client)
        del self._tasks[task]
        connection_errors.report_task(
            connection_errors.Listener.HTTP if self._switch is None else connection_errors.Listener.ETCD, task
        )

    async def _serve_connection(self, connected: socket.socket, client: ClientConnection) -> None:
        header_timer = self._loop.call_later(HEAD_S, _close_if_no_request, client)
        try:
            if self._switch is not None and await self._switch.serve_other(connected, client):
                return
            context = self._context if self._switch is None else self._switch.context()
            if context is not None and (await tcp.peek(connected, 1)).isalpha():
                await _reject_plain_http(connected)
                return
            if context is None:
                await self._loop.connect_accepted_socket(lambda: client, connected)
            else:  # the event loop's own TLS has buffers for each connection
                await tls_transport.start(
                    connected, context, client, server_side=True, may_reject=False, close_s=SHUTDOWN_S
                )
            await client.lost.wait()
        except OSError:  # of the handshake
            return
        finally:
            header_timer.cancel()  # otherwise many short connections would each be kept for that time


async def _reject_plain_http(connected: socket.socket) -> None:
    """Tell a client that sent plain HTTP to use HTTPS. Such a client is easy to detect, because TLS never starts
    with a letter.
    """
    loop = asyncio.get_running_loop()
    await loop.sock_recv(connected, PLAIN_BYTES)  # closing with unread data would discard the answer
    await loop.sock_sendall(connected, PLAIN)


def _close_if_no_request(client: ClientConnection) -> None:
    if not client.begun:
        client.abort()
