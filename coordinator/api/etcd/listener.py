"""Listens for gRPC and JSON requests to the etcd API over mutual TLS or in plain text, and lists the supported
methods in `ROWS`.

The client certificate identifies the calling machine, and the token in the metadata identifies the account.
"""

import functools
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

import anyio
import msgspec
from aetcd.rpc import rpc_pb2
from aiohttp import web

from coordinator.api.etcd import (
    about,
    client_hello,
    forwarded_calls,
    grpc_server,
    http2,
    http2_server,
    http_calls,
    json_gateway,
    kv,
    leases,
    lock_messages,
    locks,
    service,
    shortcut,
    transactions,
    watches,
)
from coordinator.api.http import connections
from coordinator.api.http import server as http_server
from coordinator.keys import limit_usage
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits, redaction
from tiercast_core.host import descriptors
from tiercast_core.support import tcp
from tiercast_core.trust import tls

if TYPE_CHECKING:  # a site relay would otherwise load the whole coordinator
    from coordinator.mic import service as mic_service

_V = base.Verb
_KV, _LEASE, _WATCH = "etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch"
_CLUSTER, _MAINTENANCE, _AUTH = "etcdserverpb.Cluster", "etcdserverpb.Maintenance", "etcdserverpb.Auth"
_LOCK, _ELECTION = "v3lockpb.Lock", "v3electionpb.Election"
_Row = service.MethodSpec
_PREFACE_START: Final = b"PRI "

