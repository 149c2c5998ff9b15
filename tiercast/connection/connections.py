"""Opens TLS connections to the API, directly or through a proxy, and keeps idle ones for later requests.

The sockets are non-blocking and belong to no event loop, so any thread and any runtime can use the next idle
connection.
"""

import collections
import contextlib
import errno
import functools
import os
import socket
import ssl
import time
import weakref
from collections.abc import Callable, Mapping
from typing import TypeVar

from tiercast.common import redaction
from tiercast.connection import http_messages, http_proxy, proxy
from tiercast.connection.portable import ownership, runtimes

IDLE_CONNECTIONS = 16  # for each server; a client that needs more at one time closes the others
_RECEIVE_BYTES = 64 * 1024

_T = TypeVar("_T")
Server = tuple[str, int]

_failed_proxies: dict[tuple[str, str], str] = {}
"""Maps a pair of a proxy and a server to the reason why the proxy could not reach the server. An entry is added
only if a direct connection then worked, and later connections to that server skip the proxy.
"""


class ProxyErrorPageError(OSError):
    """A proxy in front of the API has responded with an error of its own. It may have forwarded the request."""


class Connection:
    """A TLS connection that uses the proxy from the environment variables. If no proxy is set or the proxy fails, it
    connects directly. The coroutines raise `OSError` on failure.
    """

    def __init__(
        self, server: Server, tls: ssl.SSLContext, environment: Mapping[str, str], preface: bytes = b""
    ) -> None:
        """`preface` is sent before the TLS handshake, and selects a service of the coordinator's port."""
        self._preface = preface
        self.server = server
        self.target = http_proxy.format_target(*server)
        self.url = f"https://{self.target}"
        self.proxy = proxy.choose(environment, server[0])
        self.idle_since: float | None = None
        """When the last response ended, or None if the connection has not carried a request yet."""
        self.round_trip_s = 0.0
        """How long the TCP connection took to open."""
        self._tls = tls
        self._proxy_failure = ""
        self._socket: ssl.SSLSocket

    @property
    def tls_socket(self) -> ssl.SSLSocket:
        return self._socket

    async def open(self, runtime: runtimes.Runtime, timeout_s: float, silent_s: int = 0) -> None:
        """Connect. If `silent_s` is given, the connection fails once the peer has been silent for that many seconds."""
        if self.proxy is not None:
            self._proxy_failure = _failed_proxies.pop((self.proxy.url, self.target), "")
        if self.proxy is not None and not self._proxy_failure:
            try:
                await self._open(runtime, timeout_s, silent_s, self.proxy)
            except OSError as error:
                self._proxy_failure = failure_reason(error)
            else:
                return
        await self._open(runtime, timeout_s, silent_s, None)
        if self.proxy is not None:
            _failed_proxies[self.proxy.url, self.target] = self._proxy_failure

    async def _open(
        self, runtime: runtimes.Runtime, timeout_s: float, silent_s: int, through: http_proxy.Proxy | None
    ) -> None:
        started_at = time.monotonic()
        with await _connect(runtime, through.address if through else self.server, timeout_s) as plain:
            self.round_trip_s = time.monotonic() - started_at
            if through:
                await runtimes.send_all(runtime, plain, through.request(self.target), timeout_s)
                response = http_proxy.Response()
                while not response.feed(await runtimes.receive(runtime, plain, timeout_s)):
                    pass
            await runtimes.send_all(runtime, plain, self._preface, timeout_s)
            if silent_s:
                _enable_tcp_keepalive(plain, silent_s)
            self._socket = ownership.register(
                self._tls.wrap_socket(plain, server_hostname=self.server[0], do_handshake_on_connect=False)
            )
        try:
            await self._run_tls_operation(runtime, self._socket.do_handshake, timeout_s)
        except BaseException:
            self.close()
            raise

    async def _run_tls_operation(self, runtime: runtimes.Runtime, operation: Callable[[], _T], timeout_s: float) -> _T:
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                return operation()
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as need:
                write = isinstance(need, ssl.SSLWantWriteError)
            await runtime.wait(self._socket, max(0.0, deadline - time.monotonic()), write=write)

    async def send(self, runtime: runtimes.Runtime, request: bytes, timeout_s: float) -> None:
        """Send a request, and wait until the server starts to respond."""
        remaining = memoryview(request)
        while remaining:
            sent = await self._run_tls_operation(runtime, functools.partial(self._socket.send, remaining), timeout_s)
            remaining = remaining[sent:]
        await runtime.wait(self._socket, timeout_s)

    async def receive(self, runtime: runtimes.Runtime, timeout_s: float) -> bytes:
        """Return the next bytes, or no bytes at the end of the connection."""
        return await self._run_tls_operation(runtime, lambda: self._socket.recv(_RECEIVE_BYTES), timeout_s)

    def is_reusable(self) -> bool:
        """Return whether this idle connection belongs to this process, and the server has neither closed it nor sent
        anything on it.
        """
        if ownership.is_foreign(self._socket):
            return False
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, ssl.SSLWantReadError)
        return False

    def close(self) -> None:
        ownership.close(self._socket)

    def explain(self, error: Exception) -> str:
        """Return why the connection failed, including any failure of the proxy."""
        if self.proxy is None:
            return failure_reason(error)
        if not self._proxy_failure:
            return f"{failure_reason(error)} (through {self.proxy.label})"
        return (
            f"{self.proxy.label} failed: {self._proxy_failure}; a direct connection also failed: "
            f"{failure_reason(error)}"
        )


