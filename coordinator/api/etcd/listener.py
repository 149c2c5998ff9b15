"""Listens for gRPC and JSON requests to the etcd API over mutual TLS, and lists the supported methods in `ROWS`.

The client certificate identifies the calling machine, and the token in the metadata identifies the account.
"""

import socket
import ssl
from collections.abc import Callable
from typing import Any, Final

import grpc
import msgspec
from aetcd.rpc import rpc_pb2
from aiohttp import web

from coordinator import errors, limits
from coordinator.api.etcd import (
    about,
    client_hello,
    grpc_server,
    json_gateway,
    kv,
    leases,
    service,
    transactions,
    watches,
)
from coordinator.api.http import connections
from coordinator.api.http import server as http_server
from coordinator.apitypes import base
from coordinator.mic import service as mic_service
from coordinator.support import redaction, tcp
from coordinator.trust import tls

_V = base.Verb
_KV, _LEASE, _WATCH = "etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch"
_CLUSTER, _MAINTENANCE, _AUTH = "etcdserverpb.Cluster", "etcdserverpb.Maintenance", "etcdserverpb.Auth"
_Row = service.Row

ROWS: Final[tuple[service.Row, ...]] = (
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
    _Row(_LEASE, "LeaseLeases", rpc_pb2.LeaseLeasesRequest, rpc_pb2.LeaseLeasesResponse, _V.KV_LEASES, leases.listed),
    _Row(_WATCH, "Watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse, _V.KV_WATCH, stream=watches.watch),
    _Row(_MAINTENANCE, "Status", rpc_pb2.StatusRequest, rpc_pb2.StatusResponse, _V.KV_USAGE, about.status),
    _Row(_MAINTENANCE, "Alarm", rpc_pb2.AlarmRequest, rpc_pb2.AlarmResponse, _V.KV_USAGE, about.alarm),
    _Row(_MAINTENANCE, "Defragment", rpc_pb2.DefragmentRequest, rpc_pb2.DefragmentResponse, _V.KV_USAGE, about.defragment),
    _Row(_CLUSTER, "MemberList", rpc_pb2.MemberListRequest, rpc_pb2.MemberListResponse, None, about.member_list),
    _Row(_AUTH, "Authenticate", rpc_pb2.AuthenticateRequest, rpc_pb2.AuthenticateResponse, None, about.authenticate),
)  # fmt: skip
OPTIONS: Final = (
    ("grpc.max_receive_message_length", 2 * limits.KV_TXN_BYTES),
    ("grpc.max_send_message_length", 2 * limits.KV_ETCD_ANSWER_BYTES),
    ("grpc.max_concurrent_streams", limits.KV_ETCD_STREAMS),
    ("grpc.so_reuseport", 0),
    ("grpc.server_handshake_timeout_ms", int(limits.HELLO_S * 1000)),
    ("grpc.max_allowed_incoming_connections", limits.KV_ETCD_CONNECTIONS),
    ("grpc.max_connection_idle_ms", int(limits.KV_ETCD_IDLE_S * 1000)),
    ("grpc.http2.min_ping_interval_without_data_ms", int(limits.KV_ETCD_PING_S * 1000)),
)
"""The options of the `grpc` library's server, which serves the etcd port of a site relay."""


class Tls(msgspec.Struct, frozen=True):
    """The listener's own certificate and key, and the CA certificates that verify clients, all in PEM format."""

    cert: bytes
    key: bytes
    roots: bytes


class _Switch:
    """Chooses between gRPC and JSON for each connection to the etcd port.

    A client that offers only HTTP/2 gets gRPC. Every other client gets JSON, including curl, which offers both
    HTTP/1.1 and HTTP/2. The TLS context is rebuilt only when the certificate, the key or the trusted CAs change.
    """

    def __init__(self, server: grpc_server.Server, given: Callable[[], Tls], *, certificates: bool) -> None:
        self._server = server
        self._given = given
        self._certificates = certificates
        self._last: tuple[Tls, ssl.SSLContext] | None = None

    async def serve_other(self, connected: socket.socket, guest: connections.Guest) -> bool:
        size = client_hello.record_bytes(await tcp.peeked(connected, client_hello.RECORD_HEAD_BYTES))
        if not size or not client_hello.speaks_h2_alone(await tcp.peeked(connected, size)):
            return False
        await self._server.serve(connected, self.context(), guest)
        return True

    def context(self) -> ssl.SSLContext:
        settings = self._given()
        if self._last is None or self._last[0] != settings:
            context = tls.https_context(settings.cert, settings.key)
            context.verify_mode = ssl.CERT_REQUIRED if self._certificates else ssl.CERT_NONE
            context.load_verify_locations(cadata=settings.roots.decode("ascii"))
            context.set_alpn_protocols(["http/1.1", "h2"])  # in order of preference
            context.num_tickets = 0  # a resumed session would show the certificate of another day
            self._last = settings, context
        return self._last[1]


class _CertificateProvider:
    """Supplies the current TLS certificate to the `grpc` library, and remembers which settings it supplied last.
    The library asks for the settings from its own thread for every new connection.
    """

    def __init__(self, given: Callable[[], Tls]) -> None:
        self._given = given
        self._last = given()

    def now(self) -> Any:
        last = self._last
        return grpc.ssl_server_certificate_configuration(
            [(last.key, last.cert)], root_certificates=last.roots
        )

    def changed(self) -> Any:
        """Return the new TLS settings, or None if they are unchanged."""
        settings = self._given()
        if settings == self._last:
            return None
        self._last = settings
        return self.now()


def credentials(given: Callable[[], Tls], *, certificates: bool = True) -> Any:
    """Return gRPC server credentials that use the current TLS settings for each connection."""
    provider = _CertificateProvider(given)
    return grpc.dynamic_ssl_server_credentials(
        provider.now(), provider.changed, require_client_authentication=certificates
    )


class Listener:
    """Serves the etcd API on one port. The listener must be created inside the running event loop. If
    `certificates` is false, a client needs only a token and no client certificate.
    """

    def __init__(self, served: mic_service.Mic, *, certificates: bool = True) -> None:
        self._certificates = certificates
        methods = service.Service(served, certificates=certificates)
        self._app = json_gateway.application(methods, ROWS)
        self._grpc = grpc_server.Server(methods.grpc_methods(ROWS), self._app[connections.GUESTS])
        self._http: web.AppRunner | None = None

    async def listen(self, address: str, port: int, given: Callable[[], Tls]) -> int:
        """Start listening, and return the port number. The callback `given` supplies the current TLS settings for
        each new connection. Raises `InUseError` if the port cannot be opened.
        """
        switch = _Switch(self._grpc, given, certificates=self._certificates)
        try:
            self._http = await http_server.serve(self._app, address, port, None, switch)
        except OSError as problem:
            reason = redaction.reason(problem)
            raise errors.InUseError(
                f"cannot listen at {address}:{port} for etcd's API: {reason}"
            ) from problem
        return int(self._http.addresses[0][1])

    async def close(self) -> None:
        """Stop the listener; requests in progress have one second to finish."""
        await self._grpc.close(1.0)
        if self._http is not None:
            await self._http.cleanup()
