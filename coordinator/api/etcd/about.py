"""Implements etcd's `Maintenance` service, `Cluster.MemberList` and `Auth.Authenticate`."""

from typing import Any, Final

import grpc
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import client_certificates, refusals, service
from coordinator.auth import accounts
from coordinator.state import membership
from tiercast import errors
from tiercast.common import endpoints, limits
from tiercast_core.document import core_params, expansion, topology

VERSION: Final = "3.4.31"
"""The version of the etcd API that Tiercast reports. Clients choose features by this version. For example,
Kubernetes requests watch progress from version 3.4.31 on.
"""
CLUSTER_VERSION: Final = "3.4.0"
_ALARMS: Final = {"NOSPACE": rpc_pb2.NOSPACE, "CORRUPT": rpc_pb2.CORRUPT}


async def status(call: service.Call) -> Any:
    """Handle etcd's `Status` request. The response describes the store, and names the active coordinator as the
    leader.
    """
    store_status = await call.ctx.store.status()
    header = await service.build_header(call.ctx, rpc_pb2.ResponseHeader)
    return rpc_pb2.StatusResponse(
        header=header,
        version=VERSION,
        dbSize=store_status.size_bytes,
        dbSizeInUse=store_status.size_bytes,
        leader=header.member_id,
        raftIndex=store_status.committed,
        raftAppliedIndex=store_status.applied,
        raftTerm=store_status.term,
    )


async def alarm(call: service.Call) -> Any:
    """List the alarms of the store. Alarms cannot be raised or cleared through this API."""
    store_status = await call.ctx.store.status()
    header = await service.build_header(call.ctx, rpc_pb2.ResponseHeader)
    kinds = {_ALARMS[word] for alarm in store_status.alarms for word in _ALARMS if word in alarm.upper()}
    wanted = call.request.alarm
    result = [
        rpc_pb2.AlarmMember(memberID=header.member_id, alarm=kind)
        for kind in sorted(kinds)
        if wanted in {rpc_pb2.NONE, kind}
    ]
    return rpc_pb2.AlarmResponse(header=header, alarms=result)


async def defragment(call: service.Call) -> Any:
    """Respond to etcd's `Defragment` request without doing anything, because the store frees unused space
    automatically.
    """
    return rpc_pb2.DefragmentResponse(header=await service.build_header(call.ctx, rpc_pb2.ResponseHeader))


async def member_list(call: service.Call) -> Any:
    """List every coordinator with its address for the client's kind of port. Clients use these as their endpoints."""
    ctx = call.ctx
    admissions = membership.by_name(ctx.state.content)
    scheme, parameter = ("http", "etcd_plain_port") if call.is_plain else ("https", "etcd_port")
    members = []
    for instance in topology.roles_of_type(ctx.state.expanded, core_params.MIC):
        assert instance.server is not None, "instances are placed"
        admission = admissions.get(instance.server)
        port = instance.params.get(parameter)
        # Clients keep these addresses, so a server whose address can change is listed by its name.
        host = instance.server if instance.address == expansion.ANY_ADDRESS else instance.address
        shared = () if call.is_plain else topology.cluster_addresses(ctx.state.expanded.document, instance.server)
        members.append(
            rpc_pb2.Member(
                ID=service.numeric_id(instance.server if admission is None else admission.server_id),
                name=instance.server,
                peerURLs=[f"https://{endpoints.Endpoint(host, limits.PORT_RAFT)}"],
                clientURLs=[f"{scheme}://{endpoints.Endpoint(one, port)}" for one in (host, *shared)] if port else [],
            )
        )
    header = await service.build_header(ctx, rpc_pb2.ResponseHeader)
    return rpc_pb2.MemberListResponse(header=header, members=members)


async def authenticate(call: service.Call) -> Any:
    """Handle etcd's `Authenticate` request. The password must be one of the user's API tokens (`tiercast admin
    token create`).

    The response returns the same API token, which the client then sends with its later requests. If authentication
    fails, raises `EtcdError` with etcd's own message, which tells clients not to retry.
    """
    ctx, request = call.ctx, call.request
    try:
        account = await accounts.authenticate(ctx.store, request.password, ctx.clock.wall(), ctx.fallback)
    except errors.UnauthenticatedError as error:
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.LOGIN_FAILED) from error
    if request.name not in {account.name, account.qualified_name(ctx.master_domain)}:
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.LOGIN_FAILED)
    if call.is_plain:
        client_certificates.check_plain_token(account)
    header = await service.build_header(ctx, rpc_pb2.ResponseHeader)
    return rpc_pb2.AuthenticateResponse(header=header, token=request.password)
