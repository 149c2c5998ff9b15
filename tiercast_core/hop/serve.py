"""Listens for children on a TCP or Unix socket, and owns the incoming connections.

This module is used instead of asyncio's server, so that a connection already counts against the connection limits
during its TLS handshake. If children connect faster than the process can serve them, `handshake_queue` decides
which handshakes are computed.

Invariants:

- There are at most `limits.LINKS` authenticated connections and `limits.UNKNOWN` unauthenticated connections.
- An unauthenticated connection lasts no longer than a handshake plus `HELLO_S`.
- No number of unauthenticated connections can lock out a source address that has only a few connections.
- No input from a peer can stop the listener.
"""

import asyncio
import contextlib
import errno
import functools
import os
import socket
from typing import Protocol

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core.hop import link, tls_transport
from tiercast_core.host import logs, ticks, unix_socket
from tiercast_core.support import connection_errors, dns_names
from tiercast_core.trust import connection_limit

ACCEPT_RETRY_S = 0.1
ACCEPT_BATCH = 16
TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS handshake."""

_LOG = logs.Log("hop")


class UnauthenticatedHandler(Protocol):
    """A handler for clients that do not start with a TLS handshake, such as joining machines. This interface is
    declared separately because its implementation, `enrollment.JoinEndpoint`, is too expensive to import in every
    worker process.
    """

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Handle a connection that does not start with a TLS handshake. The client's request must arrive by
        `until`, which is a time on the event loop's clock.
        """
        ...


class _Incoming:
    """One incoming connection."""

    def __init__(self, connected: socket.socket) -> None:
        self.ticket = 0
        self.link: link.Link | None = None
        self._connected = connected

    def evict(self) -> None:
        """Evict this unauthenticated connection, so that a source address with fewer connections can connect."""
        if self.link is not None:
            self.link.drop("evicted: too many unauthenticated connections")
        else:
            connection_limit.shut_down(self._connected)


