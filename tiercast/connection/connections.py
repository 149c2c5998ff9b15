"""Opens TLS connections to the API, directly or through a proxy, and keeps idle ones for later requests.

The sockets are non-blocking and belong to no event loop, so any thread and any runtime can use the next idle
connection. httpx is not used, because importing it adds almost 40% to the instructions of `tiercast kv get`.
"""

import collections
import contextlib
import errno
import functools
import itertools
import os
import socket
import ssl
import time
import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from tiercast.common import redaction
from tiercast.connection import failover, http_messages, http_proxy, lanes, proxy, retry
from tiercast.connection.portable import ownership, runtimes

IDLE_CONNECTIONS = 16  # for each server; a client that needs more at one time closes the others
_RECEIVE_BYTES = 64 * 1024

_T = TypeVar("_T")
Server = tuple[str, int]
_Address = tuple[Any, ...]  # one result of `socket.getaddrinfo`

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
        async def open_at(lane: runtimes.Runtime, address: _Address) -> tuple[ssl.SSLSocket, float]:
            started_at = time.monotonic()
            with ownership.register(socket.socket(*address[:3])) as plain:
                await _connect(lane, plain, address[4], timeout_s)
                round_trip_s = time.monotonic() - started_at
                if through:
                    await runtimes.send_all(lane, plain, through.request(self.target), timeout_s)
                    response = http_proxy.Response()
                    while not response.feed(await runtimes.receive(lane, plain, timeout_s)):
                        pass
                await runtimes.send_all(lane, plain, self._preface, timeout_s)
                if silent_s:
                    _enable_tcp_keepalive(plain, silent_s)
                name = self.server[0].removesuffix(".")  # a final dot concerns only DNS, and no certificate has it
                secured = self._tls.wrap_socket(plain, server_hostname=name, do_handshake_on_connect=False)
            try:
                await _run_tls_operation(lane, ownership.register(secured), secured.do_handshake, timeout_s)
            except BaseException:
                ownership.close(secured)
                raise
            return secured, round_trip_s

        addresses = await runtimes.resolve(runtime, *(through.address if through else self.server))
        self._socket, self.round_trip_s = await _open_first(runtime, addresses, open_at)

    async def read_certificate_names(
        self, runtime: runtimes.Runtime, tls: ssl.SSLContext, timeout_s: float
    ) -> list[str]:
        """Return the names and addresses in the certificate of a server that `open` has rejected. A failed handshake
        reveals no certificate, so this takes another one, which checks only the issuer and carries no request.
        """
        other, tls.check_hostname = Connection(self.server, tls, {}, self._preface), False
        other.proxy = self.proxy
        await other.open(runtime, timeout_s)
        with contextlib.closing(other):
            certificate: Mapping[str, Any] = other.tls_socket.getpeercert() or {}
        return [name.strip().lower() for kind, name in certificate.get("subjectAltName", ()) if kind != "URI"]

    async def send(self, runtime: runtimes.Runtime, request: bytes, timeout_s: float) -> None:
        """Send a request, and wait until the server starts to respond."""
        remaining = memoryview(request)
        while remaining:
            send = functools.partial(self._socket.send, remaining)
            remaining = remaining[await _run_tls_operation(runtime, self._socket, send, timeout_s) :]
        await runtime.wait(self._socket, timeout_s)

    async def receive(self, runtime: runtimes.Runtime, timeout_s: float) -> bytes:
        """Return the next bytes, or no bytes at the end of the connection."""
        return await _run_tls_operation(runtime, self._socket, lambda: self._socket.recv(_RECEIVE_BYTES), timeout_s)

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


_Idle = dict[Server, collections.deque[Connection]]
_pools: dict[int, _Idle] = {}


def close_idle_connections(server: Server) -> None:
    """Close the idle connections to a server in all pools of this process."""
    for idle in list(_pools.values()):
        _close_all({server: idle.get(server, collections.deque())})


def _drop_pool(idle: _Idle) -> None:
    _pools.pop(id(idle), None)
    _close_all(idle)


class Pool:
    """The idle connections of one client. Threads may share a pool, and a forked process starts with an empty one."""

    def __init__(self) -> None:
        self._idle: _Idle = {}
        _pools[id(self._idle)] = self._idle
        weakref.finalize(self, _drop_pool, self._idle)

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


async def _open_first(
    runtime: runtimes.Runtime,
    addresses: Sequence[_Address],
    open_at: Callable[[runtimes.Runtime, _Address], Awaitable[_T]],
) -> _T:
    """Overlap the attempts at a host's addresses as `failover` does for servers, and return the first success.

    IPv6 and IPv4 take turns as in RFC 8305, because a filter often affects a whole family.
    """
    turns: collections.defaultdict[int, Iterator[int]] = collections.defaultdict(itertools.count)
    by_server = {one[4][:2]: one for one in sorted(addresses, key=lambda one: next(turns[one[0]]))}
    attempts = failover.Attempts(list(by_server), failover.Liveness(), is_repeatable=False, is_long_poll=False)
    failures, opened = [OSError("the host has no address")], None

    async def attempt(server: Server) -> _T | None:
        try:
            return await open_at(running, by_server[server])
        except OSError as error:
            failures.insert(0, error)
            attempts.on_ended(server, time.monotonic(), may_recover=isinstance(error, retry.PASSING))
            return None

    with contextlib.closing(lanes.Lanes[_T](runtime)) as running:
        while opened is None:
            if step := attempts.next_step(time.monotonic()):
                opened = await running.run(attempt(step.server))
            elif attempts.is_pending:
                opened = await running.advance(attempts.deadline)
            else:  # an address that has responded says more than one that is silent or has no route
                raise max(failures, key=lambda one: (isinstance(one, ssl.SSLError), isinstance(one, retry.PASSING)))
    return opened


async def _connect(runtime: runtimes.Runtime, plain: socket.socket, address: Server, timeout_s: float) -> None:
    """Make a socket non-blocking, and connect it."""
    plain.settimeout(0)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    code = plain.connect_ex(address)
    if code in {errno.EINPROGRESS, errno.EWOULDBLOCK}:
        await runtime.wait(plain, timeout_s, write=True)
        code = plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if code:
        raise OSError(code, os.strerror(code))


async def _run_tls_operation(
    runtime: runtimes.Runtime, secured: ssl.SSLSocket, operation: Callable[[], _T], timeout_s: float
) -> _T:
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return operation()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as need:
            write = isinstance(need, ssl.SSLWantWriteError)
        await runtime.wait(secured, max(0.0, deadline - time.monotonic()), write=write)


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
