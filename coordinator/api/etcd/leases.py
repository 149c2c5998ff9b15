"""Implements etcd's `Lease` service for the leases that users create. The store assigns each lease's ID, so a
client cannot choose it.
"""

from collections.abc import AsyncIterator
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import refusals, service, spans
from coordinator.keys import leases, operations
from coordinator.request import context
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits

ETCD_MAX_TTL_S = 9_000_000_000


async def grant(call: service.Call) -> Any:
    if call.request.ID:
        raise refusals.unsupported_error("choosing the lease id", "use ID 0 to let the server choose the id")
    if call.request.TTL > ETCD_MAX_TTL_S:
        raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.TTL_TOO_LARGE)
    if call.request.TTL > limits.KV_LEASE_MAX_S:
        message = f"tiercast: the lease TTL is too long: {call.request.TTL} s (limit {limits.KV_LEASE_MAX_S:.0f})"
        raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, message)
    ttl_s = max(float(call.request.TTL), limits.KV_LEASE_MIN_S)
    lease = await leases.grant(call.ctx, call.caller, kv.Grant(ttl_s=ttl_s))
    header = await service.build_header(call.ctx, rpc_pb2.ResponseHeader)
    return rpc_pb2.LeaseGrantResponse(header=header, ID=lease.lease, TTL=int(lease.ttl_s))


async def revoke(call: service.Call) -> Any:
    await leases.revoke(call.ctx, call.caller, kv.LeaseAsked(lease=call.request.ID))
    return rpc_pb2.LeaseRevokeResponse(header=await service.build_header(call.ctx, rpc_pb2.ResponseHeader))


async def keep_alive(
    ctx: context.RequestContext,
    caller: context.Caller,
    requests: AsyncIterator[Any],
    write: service.Write,
    _room: service.Room,
) -> None:
    """Renew a lease for each request on a `LeaseKeepAlive` stream. As in etcd, the response for an expired lease
    has a TTL of 0.
    """
    async for request in requests:
        try:
            lease = await leases.keep_alive(ctx, caller, kv.LeaseAsked(lease=request.ID))
            ttl_s = int(lease.ttl_s)
        except errors.NotFoundError:
            ttl_s = 0
        header = await service.build_header(ctx, rpc_pb2.ResponseHeader)
        await write(rpc_pb2.LeaseKeepAliveResponse(header=header, ID=request.ID, TTL=ttl_s))


async def time_to_live(call: service.Call) -> Any:
    lease = await leases.find(call.ctx, call.caller, call.request.ID)
    header = await service.build_header(call.ctx, rpc_pb2.ResponseHeader)
    if lease is None:
        return rpc_pb2.LeaseTimeToLiveResponse(header=header, ID=call.request.ID, TTL=-1)
    names = []
    if call.request.keys:
        access = operations.Access(call.ctx, call.caller)
        for prefix in access.rights.prefixes(writes=False):
            items = (await call.ctx.store.scan(prefix)).items
            access.charge(len(items))
            names += [spans.to_client_key(item.key) for item in items if item.lease == lease.lease]
    return rpc_pb2.LeaseTimeToLiveResponse(
        header=header, ID=lease.lease, TTL=int(lease.left_s), grantedTTL=int(lease.ttl_s), keys=names
    )


async def list_leases(call: service.Call) -> Any:
    listing = await leases.list_leases(call.ctx, call.caller, kv.Nothing())
    return rpc_pb2.LeaseLeasesResponse(
        header=await service.build_header(call.ctx, rpc_pb2.ResponseHeader),
        leases=[rpc_pb2.LeaseStatus(ID=lease.lease) for lease in listing.leases],
    )