ROWS: Final[tuple[service.MethodSpec, ...]] = (
    _Row(_KV, "Range", rpc_pb2.RangeRequest, rpc_pb2.RangeResponse, _V.KV_GET, kv.range_),
    _Row(_KV, "Put", rpc_pb2.PutRequest, rpc_pb2.PutResponse, _V.KV_PUT, kv.put),
    _Row(_KV, "DeleteRange", rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse, _V.KV_DELETE, kv.delete_range),
    _Row(_KV, "Txn", rpc_pb2.TxnRequest, rpc_pb2.TxnResponse, _V.KV_TXN, transactions.txn),
    _Row(_KV, "Compact", rpc_pb2.CompactionRequest, rpc_pb2.CompactionResponse, _V.KV_TXN, kv.compact),
    _Row(_LEASE, "LeaseGrant", rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseGrantResponse, _V.KV_GRANT, leases.grant),
    _Row(_LEASE, "LeaseRevoke", rpc_pb2.LeaseRevokeRequest, rpc_pb2.LeaseRevokeResponse, _V.KV_REVOKE, leases.revoke),
    _Row(
        _LEASE, "LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse, _V.KV_KEEPALIVE,
        stream=leases.keep_alive,
    ),
    _Row(
        _LEASE, "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest, rpc_pb2.LeaseTimeToLiveResponse, _V.KV_LEASES,
        leases.time_to_live,
    ),
    _Row(_LEASE, "LeaseLeases", rpc_pb2.LeaseLeasesRequest, rpc_pb2.LeaseLeasesResponse, _V.KV_LEASES,
    leases.list_leases),
    _Row(_WATCH, "Watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse, _V.KV_WATCH, stream=watches.watch),
    _Row(_MAINTENANCE, "Status", rpc_pb2.StatusRequest, rpc_pb2.StatusResponse, _V.KV_USAGE, about.status),
    _Row(_MAINTENANCE, "Alarm", rpc_pb2.AlarmRequest, rpc_pb2.AlarmResponse, _V.KV_USAGE, about.alarm),
    _Row(_MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest, rpc_pb2.DefragmentResponse, _V.KV_USAGE,
    about.defragment),
    _Row(_CLUSTER, "MemberList", rpc_pb2.MemberListRequest, rpc_pb2.MemberListResponse, None, about.member_list),
    _Row(_AUTH, "Authenticate", rpc_pb2.AuthenticateRequest, rpc_pb2.AuthenticateResponse, None, about.authenticate),
    _Row(_LOCK, "Lock", lock_messages.LockRequest, lock_messages.LockResponse, _V.KV_TXN, locks.lock, waits=True),
    _Row(_LOCK, "Unlock", lock_messages.UnlockRequest, lock_messages.UnlockResponse, _V.KV_DELETE, locks.unlock),
    _Row(_ELECTION, "Campaign", lock_messages.CampaignRequest, lock_messages.CampaignResponse, _V.KV_TXN,
    locks.campaign, waits=True),
    _Row(_ELECTION, "Proclaim", lock_messages.ProclaimRequest, lock_messages.ProclaimResponse, _V.KV_TXN,
    locks.proclaim),
    _Row(_ELECTION, "Leader", lock_messages.LeaderRequest, lock_messages.LeaderResponse, _V.KV_GET, locks.leader),
    _Row(_ELECTION, "Observe", lock_messages.LeaderRequest, lock_messages.LeaderResponse, _V.KV_WATCH,
    stream=locks.observe),
    _Row(_ELECTION, "Resign", lock_messages.ResignRequest, lock_messages.ResignResponse, _V.KV_TXN, locks.resign),
)  # fmt: skip


class Tls(msgspec.Struct, frozen=True):
    """The listener's own certificate and key, and the CA certificates that verify clients, all in PEM format."""

    cert: bytes
    key: bytes
    roots: bytes
    for_host: Callable[[str | None], tuple[bytes, bytes] | None] | None = None
    """Returns another certificate and key for a client that requests a certain host name."""


class _HttpVersionSwitch:
    """Chooses between HTTP/2 and HTTP/1.1 for each connection to the etcd port. Every client that offers HTTP/2 gets
    it. The TLS contexts are rebuilt only when the certificate, the key or the trusted CAs change.
    """

    def __init__(self, port: Port, given: Callable[[], Tls], *, certificates: bool) -> None:
        self._server, self._divert = port.http2, port.divert
        self._given = given
        # Two versions of HTTP, each with the cluster's and the operator's certificate.
        self._build_context = functools.lru_cache(4)(functools.partial(_tls_context, certificates=certificates))

    async def serve_other(self, connected: socket.socket, client_connection: connections.ClientConnection) -> bool:
        size = client_hello.first_record_size(await tcp.peek(connected, client_hello.RECORD_HEAD_BYTES))
        protocols = client_hello.alpn_protocols(await tcp.peek(connected, size)) if size else ()
        if await self._divert(connected, client_connection, protocols):
            return True
        if b"h2" not in protocols:
            return False
        await self._server.serve(connected, self.context("h2"), client_connection)
        return True

    def context(self, protocol: str = "http/1.1") -> ssl.SSLContext:
        settings = self._given()
        context = self._build_context(protocol, settings.cert, settings.key, settings.roots)

        def select(connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
            if settings.for_host is not None and (pair := settings.for_host(name)):
                connection.context = self._build_context(protocol, *pair, settings.roots)

        context.sni_callback = None if settings.for_host is None else select
        return context


def _tls_context(protocol: str, cert: bytes, key: bytes, roots: bytes, *, certificates: bool) -> ssl.SSLContext:
    context = tls.https_context(cert, key)
    context.verify_mode = ssl.CERT_REQUIRED if certificates else ssl.CERT_NONE
    context.load_verify_locations(cadata=roots.decode("ascii"))
    context.set_alpn_protocols([protocol])
    context.num_tickets = 0  # a resumed session would show the certificate of another day
    return context


class _PlainSwitch:
    """Chooses HTTP/2 for each connection to the plain-text port that begins with the preface of HTTP/2."""

    def __init__(self, server: http2_server.Server) -> None:
        self._server = server

    async def serve_other(self, connected: socket.socket, client_connection: connections.ClientConnection) -> bool:
        if is_http2 := await tcp.peek(connected, len(_PREFACE_START)) == _PREFACE_START:
            await self._server.serve(connected, None, client_connection)
        return is_http2

    def context(self) -> None:
        return None


class Port:
    """Serves gRPC and HTTP requests on one port. As in etcd, the content type of each request selects the protocol."""

    def __init__(
        self,
        methods: Mapping[str, grpc_server.Method],
        serve_http: http_calls.Serve,
        *,
        certificates: bool = True,
    ) -> None:
        """Create the port inside the running event loop. `methods` is indexed by paths such as
        `/etcdserverpb.KV/Put`. If `certificates` is false, a client needs no client certificate.
        """
        self.install(methods, serve_http)
        self._certificates = certificates
        self.http2 = http2_server.Server(
            self._begin, connections.ClientConnections(descriptors.raise_limit(limits.KV_ETCD_CONNECTIONS))
        )
        self._runners: list[web.AppRunner] = []

    def install(self, methods: Mapping[str, grpc_server.Method], serve_http: http_calls.Serve) -> None:
        """Set the handlers for all further calls, also on the open connections."""
        self._methods = {path.encode(): method for path, method in methods.items()}
        self._serve_http = serve_http

    async def divert(
        self, _connected: socket.socket, _client: connections.ClientConnection, _protocols: tuple[bytes, ...], /
    ) -> bool:
        """Let a subclass take a new connection before its TLS handshake. Return True once that connection has ended."""
        return False

    def _begin(self, connection: http2_server.Connection, stream: http2.Stream) -> http2_server.Exchange:
        if grpc_server.is_grpc(stream.headers.get(b"content-type", b"")):
            return grpc_server.Call(connection, stream, self._methods)
        return http_calls.Http2Call(connection, stream, self._serve_http)

    async def listen(self, address: str, port: int, given: Callable[[], Tls]) -> int:
        """Start listening, and return the port number. The callback `given` supplies the current TLS settings for
        each new connection. Raises `InUseError` if the port cannot be opened.
        """
        return await self._open(address, port, _HttpVersionSwitch(self, given, certificates=self._certificates))

    async def listen_plain(self, address: str, port: int) -> int:
        """Like `listen`, for a further port without TLS. Both ports share their methods and their limits."""
        return await self._open(address, port, _PlainSwitch(self.http2))

    async def _open(self, address: str, port: int, switch: connections.ProtocolSwitch) -> int:
        app = http_calls.application(
            lambda call: self._serve_http(call),  # noqa: PLW0108 see `install`
            self.http2,
            is_plain=isinstance(switch, _PlainSwitch),
        )
        try:
            self._runners.append(await http_server.serve(app, address, port, None, switch))
        except OSError as problem:
            reason = redaction.reason(problem)
            raise errors.InUseError(f"cannot listen at {address}:{port} for etcd's API: {reason}") from problem
        return int(self._runners[-1].addresses[0][1])

    def measure(self, scope: limit_usage.Scope = limit_usage.ETCD_PORT) -> Iterator[limit_usage.Usage]:
        server, clients = self.http2, self.http2.client_connections
        yield limit_usage.Usage(scope, "connections", len(clients), clients.limit)
        yield limit_usage.Usage(scope, "calls", len(server.calls), http2_server.unreserved_calls())
        for noun, budget in (("request bytes", server.requests), ("response bytes", server.responses)):
            yield limit_usage.Usage(scope, noun, budget.held_bytes, budget.unreserved_bytes)

    async def close(self) -> None:
        """Stop the listener; requests in progress have one second to finish."""
        await self.http2.close(1.0)
        runners, self._runners = self._runners, []
        async with anyio.create_task_group() as tasks:
            for runner in runners:
                tasks.start_soon(runner.cleanup)


class Listener(Port):
    """The etcd port of the active coordinator. If `certificates` is false, a client needs only a token."""

    def __init__(self, served: mic_service.Mic | None, *, certificates: bool = True) -> None:
        """Create the port. If `served` is None, the port has no methods until `install` or `lead` is called."""
        super().__init__({}, json_gateway.reject_non_grpc_request, certificates=certificates)
        self._service: service.Service | None = None
        self._forwarded: forwarded_calls.Receiver | None = None
        if served is not None:
            self.lead(served)

    def lead(self, served: mic_service.Mic) -> service.Service:
        """Serve all further calls with the active coordinator `served`, and return the service that does so."""
        methods = self._service = service.Service(served, certificates=self._certificates)
        grpc_methods = shortcut.add_shortcuts(methods, methods.grpc_methods(ROWS))
        self.install(grpc_methods, json_gateway.Gateway(methods, ROWS).serve)
        self._forwarded = forwarded_calls.Receiver(served.ctx, grpc_methods)
        served.ctx.component(limit_usage.Ports).meters[limit_usage.ETCD_PORT] = self.measure
        return methods

    def _begin(self, connection: http2_server.Connection, stream: http2.Stream) -> http2_server.Exchange:
        if forwarded_calls.CLIENT in stream.headers and self._forwarded is not None:
            return self._forwarded.begin(connection, stream)
        return super()._begin(connection, stream)

    async def close(self) -> None:
        if self._service is not None:
            self._service.close()
        await super().close()
