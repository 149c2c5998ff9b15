"""The same request to a real etcd and to our listener, and both answers in one notation.

Revisions are named by the step that wrote them, since ours count the system's own writes too; ids are only `set`.
"""

from collections.abc import Sequence
from typing import Any

import grpc
import grpc.aio
from aetcd.rpc import rpc_pb2
from google.protobuf import json_format

REVISIONS = frozenset({"revision", "mod_revision", "create_revision", "compact_revision"})
IDS = frozenset({"cluster_id", "member_id", "raft_term", "ID", "lease", "memberID"})
ANSWER_S = 120.0
KV, LEASE, WATCH = "etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch"
METHODS = {
    rpc_pb2.RangeRequest: (KV, "Range", rpc_pb2.RangeResponse),
    rpc_pb2.PutRequest: (KV, "Put", rpc_pb2.PutResponse),
    rpc_pb2.DeleteRangeRequest: (KV, "DeleteRange", rpc_pb2.DeleteRangeResponse),
    rpc_pb2.TxnRequest: (KV, "Txn", rpc_pb2.TxnResponse),
    rpc_pb2.CompactionRequest: (KV, "Compact", rpc_pb2.CompactionResponse),
    rpc_pb2.LeaseGrantRequest: (LEASE, "LeaseGrant", rpc_pb2.LeaseGrantResponse),
    rpc_pb2.LeaseRevokeRequest: (LEASE, "LeaseRevoke", rpc_pb2.LeaseRevokeResponse),
    rpc_pb2.LeaseTimeToLiveRequest: (LEASE, "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveResponse),
    rpc_pb2.LeaseLeasesRequest: (LEASE, "LeaseLeases", rpc_pb2.LeaseLeasesResponse),
    rpc_pb2.AlarmRequest: ("etcdserverpb.Maintenance", "Alarm", rpc_pb2.AlarmResponse),
    rpc_pb2.DefragmentRequest: ("etcdserverpb.Maintenance", "Defragment", rpc_pb2.DefragmentResponse),
    rpc_pb2.MemberListRequest: ("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListResponse),
    rpc_pb2.StatusRequest: ("etcdserverpb.Maintenance", "Status", rpc_pb2.StatusResponse),
}

REQUEST_TYPES = {
    "create_request": rpc_pb2.WatchCreateRequest,
    "cancel_request": rpc_pb2.WatchCancelRequest,
    "progress_request": rpc_pb2.WatchProgressRequest,
}


def wrote(answer: Any) -> bool:
    """Return whether the request with this response may have changed a key."""
    if isinstance(answer, rpc_pb2.TxnResponse):
        return any(wrote(getattr(one, one.WhichOneof("response"))) for one in answer.responses)
    if isinstance(answer, rpc_pb2.DeleteRangeResponse):
        return answer.deleted > 0
    return isinstance(answer, rpc_pb2.PutResponse | rpc_pb2.LeaseRevokeResponse)


class Side:
    """One of the two, and what it has answered so far."""

    def __init__(self, channel: grpc.aio.Channel, token: str = "") -> None:
        self._channel = channel
        self.metadata = (("token", token),) if token else ()
        self.revisions: dict[str, int] = {}
        """Of the store after each step that was answered."""
        self.leases: dict[str, int] = {}

    async def ask(self, name: str, request: Any) -> Any:
        """The answer in plain data, or (status, sentence)."""
        service, method, gives = METHODS[type(request)]
        call = self._channel.unary_unary(f"/{service}/{method}", type(request).SerializeToString, gives.FromString)
        try:
            answer = await call(request, metadata=self.metadata, timeout=ANSWER_S)
        except grpc.aio.AioRpcError as problem:
            return [problem.code().name, problem.details()]
        if isinstance(answer, rpc_pb2.LeaseGrantResponse):
            response = self.plain(answer)
            self.leases[name] = answer.ID
            # Ours write it down, which raises the revision: a write of both names what follows.
            await self.ask(f"after {name}", rpc_pb2.PutRequest(key=b"after a lease"))
        else:
            # The coordinator's own writes raise our revision at any time, so only a step that wrote names a revision.
            last = max(self.revisions.values(), default=answer.header.revision)
            self.revisions[name] = answer.header.revision if wrote(answer) else last
            response = self.plain(answer)
        if isinstance(answer, rpc_pb2.LeaseTimeToLiveResponse) and answer.TTL > 0:
            response["TTL"] = "some"
        return response

    async def watch(self, requests: Sequence[Any], count: int) -> list[Any]:
        """The first `count` answers of a stream on which all these requests are sent, each after the first response to
        the previous one.
        """
        call = self._channel.stream_stream(
            f"/{WATCH}/Watch", rpc_pb2.WatchRequest.SerializeToString, rpc_pb2.WatchResponse.FromString
        )(metadata=self.metadata, timeout=ANSWER_S)
        found = []
        for request in requests:
            field = next(name for name, takes in REQUEST_TYPES.items() if isinstance(request, takes))
            await call.write(rpc_pb2.WatchRequest(**{field: request}))
            found.append(await call.read())
        while len(found) < count:
            found.append(await call.read())
        call.cancel()
        return [self.plain(one) for one in found]

    def plain(self, answer: Any) -> Any:
        """Every field that is set, with names for what differs by nature."""
        return self._named("", json_format.MessageToDict(answer, preserving_proto_field_name=True))

    def _named(self, field: str, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self._named(key, one) for key, one in value.items()}
        if isinstance(value, list):
            return [self._named(field, one) for one in value]
        if field in REVISIONS:
            return self._step(int(value))
        return "set" if field in IDS else value

    def _step(self, revision: int) -> str:
        """The first step after which the store stood at the newest revision up to this one."""
        before = [known for known in self.revisions.values() if known <= revision]
        newest = max(before, default=0)
        return next((name for name, known in self.revisions.items() if known == newest), "start")
