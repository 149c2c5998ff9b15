"""Serves gRPC and HTTP/1.1 on one port by forwarding gRPC connections, still encrypted, to the gRPC server's own
socket.

The gRPC library accepts connections only on sockets that it opened itself. The forwarding end of each connection
is bound to an abstract socket name that contains the client's address, so that requests can be attributed to
their client.
"""

import asyncio
import contextlib
import errno
import functools
import itertools
import os
import pathlib
import socket
import ssl
import tempfile
import typing
import urllib.parse
from collections.abc import Callable

from coordinator import limits
from coordinator.api.etcd import client_hello
from coordinator.api.http import connections
from coordinator.support import tcp

DESCRIPTORS = 3  # of one gRPC connection: the client's socket and both ends of the forwarding socket
_PREFIX = "tiercast-etcd"
_PEER = "unix-abstract:"
_HANDSHAKE_S = limits.HELLO_S + 1.0  # a connection that lives longer has finished its handshake with gRPC
_NUMBERS = itertools.count()


def source(peer: str) -> str:
    """Return the client's address, extracted from the peer name that gRPC reports for a request."""
    name = urllib.parse.unquote(peer.removeprefix(_PEER))
    return name.partition(" ")[2] if peer.startswith(_PEER) and name.startswith(_PREFIX) else peer


class GrpcSocket:
    """The Unix socket that gRPC listens on. Its path is removed after the socket has been bound, so that only
    this process can connect.
    """

    def __init__(self) -> None:
        """Create the socket. Raises `OSError` if there is no temporary directory, or if its path is too long for
        a socket.
        """
        self._directory = tempfile.TemporaryDirectory(prefix=_PREFIX)
        self._path = pathlib.Path(self._directory.name, "grpc")
        self._held = -1
        if len(os.fsencode(self._path)) > limits.UNIX_PATH_BYTES:
            self._directory.cleanup()
            raise OSError(
                errno.ENAMETOOLONG, f"the path of the temporary directory is too long: {self._path}"
            )

    @property
    def target(self) -> str:
        """The address for gRPC's server."""
        return f"unix:{self._path}"

    def bound(self) -> None:
        """Remove the socket's path. Call this after gRPC has bound the socket."""
        self._held = os.open(self._path, os.O_PATH | os.O_CLOEXEC)
        self._directory.cleanup()

    async def connect(self, client: str) -> socket.socket:
        """Connect to gRPC on behalf of a client. Raises `OSError`."""
        made = socket.socket(socket.AF_UNIX)
        try:
            made.bind(f"\0{_PREFIX}/{os.getpid()}/{next(_NUMBERS)} {client}")
            made.setblocking(False)
            await asyncio.get_running_loop().sock_connect(made, f"/proc/self/fd/{self._held}")
        except BaseException:
            made.close()
            raise
        return made

    def close(self) -> None:
        """Refuse new connections."""
        self._directory.cleanup()
        if self._held >= 0:
            os.close(self._held)
        self._held = -1


class AlpnSwitch(connections.ProtocolSwitch):
    """Chooses the protocol by ALPN: a client that offers HTTP/2 alone speaks gRPC."""

    def __init__(
        self, grpc_socket: GrpcSocket, guests: connections.Guests, context: Callable[[], ssl.SSLContext]
    ) -> None:
        self._socket = grpc_socket
        self._guests = guests
        self._context = context

    def context(self) -> ssl.SSLContext:
        return self._context()

    async def serve_other(self, connected: socket.socket, guest: connections.Guest) -> bool:
        """Forward a gRPC connection until it closes. Return False for any other connection."""
        if not client_hello.speaks_h2_alone(await _first_record(connected)):
            return False
        guest.begun = True  # gRPC has a time limit of its own for the handshake
        address, port = connected.getpeername()[:2]
        host = f"ipv6:[{address}]" if ":" in address else f"ipv4:{address}"
        with self._guests.borrow(DESCRIPTORS - 1), contextlib.ExitStack() as held:
            inner = held.enter_context(contextlib.closing(await self._socket.connect(f"{host}:{port}")))
            stays = functools.partial(held.enter_context, self._guests.at_work(guest.inner))
            timer = asyncio.get_running_loop().call_later(_HANDSHAKE_S, stays)
            try:
                await _relay(connected, inner)
            finally:
                timer.cancel()
        return True


async def _first_record(connected: socket.socket) -> bytes:
    """Peek at the client's first TLS record. The result is incomplete if the client has closed the connection."""
    size = client_hello.record_bytes(await tcp.peeked(connected, client_hello.RECORD_HEAD_BYTES))
    return await tcp.peeked(connected, size) if size else b""


class _Relay(asyncio.Protocol):
    """One of two connected sockets. It forwards received data to the other socket, and pauses reading while the
    other socket's buffer is full.
    """

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: _Relay | None = None
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = typing.cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if self.other is not None and self.other.transport is not None:
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        if self.other is not None and self.other.transport is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None and self.other.transport is not None:
            self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 either way it is over
        self.lost.set()
        if self.other is not None and self.other.transport is not None:
            self.other.transport.close()


async def _relay(client: socket.socket, inner: socket.socket) -> None:
    """Copy data in both directions until one socket closes, then close the other. The server never sends first,
    so no data is lost during set-up.
    """
    loop, outside, inside = asyncio.get_running_loop(), _Relay(), _Relay()
    outside.other, inside.other = inside, outside
    try:
        await loop.create_unix_connection(lambda: inside, sock=inner)
        await loop.connect_accepted_socket(lambda: outside, client)
        if not inside.lost.is_set():
            await outside.lost.wait()
    finally:
        for end in (outside, inside):
            if end.transport is not None:
                end.transport.abort()
