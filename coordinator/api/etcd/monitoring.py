"""Serves the version, health checks and metrics of etcd's HTTP API to clients, load balancers and Prometheus."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import grpc
import msgspec
import prometheus_client
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import about, service
from tiercast.api import base

JSON: Final = "application/json"
_OK: Final = "text/plain; charset=utf-8", b"ok\n"

Answer = Callable[[service.Dispatcher, Any], Awaitable[tuple[str, bytes]]]
"""A handler that takes the service and the request's context, and returns a media type and a body."""


async def version(_served: service.Dispatcher, _call: Any) -> tuple[str, bytes]:
    """Serve `/version`, which reports the etcd API version. Clients use the version to choose a path prefix such as
    `/v3`.
    """
    return JSON, msgspec.json.encode({"etcdserver": about.VERSION, "etcdcluster": about.CLUSTER_VERSION})


async def health(served: service.Dispatcher, call: Any) -> tuple[str, bytes]:
    """Report whether the store is available. No token is required."""
    if not await served.is_serving(call):
        await call.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
    return JSON, b'{"health":"true"}'


async def livez(_served: service.Dispatcher, _call: Any) -> tuple[str, bytes]:
    """Report that the process responds. A restart would not help a member without a quorum, so it is alive too."""
    return _OK


async def readyz(served: service.Dispatcher, call: Any) -> tuple[str, bytes]:
    """Like `health`, in the format of etcd 3.5."""
    await health(served, call)
    return _OK


async def metrics(served: service.Dispatcher, call: Any) -> tuple[str, bytes]:
    """Serve `/metrics`, which reports the store's status under etcd's metric names. The caller needs the same
    permission as for etcd's `Status` request.
    """
    row = service.MethodSpec(
        "etcdserverpb.Maintenance", "Status", rpc_pb2.StatusRequest, rpc_pb2.StatusResponse, base.Verb.KV_USAGE,
        about.status,
    )  # fmt: skip
    status = await served.handler_for(row)(rpc_pb2.StatusRequest(), call)
    registry = prometheus_client.CollectorRegistry()
    for name, text, value in (
        ("etcd_server_has_leader", "Whether the store has a leader", 1),
        ("etcd_server_is_leader", "Whether this is the active coordinator", 1),
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the keys and values in the store, in bytes",
            status.dbSize,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Size of the keys and values in the store, in bytes",
            status.dbSizeInUse,
        ),
        ("etcd_debugging_mvcc_current_revision", "Revision of the store", status.header.revision),
        ("etcd_server_proposals_committed_total", "Index of the last committed entry", status.raftIndex),
        ("etcd_server_proposals_applied_total", "Index of the last applied entry", status.raftAppliedIndex),
    ):
        prometheus_client.Gauge(name, text, registry=registry).set(value)
    version_gauge = prometheus_client.Gauge(
        "etcd_server_version", "Version of the API", ["server_version"], registry=registry
    )
    version_gauge.labels(about.VERSION).set(1)
    return prometheus_client.CONTENT_TYPE_LATEST, prometheus_client.generate_latest(registry)
