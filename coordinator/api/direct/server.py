"""Accepts direct connections on the coordinator's port, and ends those whose token is no longer valid.

Until its token has been accepted, a connection counts against the port's limit for unauthenticated connections.
Afterwards, it counts only against the limits of this module, so clients cannot use up the connections of servers.
"""

import asyncio
import math
import socket
import ssl
from collections.abc import Callable, Iterator

from coordinator.api.direct import backend, session
from coordinator.api.etcd import budgets
from coordinator.keys import limit_usage
from tiercast import errors
from tiercast.api import frames
from tiercast.common import limits, redaction
from tiercast_core.hop import streams, tls_transport
from tiercast_core.host import descriptors, logs
from tiercast_core.propagation.protocol import api_clients
from tiercast_core.trust import tokens

SERVICE = streams.Service(frames.PREFACE, frames.REQUEST_BYTES, limits.HELLO_S)
RECHECK_S = 2.0  # a stream without changes ends this long after its token
CLOSE_S = 1.0  # for the calls in progress when the server closes
SHARE = 4  # a token gets at most four fifths of what the other tokens leave, so that it cannot lock them out
CLOSE_POLL_S = 0.005
_KEEPALIVE = (
    (socket.TCP_KEEPIDLE, 30),
    (socket.TCP_KEEPINTVL, 10),
    (socket.TCP_KEEPCNT, 3),
    (socket.TCP_USER_TIMEOUT, 60_000),  # the kernel sends no probes while data is unacknowledged
)

_LOG = logs.Log("direct")


class _Token:
    """The connections that use one token."""

    def __init__(self, served: backend.Backend) -> None:
        self.checks = backend.TokenChecks(served)
        self.sessions: set[session.Session] = set()


class Server:
    """The handler of `SERVICE`."""

    def __init__(self, served: backend.Backend, tls: Callable[[], ssl.SSLContext]) -> None:
        """`tls` is called for every connection, so that a renewed certificate takes effect."""
        self._backend, self._tls = served, tls
        # Half of the file descriptors remain for the servers and the etcd port.
        self.limit = descriptors.raise_limit(2 * limits.KV_DIRECT_CONNECTIONS) // 2
        self.sessions: set[session.Session] = set()
        self._responses = budgets.PortMemoryBudget(limits.KV_ETCD_PORT_BYTES, limits.KV_ETCD_RESPONSE_BYTES)
        self._tokens: dict[str, _Token] = {}
        self._rechecks: asyncio.Task[None] | None = None
        self._is_closed = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Authenticate a connection by the time `until`. The connection stays open after this method has returned."""
        source = str(connected.getpeername()[0])
        client = session.Session(self._backend, self._responses, source, self._forget)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE:
            connected.setsockopt(socket.IPPROTO_TCP, option, value)
        try:
            async with asyncio.timeout_at(until):
                await streams.read_preface(connected, SERVICE)
                await tls_transport.start(connected.dup(), self._tls(), client, server_side=True)
        except (OSError, errors.ProtocolError) as error:
            _LOG.debug("handshake failed", source=source, reason=redaction.reason(error))
            return
        try:
            async with asyncio.timeout_at(until):
                if await asyncio.shield(client.greeted):
                    await self._backend.identify(client.call())
                    self._admit(client)
        except errors.TiercastError as error:
            client.close(error)
        finally:
            if client not in self.sessions:
                client.close(errors.TimedOutError("the connection was not authenticated in time"))
                await client.wait_until_lost()  # until then, it counts as unauthenticated

    def _admit(self, client: session.Session) -> None:
        if self._is_closed or client.is_closed:
            raise _closed_error()
        token = self._tokens.get(client.token) or _Token(self._backend)
        if len(token.sessions) >= SHARE * (self.limit - len(self.sessions)):
            raise errors.BusyError(f"too many direct connections (limit {self.limit})", hint="use HTTPS")
        self._tokens[client.token] = token
        token.sessions.add(client)
        self.sessions.add(client)
        client.admit(token.checks)
        if self._rechecks is None or self._rechecks.done():
            self._rechecks = asyncio.get_running_loop().create_task(self._recheck())

    def measure(self) -> Iterator[limit_usage.Usage]:
        """Yield the port's usage. The limit of connections is the number at which the busiest token is refused."""
        others = len(self.sessions) - max((len(token.sessions) for token in self._tokens.values()), default=0)
        limit = others + math.ceil((self.limit - others) * SHARE / (SHARE + 1))
        scope, budget = limit_usage.DIRECT_PORT, self._responses
        yield limit_usage.Usage(scope, "connections", len(self.sessions), limit)
        yield limit_usage.Usage(scope, "response bytes", budget.held_bytes, budget.unreserved_bytes)

    def ask_to_reconnect(self) -> None:
        """Ask every client to connect again, for which it first sends a request to a web role."""
        for client in list(self.sessions):
            client.ask_to_reconnect()

    def list_pending_clients(self) -> list[api_clients.Client]:
        """Return the clients that have been asked to connect again, and have not done so."""
        calls = (client.call() for client in self.sessions if client.must_reconnect)
        return [api_clients.Client(call.source, tokens.public_id(call.token) or "") for call in calls]

    def _forget(self, client: session.Session) -> None:
        if client in self.sessions:
            self.sessions.remove(client)
            self._tokens[client.token].sessions.remove(client)
            if not self._tokens[client.token].sessions:
                del self._tokens[client.token]

    async def _recheck(self) -> None:
        while self.sessions:
            await asyncio.sleep(RECHECK_S)
            now = asyncio.get_running_loop().time()
            for client in list(self.sessions):
                client.close_if_unused(now)
            for token in list(self._tokens.values()):
                await _recheck_token(token)

    async def close(self) -> None:
        """Close every connection. The calls in progress have `CLOSE_S` seconds to finish."""
        self._is_closed = True
        if self._rechecks is not None:
            self._rechecks.cancel()
        deadline = asyncio.get_running_loop().time() + CLOSE_S
        calls = [(client, number) for client in self.sessions for number in client.calls]
        while calls and asyncio.get_running_loop().time() < deadline:
            await asyncio.sleep(CLOSE_POLL_S)
            calls = [(client, number) for client, number in calls if number in client.calls]
        self.disconnect_all()

    def disconnect_all(self) -> None:
        for client in list(self.sessions):
            client.close(_closed_error())


async def _recheck_token(token: _Token) -> None:
    waiting = next((client for client in token.sessions if client.waits), None)
    if waiting is None:
        return
    try:
        await token.checks.current_rights(waiting.call())
    except errors.TiercastError as error:
        if error.code not in errors.RECOVERABLE:
            for client in list(token.sessions):
                client.close(error)
    await asyncio.sleep(0)


def _closed_error() -> errors.NoCoordinatorError:
    return errors.NoCoordinatorError("this coordinator no longer serves direct connections", hint="try again")
