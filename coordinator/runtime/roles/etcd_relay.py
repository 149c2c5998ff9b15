"""Forwards connections from the `etcd_port` of a standby coordinator to the leader, byte for byte.

Clients of etcd spread their requests over all members, and treat a member that does not respond as broken. TLS and tokens
are handled between the client and the leader; nothing is decrypted here.

A connection never waits indefinitely. It is closed if no leader is known, if the leader is unreachable, or if the leader
changes, because a frozen former leader would otherwise leave its watches silent.
"""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
import anyio.abc

from coordinator import errors, limits, names
from coordinator.config import core_params, expansion
from coordinator.host import descriptors, logs
from coordinator.mic.state import keys, leadership, state
from coordinator.store import port
from coordinator.support import endpoints, redaction

CONNECT_S: Final = 5.0
CLOSED_S: Final = 1.0
LEADER_CHECK_S: Final = 0.5
_LOG = logs.Log("etcd_api")

Find = Callable[[], Awaitable[endpoints.Endpoint | None]]


class Active:
    """Looks up the active coordinator's etcd endpoint in the store."""

    def __init__(self, store: port.Store, cluster: names.ClusterId, own: names.ServerId) -> None:
        self._store, self._cluster, self._own = store, cluster, own
        self._known: tuple[names.ServerId, int, endpoints.Endpoint | None] | None = None

    async def find(self) -> endpoints.Endpoint | None:
        """Return the active coordinator's etcd endpoint, or None if there is none. Raises `TiercastError`."""
        holder = await leadership.holder(self._store, self._own)
        target = await self._store.get(keys.TARGET)
        if holder is None or target is None:
            return None
        if self._known is None or self._known[:2] != (holder, target.mod_revision):
            past = await state.load(self._store, self._cluster)
            admission = None if past is None else past.content.admissions.get(holder)
            found = None
            if past is not None and admission is not None:
                found = served(past.expanded).get(admission.content.name)
            self._known = holder, target.mod_revision, found
        return self._known[2]


def served(expanded: expansion.Expanded) -> dict[names.ServerName, endpoints.Endpoint]:
    """Return the etcd endpoint of each coordinator in the document, by server."""
    return {
        one.server: endpoints.Endpoint(one.address, one.params["etcd_port"])
        for one in expanded.by_type.get(core_params.MIC, ())
        if one.server is not None and one.params.get("etcd_port")
    }


class Relay:
    """A TCP proxy to the active coordinator that runs until it is closed."""

    def __init__(self, find: Find, local_host: str | None) -> None:
        """Create the proxy. `local_host` is the source address for connections to the active coordinator, or None
        for any.
        """
        self._find = find
        self._local_host = local_host
        self._scope = anyio.CancelScope()
        self._over = anyio.Event()
        self._room = anyio.CapacityLimiter(descriptors.available(2 * limits.KV_ETCD_CONNECTIONS) // 2)
        self._forwarded: dict[anyio.CancelScope, endpoints.Endpoint] = {}

    async def run(self, address: str, number: int) -> None:
        """Listen until closed. An error is only logged, because the coordinator can be a standby without this
        proxy.
        """
        try:
            with self._scope:
                listener = await anyio.create_tcp_listener(local_host=address, local_port=number)
                async with listener, anyio.create_task_group() as tasks:
                    tasks.start_soon(self._follow_leader)
                    await listener.serve(self._taken)
        except* OSError as problems:
            _LOG.error(
                "cannot forward the etcd API to the active coordinator",
                port=number,
                reason=redaction.reason(problems.exceptions[0]),
            )
        finally:
            self._over.set()

    async def close(self) -> None:
        """Stop the proxy and wait until its port is free."""
        self._scope.cancel()
        with anyio.move_on_after(CLOSED_S):  # it may never have begun
            await self._over.wait()

    async def _follow_leader(self) -> None:
        """Close the connections to a coordinator that is no longer the leader, so that their clients reconnect."""
        while True:
            await anyio.sleep(LEADER_CHECK_S)
            if not (forwarded := dict(self._forwarded)):
                continue
            try:
                leader = await self._find()
            except errors.TiercastError:
                leader = None  # without a quorum, this member cannot know that its leader is still alive
            for connection, target in forwarded.items():
                if target != leader:
                    connection.cancel()

    async def _taken(self, client: anyio.abc.SocketStream) -> None:
        async with client:
            try:
                self._room.acquire_on_behalf_of_nowait(client)
            except anyio.WouldBlock:
                return
            try:
                await self._passed_on(client)
            except (OSError, TimeoutError, errors.TiercastError) as problem:
                _LOG.info(
                    "cannot forward an etcd connection to the active coordinator",
                    reason=redaction.reason(problem),
                )
            finally:
                self._room.release_on_behalf_of(client)

    async def _passed_on(self, client: anyio.abc.SocketStream) -> None:
        with anyio.fail_after(CONNECT_S):
            found = await self._find()
            if found is None:
                return
            active = await anyio.connect_tcp(found.host, found.port, local_host=self._local_host)
        async with active, anyio.create_task_group() as tasks:
            self._forwarded[tasks.cancel_scope] = found
            try:
                tasks.start_soon(_copied, client, active, tasks.cancel_scope)
                await _copied(active, client, tasks.cancel_scope)
            finally:
                del self._forwarded[tasks.cancel_scope]


async def _copied(
    source: anyio.abc.SocketStream, target: anyio.abc.SocketStream, both: anyio.CancelScope
) -> None:
    """Copy bytes until one side closes, and then stop both directions. TLS needs no half-closed connection."""
    with contextlib.suppress(anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError):
        while True:
            await target.send(await source.receive())
    both.cancel()
