"""Follows the active coordinator for the etcd port of a standby, and keeps the connections to it.

A connection carries the calls of one client at a time, so the leader's limits for a connection apply to each client.

Invariants:

- Requests go only to the server that holds the leadership lease, which proves its identity in the TLS handshake.
- When the leader changes, all connections to the former leader end, because that leader may be frozen.
- If the store has had no quorum for `QUORUM_S`, the clients are disconnected, so that they try another coordinator.
"""

import contextlib
import math
import socket
from collections.abc import Iterator
from typing import Final, Protocol

import anyio
import msgspec

from coordinator.api.etcd import leader_connection, refusals
from tiercast import errors
from tiercast.common import endpoints, redaction
from tiercast_core import names
from tiercast_core.hop import credentials, tls_transport
from tiercast_core.host import logs
from tiercast_core.support import tcp

CHECK_S: Final = 0.5
QUORUM_S: Final = 8.0  # an election takes about 2 s
PATIENCE_S: Final = 30.0  # how long a call waits for a leader while the store has a quorum
TAKEOVER_S: Final = 3.0  # how long a new connection waits for a leader
CONNECT_S: Final = 10.0  # also the longest time for which the leader's machine may leave data unacknowledged
AGAIN_S: Final = 0.1
IDLE_S: Final = 30.0  # far below the time after which the leader closes an unused connection
UNSUPPORTED_S: Final = 5.0  # after this time, a leader that accepted no forwarded calls is asked again
DIALS: Final = 16  # at the same time, so that thousands of streams do not overrun a new leader
_LOG = logs.Log("etcd_api")


class Locator(Protocol):
    """Looks up the active coordinator in the store."""

    @property
    def server(self) -> names.ServerId | None:
        """The server of the endpoint that `find` has returned last."""

    async def find(self) -> endpoints.Endpoint | None:
        """Return the leader's endpoint, or None if no other server leads. Raises `TiercastError` without a quorum."""

    async def wait(self, timeout_s: float) -> None:
        """Wait until the leader may have changed, for at most `timeout_s`."""


class Clients(Protocol):
    """The clients of a standby's port."""

    def has_clients(self) -> bool: ...

    def disconnect_clients(self) -> None: ...


class Peering(msgspec.Struct, frozen=True):
    """What a coordinator needs to forward calls to another coordinator."""

    own: credentials.Credentials
    locator: Locator
    local_address: str | None = None


