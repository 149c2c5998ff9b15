"""Forwards connections from the `etcd_port` of a standby coordinator to the leader, byte for byte.

A standby uses this proxy only if it cannot forward single calls (`api.etcd.member_port`), because it lacks the
package extra. TLS and tokens are handled between the client and the leader, so the proxy decrypts nothing.

A client never waits indefinitely:

- A new connection is closed if no leader responds within the time that a takeover needs.
- An established connection is closed when the leader changes. The former leader may be frozen, and the client's
  watches would then stay silent.
"""

import contextlib
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import anyio
import anyio.abc
import msgspec

from coordinator.state import keys, leadership, state, takeover
from coordinator.store import port
from tiercast import errors
from tiercast.common import endpoints, limits, redaction
from tiercast_core import names, role
from tiercast_core.document import core_params, expansion
from tiercast_core.hop import resolver
from tiercast_core.host import descriptors, logs
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import connection_errors, tcp
from tiercast_core.trust import signing

CONNECT_S: Final = 5.0
CLOSED_S: Final = 1.0
LEADER_CHECK_S: Final = 0.5
TAKEOVER_S: Final = 3.0  # how long a new connection may wait for the next leader
AGAIN_S: Final = 0.05
GREETING_BYTES: Final = 16 * 1024  # one TLS record
QUEUED_BYTES: Final = 64 * 1024  # in each socket; a lease renewal waits behind this data on a slow line
LISTEN_RETRY_S: Final = 2.0
EXTRA_MISSING: Final = role.Report(
    role.Health.DEGRADED,
    "etcd_unavailable",
    "cannot serve the etcd port, because the package extra tiercast[etcd-api] is not installed; "
    "install it and restart the role",
)
_ENDED: Final = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError)
_LOG = logs.Log("etcd_api")

Find = Callable[[], Awaitable[endpoints.Endpoint | None]]
Wait = Callable[[float], Awaitable[None]]


class LeaderLocator:
    """Looks up the active coordinator's etcd endpoint in the store. A lookup takes only a few reads, because a
    standby that cannot finish one in time closes its connections.
    """

    def __init__(self, store: port.Store, own: names.ServerId) -> None:
        self._store, self._own = store, own
        self._holder: tuple[names.ServerId, int, str] | None = None
        """The leader's server, the store revision of the configuration, and the server's name at that revision."""
        self._endpoints: tuple[int, dict[names.ServerName, endpoints.Endpoint]] = 0, {}

    @property
    def server(self) -> names.ServerId | None:
        """The server of the endpoint that `find` has returned last."""
        return None if self._holder is None else self._holder[0]

    async def find(self) -> endpoints.Endpoint | None:
        """Return the active coordinator's etcd endpoint, or None if there is none. Raises `TiercastError` if the
        store cannot be read.
        """
        holder = await leadership.other_leader_id(self._store, self._own)
        target = await self._store.get(keys.TARGET)
        if holder is None or target is None:
            return None
        if self._endpoints[0] != target.mod_revision:
            self._endpoints = target.mod_revision, await self._read_endpoints(target)
        if self._holder is None or self._holder[:2] != (holder, target.mod_revision):
            self._holder = holder, target.mod_revision, await leadership.server_display_name(self._store, holder)
        # A verified address also works during an outage of DNS, and does not lead a proxy back to itself.
        known = self._endpoints[1].get(names.ServerName(self._holder[2]))
        return None if known is None else endpoints.Endpoint(resolver.last_verified(known.host), known.port)

    async def _read_endpoints(self, target: port.KeyValue) -> dict[names.ServerName, endpoints.Endpoint]:
        try:
            digest = objects.decode_target(signing.decode_envelope(target.value).payload).active.digest
            body = await state.body(self._store, digest)
            return etcd_endpoints(site_reader.read(body, site_reader.NO_SERVER)) if body else {}
        except (msgspec.MsgspecError, ValueError) as error:
            raise errors.DamagedError("the active configuration in the store cannot be read") from error

    async def wait(self, timeout_s: float) -> None:
        """Wait until the active coordinator may have changed, for at most `timeout_s`."""
        await takeover.wait_for_lease_change(self._store, timeout_s)


