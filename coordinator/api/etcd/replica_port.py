"""Serves the etcd API on a site relay. Reads are answered from the relay's copy of the published keys, and writes
are forwarded to the coordinator.

A site relay does not support leases. The relay's copy may lag behind the coordinator, so a lock or an election that
relied on the copy could have two holders at the same time.
"""

import functools
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import grpc
import grpc.aio
import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import (
    about,
    client_certificates,
    forwarded_writes,
    grpc_server,
    health,
    json_gateway,
    listener,
    refusals,
    replica_reads,
    service,
)
from tiercast.common import endpoints
from tiercast_core.propagation.keys import grants, snapshot
from tiercast_core.support import dns_names

_NEW_RIGHTS = "tiercast: the rights of the token have changed; create the watches again"
_LEASES = ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases")
_LOCKS = ("Lock", "Unlock", "Campaign", "Proclaim", "Leader", "Observe", "Resign")
_NO_LEASES = "tiercast: a site relay does not support leases, locks or elections; use the coordinator's etcd port"


class RelayCallbacks(msgspec.Struct, frozen=True):
    """The callbacks through which a site relay's etcd port gets information from the relay: authorization,
    forwarding and TLS settings.
    """

    authorize: Callable[[bytes, str], grants.Prefixes]
    """A function that takes a client's certificate (PEM) and token, and returns the prefixes that the client may
    read. It raises `TiercastError` if the client may not connect.
    """
    writes: forwarded_writes.Forwarder
    server_tls: Callable[[], listener.Tls]


class Port:
    """The gRPC server that serves the etcd API on a site relay."""

    def __init__(
        self, reads: replica_reads.ReplicaReader, surroundings: RelayCallbacks, own: endpoints.Endpoint
    ) -> None:
        self._reads, self._relay, self._own = reads, surroundings, own
        local: dict[str, Callable[[Any, Any], Awaitable[Any]]] = {
            "Range": self._range,
            "Watch": self._watch,
            "Status": self._status,
            "Alarm": self._alarm,
            "MemberList": self._member_list,
            "Authenticate": self._authenticate,
            **dict.fromkeys(_LEASES + _LOCKS, _reject_lease_request),
        }
        methods = health.health_service_methods(self._is_serving)
        for row in listener.ROWS:
            is_write = row.method in forwarded_writes.METHODS
            act = functools.partial(surroundings.writes.forward, row) if is_write else local.get(row.method)
            if act is not None:
                methods[f"/{row.service}/{row.method}"] = grpc_server.Method(
                    row.takes.FromString,
                    functools.partial(self._call_authorized, act),
                    self._check,
                    is_stream=row.stream is not None,
                    only_reads=row.only_reads,
                )
        self._server = listener.Port(methods, json_gateway.reject_non_grpc_request)
        self.measure = self._server.measure

    async def listen(self) -> None:
        """Start listening. Raises `InUseError` if the port cannot be opened."""
        await self._server.listen(dns_names.listening_address(self._own.host), self._own.port, self._relay.server_tls)

    async def close(self) -> None:
        await self._server.close()

    def _authorize(self, context: Any) -> grants.Prefixes:
        certificate = next(iter(context.auth_context().get(client_certificates.AUTH_PROPERTY, ())), b"")
        return self._relay.authorize(certificate, context.token)

    async def _check(self, context: Any) -> None:
        self._authorize(context)

    async def _is_serving(self, context: Any) -> bool:
        self._authorize(context)
        return self._reads.copy.current is not None

    async def _call_authorized(self, act: Callable[[Any, Any], Awaitable[Any]], request: Any, context: Any) -> Any:
        self._authorize(context)
        return await act(request, context)

    async def _range(self, request: Any, context: Any) -> Any:
        return self._reads.limited_to(self._authorize(context)).range_(request)

    async def _watch(self, requests: Any, context: Any) -> None:
        """Serve a stream of watches until the client disconnects or its rights change."""
        readable = self._authorize(context)
        stream = replica_reads.WatchStream(self._reads.limited_to(readable), context.write, context.reserve_response)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(stream.serve, aiter(requests))
                while self._authorize(context) == readable:  # noqa: ASYNC110 a token also expires without an event
                    await anyio.sleep(service.AGAIN_S)
                tasks.cancel_scope.cancel()
        except BaseExceptionGroup as several:
            raise service.first_error(several) from several
        raise refusals.etcd_error(grpc.StatusCode.UNAVAILABLE, _NEW_RIGHTS)

    async def _status(self, _request: Any, _context: Any) -> Any:
        header, current = self._reads.header(), self._reads.copy.current
        size_bytes = 0 if current is None else snapshot.size_bytes(current.trees)
        return rpc_pb2.StatusResponse(header=header, version=about.VERSION, dbSize=size_bytes, leader=header.member_id)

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


async def _reject_lease_request(_request: Any, _context: Any) -> None:
    raise refusals.etcd_error(grpc.StatusCode.UNIMPLEMENTED, _NO_LEASES)
