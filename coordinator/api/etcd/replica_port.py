"""Serves the etcd API on a site relay. Reads are answered from the relay's copy of the published keys, and writes
are forwarded to the coordinator.

A site relay does not support leases. The relay's copy may lag behind the coordinator, so a lock or an election that
relied on the copy could have two holders at the same time.
"""

import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import anyio
import grpc
import grpc.aio
import msgspec
from aetcd.rpc import rpc_pb2

from coordinator import limits
from coordinator.api.etcd import (
    about,
    client_certificates,
    grpc_server,
    health,
    json_gateway,
    listener,
    refusals,
    replica_reads,
    service,
)
from coordinator.propagation.keys import grants, snapshot
from coordinator.support import endpoints

CONNECT_S = 2.0
FORWARD_S = 3.0
_UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
_OFFLINE = "tiercast: this site cannot reach the coordinator, so its keys are read-only; nothing was written"
_NO_PORT = "tiercast: this site relay cannot forward writes, because the coordinator has no `etcd_port`"
_NO_RESPONSE = "tiercast: the coordinator did not respond; the write may or may not have been made"
_NEW_RIGHTS = "tiercast: the rights of the token have changed; create the watches again"
_LEASES = ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases")
_NO_LEASES = (
    "tiercast: a site relay does not support leases, locks or elections; use the coordinator's etcd port"
)


class Surroundings(msgspec.Struct, frozen=True):
    """The callbacks through which a site relay's etcd port gets information from the relay: authorization,
    connectivity and TLS settings.
    """

    authorize: Callable[[bytes, str], grants.Prefixes]
    """A function that takes a client's certificate (PEM) and token, and returns the prefixes that the client may
    read. It raises `TiercastError` if the client may not connect.
    """
    coordinators: Callable[[], Sequence[endpoints.Endpoint]]
    is_online: Callable[[], bool]
    server_tls: Callable[[], listener.Tls]
    client_tls: Callable[[], listener.Tls]