def etcd_endpoints(expanded: expansion.Expanded) -> dict[names.ServerName, endpoints.Endpoint]:
    """Return the etcd endpoint of each coordinator in the document, by server."""
    return {
        one.server: endpoints.Endpoint(one.address, one.params["etcd_port"])
        for one in expanded.by_type.get(core_params.MIC, ())
        if one.server is not None and one.params.get("etcd_port")
    }


class LeaderProxy:
    """A TCP proxy to the active coordinator that runs until it is closed."""

    def __init__(self, find: Find, local_host: str | None, wait: Wait = anyio.sleep) -> None:
        """Create the proxy. `find` looks up the active coordinator's endpoint. `local_host` is the source address
        for outgoing connections, or None for any address. `wait` sleeps for a given time, and may return earlier if
        the leader has changed.
        """
        self.problem: role.Report | None = role.Report(role.Health.PROGRESSING, "starting", "opening the etcd port")
        """Why the port is closed, or None while the proxy listens."""
        self.on_changed: Callable[[], None] = lambda: None
        self._find = find
        self._wait = wait
        self._local_host = local_host
        self._scope = anyio.CancelScope()
        self._over = anyio.Event()
        self._successor: endpoints.Endpoint | None = None
        """The proxy's own former address, or None while the proxy is open. After the proxy closes, the coordinator
        on this server listens on that address, so pending connections are forwarded there.
        """
        self._room = anyio.CapacityLimiter(descriptors.raise_limit(2 * limits.KV_ETCD_CONNECTIONS) // 2)
        self._forwarded: dict[anyio.CancelScope, endpoints.Endpoint] = {}

    async def run(self, address: str, number: int) -> None:
        """Accept and forward connections until the proxy is closed, and return when the last connection has ended.
        While the port cannot be opened, the proxy sets `problem` and keeps trying.
        """
        try:
            async with anyio.create_task_group() as connections:
                with self._scope:
                    while True:
                        await self._listen(address, number, connections)
                        await anyio.sleep(LISTEN_RETRY_S)
                self._successor = endpoints.Endpoint(address, number)
                self._over.set()
                await anyio.sleep(AGAIN_S)  # so that the clients find the port open when they reconnect
                _close_connections(self._forwarded, except_to=self._successor)
        finally:
            self._over.set()

    async def _listen(self, address: str, number: int, connections: anyio.abc.TaskGroup) -> None:
        """Accept connections, and return when the port cannot be opened or has failed."""
        try:
            listener = await anyio.create_tcp_listener(local_host=address, local_port=number)
            async with listener, anyio.create_task_group() as tasks:
                self.problem = None
                self.on_changed()
                tasks.start_soon(self.drop_stale_connections)
                await listener.serve(self._handle_client, connections)
        except* OSError as problems:
            reason = redaction.reason(problems.exceptions[0])
            detail = f"cannot listen at {address}:{number} for etcd's API: {reason}"
            if (report := role.Report(role.Health.DEGRADED, "port_taken", detail)) != self.problem:
                _LOG.error("cannot forward the etcd API to the active coordinator", port=number, reason=reason)
                self.problem = report
                self.on_changed()

    async def close(self) -> None:
        """Stop the proxy and wait until its port is free. If a client is still waiting for its first response, its
        connection is forwarded to whichever listener opens the port next.
        """
        self._scope.cancel()
        with anyio.move_on_after(CLOSED_S):  # it may never have begun
            await self._over.wait()

    async def drop_stale_connections(self) -> None:
        """Keep checking which coordinator is the leader, and close every forwarded connection that leads to a
        different coordinator.
        """
        while True:
            await self._wait(LEADER_CHECK_S)
            if not (forwarded := dict(self._forwarded)):
                continue
            try:
                leader = await self._find()
            except errors.TiercastError:
                leader = None  # without a quorum, this member cannot know that its leader is still alive
            _close_connections(forwarded, except_to=leader)

    async def pass_through(self, connected: socket.socket) -> None:
        """Forward a connection that another listener has accepted, until it ends. That listener closes the socket."""
        await self._handle_client(await anyio.abc.SocketStream.from_socket(connected.dup()))

    def close_connections(self) -> None:
        _close_connections(self._forwarded, except_to=None)

    async def _handle_client(self, client: anyio.abc.SocketStream) -> None:
        async with client:
            try:
                self._room.acquire_on_behalf_of_nowait(client)
            except anyio.WouldBlock:
                return
            try:
                await self._forward_with_retries(_Client(client))
            except (OSError, TimeoutError, errors.TiercastError) as problem:
                _LOG.info(
                    "cannot forward an etcd connection to the active coordinator",
                    reason=redaction.reason(problem),
                )
            except Exception as error:  # noqa: BLE001 one connection must not end the standby
                connection_errors.report(connection_errors.Listener.ETCD, error)
            finally:
                self._room.release_on_behalf_of(client)

    async def _forward_with_retries(self, client: _Client) -> None:
        """Forward a client's connection to the leader. During a takeover, keep retrying until a leader responds or
        `TAKEOVER_S` has passed.

        The proxy retries on the client's behalf, because a gRPC client would wait a second or more after a failed
        connection attempt.
        """
        deadline = anyio.current_time() + TAKEOVER_S
        while True:
            try:
                await self._forward(client)
            except OSError:
                if anyio.current_time() > deadline:
                    raise
            if client.greeting is None or anyio.current_time() > deadline:
                return
            await anyio.sleep(AGAIN_S)

    async def _forward(self, client: _Client) -> None:
        """Forward a client's connection to the current leader until the connection closes or the leader changes.
        Return immediately if there is no leader.
        """
        with anyio.fail_after(CONNECT_S):
            leader = await self._find() if self._successor is None else None
        leader = self._successor or leader
        if leader is None:
            return
        with anyio.CancelScope() as scope:
            self._forwarded[scope] = leader
            try:
                with anyio.fail_after(CONNECT_S):
                    leader_stream = await anyio.connect_tcp(leader.host, leader.port, local_host=self._local_host)
                async with leader_stream, anyio.create_task_group() as tasks:
                    tasks.start_soon(client.send_to, leader_stream, scope)
                    await client.receive_from(leader_stream, scope)
            finally:
                del self._forwarded[scope]


def _close_connections(
    forwarded: Mapping[anyio.CancelScope, endpoints.Endpoint], *, except_to: endpoints.Endpoint | None
) -> None:
    for connection, target in forwarded.items():
        if target != except_to:
            connection.cancel()


class _Client:
    """A client's connection to the proxy. When either side closes, forwarding stops in both directions, because TLS
    does not need half-closed connections.
    """

    def __init__(self, stream: anyio.abc.SocketStream) -> None:
        self._stream = stream
        self.greeting: bytes | None = b""
        """The bytes that the client has sent so far, which are sent again if the leader changes. The field is None
        once the connection can no longer be moved to another leader.
        """

    async def send_to(self, leader: anyio.abc.SocketStream, both: anyio.CancelScope) -> None:
        """Forward the etcd client's data to the active coordinator (`leader`). If the client's first bytes went to
        a previous leader that never responded, send those bytes again first. When the connection ends, cancel the
        scope `both`, which stops forwarding in both directions.
        """
        with contextlib.suppress(*_ENDED):
            data = self.greeting or await self._next_chunk()
            while True:
                await leader.send(data)
                data = await self._next_chunk()
        both.cancel()

    async def receive_from(self, leader: anyio.abc.SocketStream, both: anyio.CancelScope) -> None:
        """Copy the leader's bytes to the client."""
        with contextlib.suppress(OSError, *_ENDED):
            raw = anyio.abc.SocketAttribute.raw_socket
            leader.extra(raw).setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, QUEUED_BYTES)  # noqa: S610 not SQL
            tcp.limit_unsent(self._stream.extra(raw), QUEUED_BYTES)  # noqa: S610 as above
            while True:
                data = await leader.receive()
                self.greeting = None
                await self._stream.send(data)
        both.cancel()

    async def _next_chunk(self) -> bytes:
        try:
            data = await self._stream.receive()
        except _ENDED:
            self.greeting = None
            raise
        if self.greeting is not None:
            self.greeting = self.greeting + data if len(self.greeting) < GREETING_BYTES else None
        return data