class Route:
    """The route from one standby's port to the active coordinator."""

    def __init__(self, peering: Peering, protocol: str, clients: Clients) -> None:
        """Create the route. `protocol` is the name that the leader must select in ALPN."""
        self._peering, self._protocol, self._clients = peering, protocol, clients
        self.is_closed = False
        self._leader: tuple[names.ServerId | None, endpoints.Endpoint] | None = None
        self._is_reached = False
        self._unsupported_until = -math.inf
        self._failure = ""
        self._connections: set[leader_connection.Connection] = set()
        self._by_client: dict[str, leader_connection.Connection] = {}
        self._idle_since: dict[leader_connection.Connection, float] = {}
        self._dials = anyio.Semaphore(DIALS, fast_acquire=True)
        self._waits: set[anyio.CancelScope] = set()
        self._is_needed = anyio.Event()

    async def follow(self) -> None:
        """Follow the leader until the route is closed. A port without clients does not read the store."""
        locator, deadline = self._peering.locator, anyio.current_time() + QUORUM_S
        while not self.is_closed:
            if not self._connections and not self._clients.has_clients():
                self._change_leader(None)
                self._is_needed = anyio.Event()
                await self._is_needed.wait()
                deadline = anyio.current_time() + QUORUM_S
            with anyio.CancelScope(deadline=deadline), contextlib.suppress(errors.TiercastError):
                endpoint = await locator.find()
                self._change_leader(None if endpoint is None or self.is_closed else (locator.server, endpoint))
                deadline = anyio.current_time() + QUORUM_S
            if anyio.current_time() >= deadline and not self.is_closed:
                _LOG.warning("closing the connections of etcd clients, because the store has no quorum")
                self._change_leader(None)
                self._clients.disconnect_clients()
                deadline = anyio.current_time() + QUORUM_S
            for connection, since in tuple(self._idle_since.items()):
                if anyio.current_time() - since > IDLE_S or not connection.has_room:
                    self._drop(connection)
            await locator.wait(CHECK_S)

    def close(self) -> None:
        """End the calls at the leader, and open no further ones."""
        self.is_closed = True
        self._change_leader(None)
        self._is_needed.set()

    async def can_forward(self) -> bool:
        """Return whether the leader accepts forwarded calls, or the route has been closed. Raises `TimeoutError` if
        no leader responds.
        """
        with anyio.fail_after(TAKEOVER_S):
            while not self._is_known():
                async with self._dials:
                    if not self._is_known():
                        await self._try_to_connect()
        return self._is_reached or self.is_closed

    def _is_known(self) -> bool:
        return self._is_reached or self.is_closed or anyio.current_time() < self._unsupported_until

    async def open(self, client: str, headers: bytes) -> leader_connection.Call | None:
        """Open a call for the client with this address. Return None if the route has been closed. Raises `EtcdError` if
        no leader responds, in which case nothing has been sent.
        """
        if (connection := self._take_connection(client)) is None:
            with anyio.move_on_after(PATIENCE_S):
                while connection is None and not self.is_closed:
                    async with self._dials:
                        if (connection := self._take_connection(client)) is None and not self.is_closed:
                            await self._try_to_connect()
                            connection = self._take_connection(client)
        if connection is not None:
            return leader_connection.Call(connection, headers)
        if self.is_closed:
            return None
        raise refusals.LeaderLostError(refusals.NO_LEADER)

    def _take_connection(self, client: str) -> leader_connection.Connection | None:
        connection = self._by_client.get(client)
        if connection is None or not connection.has_room:
            connection = next((one for one in reversed(self._idle_since) if one.has_room), None)
            if connection is None:
                return None
            self._unassign(connection)
            connection.client, self._by_client[client] = client, connection
        self._idle_since.pop(connection, None)
        return connection

    def _unassign(self, connection: leader_connection.Connection) -> None:
        if self._by_client.get(connection.client) is connection:
            del self._by_client[connection.client]

    def _on_idle(self, connection: leader_connection.Connection) -> None:
        if connection.has_room:
            self._idle_since[connection] = anyio.current_time()
        else:
            self._drop(connection)

    def _drop(self, connection: leader_connection.Connection) -> None:
        connection.transport.abort()
        self._connections.discard(connection)
        self._idle_since.pop(connection, None)
        self._unassign(connection)

    def _change_leader(self, leader: tuple[names.ServerId | None, endpoints.Endpoint] | None) -> None:
        if leader != self._leader:
            self._leader, self._is_reached, self._unsupported_until = leader, False, -math.inf
            for connection in tuple(self._connections):
                self._drop(connection)
            for scope in self._waits:
                scope.cancel()

    @contextlib.contextmanager
    def _until_leader_changes(self) -> Iterator[None]:
        with anyio.CancelScope() as scope:
            self._waits.add(scope)
            try:
                yield
            finally:
                self._waits.remove(scope)

    async def _try_to_connect(self) -> None:
        """Add an idle connection, or pause if that fails."""
        self._is_needed.set()
        with self._until_leader_changes():
            try:
                if self._leader is not None and await self._connect(*self._leader):
                    return
            except (OSError, errors.IdentityError) as error:
                self._is_reached, earlier, self._failure = False, self._failure, redaction.reason(error)
                if self._failure != earlier:
                    _LOG.info("cannot reach the etcd port of the active coordinator", reason=self._failure)
            await anyio.sleep(AGAIN_S)

    async def _connect(self, server: names.ServerId | None, endpoint: endpoints.Endpoint) -> bool:
        connection, leader = leader_connection.Connection(self._on_idle), self._leader
        with anyio.fail_after(CONNECT_S):
            connected = await tcp.connect(endpoint.host, endpoint.port, self._peering.local_address)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(CONNECT_S * 1000))
            context = self._peering.own.context_for(self._protocol, server_side=False)
            await tls_transport.start(connected, context, connection, server_side=False)
        with contextlib.ExitStack() as unusable:
            unusable.callback(connection.transport.abort)
            if self._leader is not leader:
                return False
            if connection.transport.get_extra_info("ssl_object").selected_alpn_protocol() != self._protocol:
                self._is_reached, self._unsupported_until = False, anyio.current_time() + UNSUPPORTED_S
                self._clients.disconnect_clients()
                return False
            if self._peering.own.peer(connection.transport).server_id != server:
                raise errors.IdentityError(f"the server at {endpoint} is not the active coordinator")
            unusable.pop_all()
        self._is_reached, self._failure = True, ""
        self._connections.add(connection)
        self._on_idle(connection)
        connection.flush_soon()
        return True