class Port:
    """The gRPC server that serves the etcd API on a site relay."""

    def __init__(
        self, reads: replica_reads.Reads, surroundings: Surroundings, own: endpoints.Endpoint
    ) -> None:
        self._reads, self._relay, self._own = reads, surroundings, own
        self._channels: dict[endpoints.Endpoint, tuple[listener.Tls, Any]] = {}
        local: dict[str, Callable[[Any, Any], Awaitable[Any]]] = {
            "Range": self._range,
            "Watch": self._watch,
            "Status": self._status,
            "Alarm": self._alarm,
            "MemberList": self._member_list,
            "Authenticate": self._authenticate,
            **dict.fromkeys(_LEASES, _no_leases),
        }
        methods = health.methods(self._is_serving)
        for row in listener.ROWS:
            is_write = row.method in {"Put", "DeleteRange", "Txn"}
            act = functools.partial(self._forward, row) if is_write else local.get(row.method)
            if act is not None:
                methods[f"/{row.service}/{row.method}"] = grpc_server.Method(
                    row.takes.FromString,
                    functools.partial(self._guarded, act),
                    self._check,
                    is_stream=row.stream is not None,
                    only_reads=row.only_reads,
                )
        self._server = listener.Port(methods, json_gateway.grpc_only)

    async def listen(self) -> None:
        """Start listening. Raises `InUseError` if the port cannot be opened."""
        await self._server.listen(self._own.host, self._own.port, self._relay.server_tls)

    async def close(self) -> None:
        await self._server.close()
        for _, channel in self._channels.values():
            await channel.close()

    def _authorize(self, context: Any) -> grants.Prefixes:
        certificate = next(iter(context.auth_context().get(client_certificates.AUTH_PROPERTY, ())), b"")
        return self._relay.authorize(certificate, context.token)

    async def _check(self, context: Any) -> None:
        self._authorize(context)

    async def _is_serving(self, context: Any) -> bool:
        self._authorize(context)
        return self._reads.copy.current is not None

    async def _guarded(self, act: Callable[[Any, Any], Awaitable[Any]], request: Any, context: Any) -> Any:
        self._authorize(context)
        return await act(request, context)

    async def _range(self, request: Any, context: Any) -> Any:
        return self._reads.limited_to(self._authorize(context)).range_(request)

    async def _watch(self, requests: Any, context: Any) -> None:
        """Serve a stream of watches until the client disconnects or its rights change."""
        readable = self._authorize(context)
        stream = replica_reads.WatchStream(self._reads.limited_to(readable), context.write, context.room)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(stream.serve, aiter(requests))
                while self._authorize(context) == readable:  # noqa: ASYNC110 a token also expires without an event
                    await anyio.sleep(service.AGAIN_S)
                tasks.cancel_scope.cancel()
        except BaseExceptionGroup as several:
            raise service.first_error(several) from several
        raise refusals.refused(_UNAVAILABLE, _NEW_RIGHTS)

    async def _status(self, _request: Any, _context: Any) -> Any:
        header, current = self._reads.header(), self._reads.copy.current
        size_bytes = 0 if current is None else snapshot.size_bytes(current.trees)
        return rpc_pb2.StatusResponse(
            header=header, version=about.VERSION, dbSize=size_bytes, leader=header.member_id
        )

    async def _alarm(self, _request: Any, _context: Any) -> Any:
        """Return an empty list of alarms, because a site relay never has alarms. Newer versions of etcdctl request
        the list during a health check.
        """
        return rpc_pb2.AlarmResponse(header=self._reads.header())

    async def _member_list(self, _request: Any, _context: Any) -> Any:
        header = self._reads.header()
        member = rpc_pb2.Member(ID=header.member_id, name="site relay", clientURLs=[f"https://{self._own}"])
        return rpc_pb2.MemberListResponse(header=header, members=[member])

    async def _authenticate(self, request: Any, _context: Any) -> Any:
        """Handle etcd's `Authenticate` request by returning the password as the client's token, without checking
        it. The password is an API token, which the coordinator checks with every forwarded write.
        """
        return rpc_pb2.AuthenticateResponse(header=self._reads.header(), token=request.password)

    async def _forward(self, row: service.Row, request: Any, context: Any) -> Any:
        call = (await self._channel()).unary_unary(
            f"/{row.service}/{row.method}",
            request_serializer=row.takes.SerializeToString,
            response_deserializer=row.gives.FromString,
        )
        metadata = [(service.TOKEN, context.token)] if context.token else []
        try:
            return await call(request, metadata=metadata, timeout=FORWARD_S)
        except grpc.aio.AioRpcError as error:
            details = error.details() or ""
            if details.startswith(("etcdserver:", "tiercast:")):
                raise refusals.refused(error.code(), details) from error
            raise refusals.refused(_UNAVAILABLE, _NO_RESPONSE) from error

    async def _channel(self) -> Any:
        """Return a gRPC connection to any reachable coordinator. A standby coordinator is acceptable, because it
        forwards requests to the leader. Raises `EtcdError` if no coordinator serves the etcd API or none can be
        reached.
        """
        targets = self._relay.coordinators()
        if not targets:
            raise refusals.refused(grpc.StatusCode.FAILED_PRECONDITION, _NO_PORT)
        if self._relay.is_online():
            channels = [await self._open(target) for target in targets]
            with anyio.move_on_after(CONNECT_S):
                while True:
                    for channel in channels:
                        if channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY:
                            return channel
                    await anyio.sleep(0.02)
        raise refusals.refused(_UNAVAILABLE, _OFFLINE)

    async def _open(self, target: endpoints.Endpoint) -> Any:
        tls, old = self._relay.client_tls(), self._channels.get(target)
        if old is None or old[0] != tls:
            options = (
                ("grpc.max_reconnect_backoff_ms", 1000),
                ("grpc.enable_http_proxy", 0),
                ("grpc.max_receive_message_length", 2 * limits.KV_ETCD_ANSWER_BYTES),
            )
            credentials = grpc.ssl_channel_credentials(tls.roots, tls.key, tls.cert)
            self._channels[target] = tls, grpc.aio.secure_channel(str(target), credentials, options)
            if old is not None:
                await old[1].close()
        return self._channels[target][1]


async def _no_leases(_request: Any, _context: Any) -> None:
    raise refusals.refused(grpc.StatusCode.UNIMPLEMENTED, _NO_LEASES)
