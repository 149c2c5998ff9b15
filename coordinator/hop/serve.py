"""The listener of a hop: a socket and its incoming links.

It replaces asyncio's server, so that connections in their handshake count too. Laws: at most `LINKS` links at once,
and at most `UNKNOWN` unauthenticated connections; none of these lasts longer than a handshake and `HELLO_S`, and any
number of them cannot lock out a source with few connections. No input of a peer ends the listener.

While more children connect than the process can serve, it closes the connections that have waited for half of a dial's
time. Otherwise it would spend all its time on handshakes that the children give up before their end.
"""

import asyncio
import contextlib
import errno
import functools
import os
import socket
from typing import Protocol

from coordinator import errors, limits
from coordinator.hop import link, tls_transport
from coordinator.host import logs, unix_socket
from coordinator.support import redaction, tcp
from coordinator.trust import connection_limit

ACCEPT_RETRY_S = 0.1
ACCEPT_BATCH = 16
TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS handshake."""

_LOG = logs.Log("hop")


class Strangers(Protocol):
    """Handles machines without an identity; `enrollment.Door` implements it, and is too heavy for every worker node."""

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Handle a connection whose first byte is not of TLS; its request must arrive by `until` of the loop's clock."""
        ...


class _Guest:
    """One incoming connection."""

    def __init__(self, connected: socket.socket) -> None:
        self.ticket = 0
        self.link: link.Link | None = None
        self._connected = connected

    def give_way(self) -> None:
        """Close it in favour of a source with fewer connections."""
        if self.link is not None:
            self.link.drop("crowded out")
        else:
            connection_limit.hang_up(self._connected)