class Pool:
    """The idle connections of one client. Threads may share a pool, and a forked process starts with an empty one."""

    def __init__(self) -> None:
        self._idle: dict[Server, collections.deque[Connection]] = {}
        weakref.finalize(self, _close_all, self._idle)

    def acquire(self, server: Server, idle_s: float) -> Connection | None:
        """Return the most recently used connection to a server that has been idle for less than `idle_s` seconds,
        and still appears to work.
        """
        with contextlib.suppress(LookupError):
            while True:
                connection = self._idle[server].pop()
                if time.monotonic() - (connection.idle_since or 0.0) < idle_s and connection.is_reusable():
                    return connection
                connection.close()
        return None

    def release(self, connection: Connection) -> None:
        idle = self._idle.setdefault(connection.server, collections.deque())
        if len(idle) < IDLE_CONNECTIONS:
            connection.idle_since = time.monotonic()
            idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        """Close the idle connections. The pool remains usable."""
        _close_all(self._idle)


def _close_all(idle: Mapping[Server, collections.deque[Connection]]) -> None:
    for connections in list(idle.values()):
        with contextlib.suppress(IndexError):
            while True:
                connections.pop().close()


async def _connect(runtime: runtimes.Runtime, server: Server, timeout_s: float) -> socket.socket:
    """Return a non-blocking TCP connection to the first address of a host that accepts it."""
    failure = OSError("the host has no address")
    for family, kind, protocol, _, address in await runtimes.resolve(runtime, *server):
        with contextlib.ExitStack() as on_failure:
            try:
                connection = on_failure.enter_context(ownership.register(socket.socket(family, kind, protocol)))
                connection.settimeout(0)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                code = connection.connect_ex(address)
                if code in {errno.EINPROGRESS, errno.EWOULDBLOCK}:
                    await runtime.wait(connection, timeout_s, write=True)
                    code = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            except OSError as error:
                failure = error
                continue
            if not code:
                on_failure.pop_all()
                return connection
            failure = OSError(code, os.strerror(code))
    raise failure


def _enable_tcp_keepalive(connected: socket.socket, silent_s: int) -> None:
    """Make the kernel probe an idle connection, and end the connection if the peer acknowledges nothing for `silent_s`
    seconds. A busy server is not affected, because its kernel answers the probes.
    """
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle_s = max(1, silent_s // 2)
    options = {
        "TCP_KEEPIDLE": idle_s,
        "TCP_KEEPALIVE": idle_s,  # the same option on macOS
        "TCP_KEEPINTVL": 1,
        "TCP_KEEPCNT": max(1, silent_s - idle_s),
        "TCP_USER_TIMEOUT": 1000 * silent_s,  # also covers a request that was never acknowledged
    }
    for name, value in options.items():
        if hasattr(socket, name):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def failure_reason(error: Exception) -> str:
    """Return the cause of a failed connection as a message for the user."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return "the server closed the connection"
    if isinstance(error, ssl.SSLError):
        cause = (getattr(error, "reason", None) or "").replace("_", " ").lower()
        return f"the TLS connection failed ({cause})" if cause else "the TLS connection failed"
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, ConnectionRefusedError):  # `os.strerror` has no text for it on Windows
        return "connection refused"
    if isinstance(error, ProxyErrorPageError):
        return redaction.reason(error)
    if isinstance(error, http_messages.NotHttpError):
        return "the response is not HTTP"
    return redaction.reason(error).lower()