class Server:
    """Accepts the connections of children on one listening socket, until `close` is called."""

    def __init__(
        self,
        listener: socket.socket,
        own: link.LocalCredentials | None,
        events: link.LinkEvents,
        links_max: int = limits.LINKS,
        strangers: UnauthenticatedHandler | None = None,
    ) -> None:
        """Start accepting connections on the socket `listener`. The socket must be non-blocking, and is closed
        together with the server.

        `own` holds the TLS credentials, and is None for a Unix socket. `strangers` handles clients that do not
        start with a TLS handshake, such as joining machines. If `strangers` is None, those clients are denied.
        """
        self.own = own
        """The TLS credentials. If they are replaced after a renewal, new connections use the new ones."""
        self._listener = listener
        self._events = events
        self._unauthenticated_handler = strangers
        self._links_max = links_max
        self._links: set[link.Link] = set()
        self._handlers: set[asyncio.Task[None]] = set()
        self._unknown = connection_limit.PendingConnections(min(limits.UNKNOWN, links_max))
        self._full = False
        self._crowded = False
        self._closing: str | None = None
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(listener.fileno(), self._accept)
        address = listener.getsockname()
        self._path = address if isinstance(address, str) else ""
        if self._path:
            self._loop.call_later(ticks.delay_s(unix_socket.CHECK_INTERVAL_S), self._check_socket_file)

    @property
    def port(self) -> int:
        """Return the TCP port. If port 0 was requested, this is the port that the kernel chose."""
        return int(self._listener.getsockname()[1])

    @property
    def connections(self) -> int:
        """Return the number of connections, including those that are still in their handshake."""
        return len(self._handlers)

    @property
    def unauthenticated_count(self) -> int:
        """Return the number of unauthenticated connections."""
        return len(self._unknown)

    def begin_closing(self, reason: str) -> None:
        """Free the port, and begin to close every connection. A second call has no effect."""
        if self._closing is None:
            self._closing = reason
            self._stop_listening()
        for item in list(self._links):
            item.close(reason)

    async def close(self, reason: str) -> None:
        """Like `begin_closing`, and wait until all connections are closed."""
        self.begin_closing(reason)
        if handlers := list(self._handlers):
            _done, late = await asyncio.wait(handlers, timeout=2 * link.CLOSE_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    def _stop_listening(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        self._listener.close()
        if self._path:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path)  # noqa: PTH108 one call beside the socket's own

    def _check_socket_file(self) -> None:
        """Recreate the Unix socket if a temporary-file cleaner has removed it. Open connections are unaffected."""
        if self._closing is not None:
            return
        if not unix_socket.file_exists(self._path):
            try:
                listener = _bind_unix_socket(self._path)
            except OSError as error:
                _LOG.warning("cannot recreate the socket file", path=self._path, reason=redaction.reason(error))
            else:
                _LOG.warning("recreated the socket file after it was removed", path=self._path)
                self._loop.remove_reader(self._listener.fileno())
                self._listener.close()
                self._listener = listener
                self._loop.add_reader(listener.fileno(), self._accept)
        self._loop.call_later(ticks.delay_s(unix_socket.CHECK_INTERVAL_S), self._check_socket_file)

    def _accept(self) -> None:
        """Accept at most `ACCEPT_BATCH` pending connections, so that a flood of new connections cannot starve the
        established connections.
        """
        for _ in range(ACCEPT_BATCH):
            try:
                connected, address = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:  # out of file descriptors or memory; retry when some may be free
                _LOG.warning("cannot accept connections", reason=redaction.reason(error))
                self._loop.remove_reader(self._listener.fileno())
                self._loop.call_later(ACCEPT_RETRY_S, self._resume_accepting)
                return
            self._register(connected, str(address[0]) if isinstance(address, tuple) else "")

    def _resume_accepting(self) -> None:
        if self._closing is None:
            self._loop.add_reader(self._listener.fileno(), self._accept)

    def _register(self, connected: socket.socket, source: str) -> None:
        if len(self._handlers) - len(self._unknown) >= self._links_max:
            connected.close()
            self._log_full()
            return
        self._full = False
        connected.setblocking(False)
        incoming = _Incoming(connected)
        before = self._unknown.pushed_out
        incoming.ticket = self._unknown.register(connection_limit.client_key(source), incoming.evict)
        self._log_evictions(source, crowded=self._unknown.pushed_out > before)
        task = self._loop.create_task(self._attend(connected, incoming))
        self._handlers.add(task)
        task.add_done_callback(functools.partial(self._on_done, incoming.ticket))

    def _on_done(self, ticket: int, task: asyncio.Task[None]) -> None:
        self._unknown.unregister(ticket)
        self._handlers.discard(task)
        connection_errors.report_task(
            connection_errors.Listener.LOCAL if self._path else connection_errors.Listener.HOP, task
        )

    def _log_full(self) -> None:
        if not self._full:
            _LOG.warning("reached the connection limit", links=len(self._handlers))
        self._full = True

    def _log_evictions(self, source: str, *, crowded: bool) -> None:
        """Log that connections are being evicted. The message is not repeated until the number of unauthenticated
        connections falls below half the limit.
        """
        if crowded and not self._crowded:
            self._crowded = True
            _LOG.warning("too many unauthenticated connections", source=source, held=len(self._unknown))
        elif self._crowded and len(self._unknown) < limits.UNKNOWN // 2:
            self._crowded = False

    async def _attend(self, connected: socket.socket, incoming: _Incoming) -> None:
        """Handle one connection from its TLS handshake until it closes."""
        with connected:
            until = self._loop.time() + limits.HELLO_S
            try:
                if self._unauthenticated_handler is not None and await self._is_non_tls(connected, until):
                    await self._unauthenticated_handler.attend(connected, until)
                    return
                connection = incoming.link = await self._authenticate(connected, until)
            except (OSError, errors.IdentityError) as error:  # the handshake failed or timed out
                _LOG.debug("handshake failed", reason=redaction.reason(error))
                return
            if connection.refused is not None:
                _LOG.warning("denied a connection", reason=connection.refused.message)
            self._links.add(connection)
            try:
                await self._wait_until_closed(connection, incoming)
            finally:
                self._links.discard(connection)

    async def _wait_until_closed(self, connection: link.Link, incoming: _Incoming) -> None:
        if self._closing is not None:
            connection.close(self._closing)
        try:
            async with asyncio.timeout(limits.HELLO_S):
                await connection.known()
        except TimeoutError:
            connection.close("no hello")
        else:
            self._unknown.unregister(incoming.ticket)
        await connection.lost()

    async def _is_non_tls(self, connected: socket.socket, until: float) -> bool:
        """Return whether the client's first byte shows that it is not starting a TLS handshake. Raises `OSError` if
        no byte arrives by the deadline `until`.
        """
        readable = asyncio.Event()
        self._loop.add_reader(connected.fileno(), readable.set)
        try:
            async with asyncio.timeout_at(until):
                await readable.wait()
        finally:
            self._loop.remove_reader(connected.fileno())
        first = connected.recv(1, socket.MSG_PEEK)
        if not first:
            raise ConnectionAbortedError("the client closed the connection without sending anything")
        return first != TLS_HANDSHAKE

    async def _authenticate(self, connected: socket.socket, until: float) -> link.Link:
        """Authenticate an incoming connection, by TLS handshake or by the peer credentials of a Unix socket, and
        return its `Link`.
        """
        if self.own is None:
            peer = link.unix_peer(connected)
            connection = link.Link(self._events, lambda _: peer)
            await self._loop.connect_accepted_socket(lambda: connection, connected)
            return connection
        connection = link.Link(self._events, self.own.peer)
        async with asyncio.timeout_at(until):
            await tls_transport.start(connected, self.own.server_context, connection, server_side=True)
        return connection


async def serve(
    address: str,
    port: int,
    own: link.LocalCredentials,
    events: link.LinkEvents,
    *,
    links_max: int = limits.LINKS,
    strangers: UnauthenticatedHandler | None = None,
) -> Server:
    """Listen for children over TLS. Raises `InUseError` if the port is in use, or `UnreachableError` if the
    address is not local.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((dns_names.listening_address(address), port))
        _listen(listener)
    except OSError as error:
        listener.close()
        raise _listen_error(error, f"{address}:{port}") from error
    return Server(listener, own, events, links_max, strangers)


async def serve_unix(path: str, events: link.LinkEvents, *, links_max: int = limits.LINKS) -> Server:
    """Listen on a Unix socket that only this user can open. Raises `InUseError` if another process is listening
    on it, or `UsageError` if the path is too long.
    """
    size = len(os.fsencode(path))
    if size > limits.UNIX_PATH_BYTES:
        raise errors.UsageError(f"the socket path is too long: {size} bytes (limit {limits.UNIX_PATH_BYTES})")
    _remove_stale_socket(path)
    try:
        return Server(_bind_unix_socket(path), None, events, links_max)
    except OSError as error:
        raise _listen_error(error, path) from error


def _bind_unix_socket(path: str) -> socket.socket:
    """Create a listening Unix socket at `path`. Raises `OSError` on failure."""
    unix_socket.make_folder(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        os.fchmod(listener.fileno(), 0o600)  # before bind, so that other users can never open the file
        listener.bind(path)
        _listen(listener)
    except OSError:
        listener.close()
        raise
    return listener


def _listen(listener: socket.socket) -> None:
    listener.setblocking(False)
    listener.listen(limits.LINKS)  # if the backlog overflowed, `tcp.idle_s` would miss seconds of waiting


def _remove_stale_socket(path: str) -> None:
    """Remove a stale Unix socket file that an exited process has left behind. Raises `InUseError` if a process is
    still listening on the socket.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(limits.DIAL_TIMEOUT_S)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)  # noqa: PTH108 one call beside the socket's own
        except FileNotFoundError:
            return
        except OSError as error:
            raise _listen_error(error, path) from error
        else:
            raise errors.InUseError(f"{path} is in use by another process")


def _listen_error(error: OSError, place: str) -> errors.TiercastError:
    match error.errno:
        case errno.EADDRINUSE:
            return errors.InUseError(
                f"{place} is already in use",
                hint=f"run `ss -lptn` to see which process is listening on {place}",
            )
        case errno.EADDRNOTAVAIL:
            return errors.UnreachableError(f"{place} is not an address of this machine")
        case errno.EACCES | errno.EPERM:
            return errors.NotAllowedError(f"this user is not permitted to listen on {place}")
        case _:
            return errors.UnreachableError(f"cannot listen on {place}: {redaction.reason(error)}")