class Server:
    """Accepts connections until it is closed."""

    def __init__(
        self,
        listener: socket.socket,
        own: link.Own | None,
        events: link.LinkEvents,
        links_max: int = limits.LINKS,
        strangers: Strangers | None = None,
    ) -> None:
        """`own` is None on a Unix socket; `strangers` handles machines without an identity, where they are accepted.

        `listener` must not block; it is closed with the server.
        """
        self.own = own
        """May be replaced when the identity is renewed; new links get the new one."""
        self._listener = listener
        self._events = events
        self._strangers = strangers
        self._links_max = links_max
        self._links: set[link.Link] = set()
        self._attended: set[asyncio.Task[None]] = set()
        self._unknown = connection_limit.Crowd(min(limits.UNKNOWN, links_max))
        self._full = False
        self._crowded = False
        self._behind = False
        """The last `_accept` did not get to the end of the waiting connections."""
        self._closing: str | None = None
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(listener.fileno(), self._accept)
        address = listener.getsockname()
        self._path = address if isinstance(address, str) else ""
        if self._path:
            self._loop.call_later(unix_socket.LOOK_S, self._look)

    @property
    def port(self) -> int:
        """Port of a TCP listener; the one chosen by the system where 0 was requested."""
        return int(self._listener.getsockname()[1])

    @property
    def connections(self) -> int:
        """All connections, those without a finished handshake included."""
        return len(self._attended)

    @property
    def unknown(self) -> int:
        """The number of unauthenticated connections."""
        return len(self._unknown)

    async def close(self, reason: str) -> None:
        """Accept no more, end every link, and return when all have ended; a second call has no effect."""
        if self._closing is None:
            self._closing = reason
            self._stop_listening()
        for item in list(self._links):
            item.close(reason)
        attended = list(self._attended)
        if attended:
            _done, late = await asyncio.wait(attended, timeout=2 * link.CLOSE_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    def _stop_listening(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        self._listener.close()
        if self._path:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path)  # noqa: PTH108 one call beside the socket's own

    def _look(self) -> None:
        """A cleaner of temporary files may remove a Unix socket: it is made again, and the open links go on."""
        if self._closing is not None:
            return
        if not unix_socket.there(self._path):
            try:
                fresh = _bound(self._path)
            except OSError as wrong:
                _LOG.warning("socket not made again", path=self._path, reason=redaction.reason(wrong))
            else:
                _LOG.warning("socket was removed, and made again", path=self._path)
                self._loop.remove_reader(self._listener.fileno())
                self._listener.close()
                self._listener = fresh
                self._loop.add_reader(fresh.fileno(), self._accept)
        self._loop.call_later(unix_socket.LOOK_S, self._look)

    def _accept(self) -> None:
        """Accept a few waiting connections: a flood of them must not delay the open links."""
        self._behind = False
        for _ in range(ACCEPT_BATCH):
            try:
                connected, address = self._listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as wrong:  # out of descriptors or memory, until a connection is closed
                _LOG.warning("cannot accept", reason=redaction.reason(wrong))
                self._loop.remove_reader(self._listener.fileno())
                self._loop.call_later(ACCEPT_RETRY_S, self._accept_again)
                return
            self._place(connected, str(address[0]) if isinstance(address, tuple) else "")
        self._behind = True

    def _accept_again(self) -> None:
        if self._closing is None:
            self._loop.add_reader(self._listener.fileno(), self._accept)

    def _place(self, connected: socket.socket, source: str) -> None:
        if len(self._attended) - len(self._unknown) >= self._links_max:
            connected.close()
            self._say_full()
            return
        self._full = False
        connected.setblocking(False)
        guest = _Guest(connected)
        before = self._unknown.pushed_out
        guest.ticket = self._unknown.enter(connection_limit.of_one(source), guest.give_way)
        self._say_crowded(source, crowded=self._unknown.pushed_out > before)
        task = self._loop.create_task(self._attend(connected, guest))
        self._attended.add(task)
        task.add_done_callback(functools.partial(self._left, guest.ticket))

    def _left(self, ticket: int, task: asyncio.Task[None]) -> None:
        self._unknown.leave(ticket)
        self._attended.discard(task)

    def _say_full(self) -> None:
        if not self._full:
            _LOG.warning("listener full", links=len(self._attended))
        self._full = True

    def _say_crowded(self, source: str, *, crowded: bool) -> None:
        """Logged once until half of these connections are gone."""
        if crowded and not self._crowded:
            self._crowded = True
            _LOG.warning("too many unauthenticated connections", source=source, held=len(self._unknown))
        elif self._crowded and len(self._unknown) < limits.UNKNOWN // 2:
            self._crowded = False

    async def _attend(self, connected: socket.socket, guest: _Guest) -> None:
        """Handle one connection: TLS handshake, hello, end."""
        with connected:
            until = self._loop.time() + limits.HELLO_S
            try:
                if self._strangers is not None and await self._is_stranger(connected, until):
                    await self._strangers.attend(connected, until)
                    return
                made = guest.link = await self._greet(connected, until)
            except (OSError, errors.IdentityError) as wrong:  # a handshake that fails or takes too long
                _LOG.debug("connection refused", reason=redaction.reason(wrong))
                return
            if made.refused is not None:
                _LOG.warning("peer refused", reason=made.refused.message)
            self._links.add(made)
            try:
                await self._until_end(made, guest)
            finally:
                self._links.discard(made)

    async def _until_end(self, made: link.Link, guest: _Guest) -> None:
        if self._closing is not None:
            made.close(self._closing)
        try:
            async with asyncio.timeout(limits.HELLO_S):
                await made.known()
        except TimeoutError:
            made.close("no hello")
        else:
            self._unknown.leave(guest.ticket)
        await made.lost()

    async def _is_stranger(self, connected: socket.socket, until: float) -> bool:
        """Peek at the first byte. Raises `OSError` where none arrives."""
        come = asyncio.Event()
        self._loop.add_reader(connected.fileno(), come.set)
        try:
            async with asyncio.timeout_at(until):
                await come.wait()
        finally:
            self._loop.remove_reader(connected.fileno())
        first = connected.recv(1, socket.MSG_PEEK)
        if not first:
            raise ConnectionAbortedError("closed before its first byte")
        return first != TLS_HANDSHAKE

    async def _greet(self, connected: socket.socket, until: float) -> link.Link:
        """A link after its handshake."""
        if self.own is None:
            peer = link.unix_peer(connected)
            made = link.Link(self._events, lambda _: peer)
            await self._loop.connect_accepted_socket(lambda: made, connected)
            return made
        if self._behind and tcp.waited_s(connected) > limits.DIAL_TIMEOUT_S / 2:
            raise TimeoutError("too many connect at once")
        made = link.Link(self._events, self.own.peer)
        async with asyncio.timeout_at(until):
            await tls_transport.start(connected, self.own.server, made, server_side=True)
        return made


async def serve(
    address: str,
    port: int,
    own: link.Own,
    events: link.LinkEvents,
    *,
    links_max: int = limits.LINKS,
    strangers: Strangers | None = None,
) -> Server:
    """Listen for children. Raises `InUseError` on a taken port, `UnreachableError` on an address that this machine
    does not have.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        _listen(listener)
    except OSError as wrong:
        listener.close()
        raise _explained(wrong, f"{address}:{port}") from wrong
    return Server(listener, own, events, links_max, strangers)


async def serve_unix(path: str, events: link.LinkEvents, *, links_max: int = limits.LINKS) -> Server:
    """Listen on a socket that only this user can open. Raises `InUseError` where a process answers there,
    `UsageError`.
    """
    size = len(os.fsencode(path))
    if size > limits.UNIX_PATH_BYTES:
        raise errors.UsageError(
            f"the path of a socket is too long (got {size}, have {limits.UNIX_PATH_BYTES})"
        )
    _clear(path)
    try:
        return Server(_bound(path), None, events, links_max)
    except OSError as wrong:
        raise _explained(wrong, path) from wrong


def _bound(path: str) -> socket.socket:
    """Raises `OSError`."""
    unix_socket.make_folder(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        os.fchmod(listener.fileno(), 0o600)  # before bind, so that the file is never open to others
        listener.bind(path)
        _listen(listener)
    except OSError:
        listener.close()
        raise
    return listener


def _listen(listener: socket.socket) -> None:
    listener.setblocking(False)
    listener.listen(limits.LINKS)  # beyond the backlog, a child waits for seconds that `tcp.waited_s` omits


def _clear(path: str) -> None:
    """Remove the socket of an ended process. Raises `InUseError` where one still answers."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(limits.DIAL_TIMEOUT_S)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)  # noqa: PTH108 one call beside the socket's own
        except FileNotFoundError:
            return
        except OSError as wrong:
            raise _explained(wrong, path) from wrong
        else:
            raise errors.InUseError(f"{path} is in use by another process")


def _explained(wrong: OSError, place: str) -> errors.TiercastError:
    match wrong.errno:
        case errno.EADDRINUSE:
            return errors.InUseError(f"{place} is taken", hint=f"see who holds it with `ss -lptn`: {place}")
        case errno.EADDRNOTAVAIL:
            return errors.UnreachableError(f"{place} is not an address of this machine")
        case errno.EACCES | errno.EPERM:
            return errors.NotAllowedError(f"{place} may not be opened by this user")
        case _:
            return errors.UnreachableError(f"{place} cannot be opened: {redaction.reason(wrong)}")
