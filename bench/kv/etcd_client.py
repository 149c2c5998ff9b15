"""The gRPC client with which `bench kv` calls both Tiercast's etcd port and etcd. It needs the extra `etcd-api`."""

import asyncio
import contextlib
import urllib.parse
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import grpc
import grpc.aio
import msgspec
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

from bench.demo import observe

AGAIN_S = 0.05
_TEMPORARY = {grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE}


class Endpoint(msgspec.Struct, frozen=True):
    """A server's address, and the credentials that the server requires."""

    address: str
    token: str = ""
    pems: tuple[bytes, ...] = ()
    """The CA, the key and the certificate for mutual TLS. Without them, the connection is not encrypted."""


class Client:
    """One connection with gRPC's default settings, including its delays between connection attempts."""

    def __init__(self, channel: Any, token: str) -> None:  # noqa: ANN401 gRPC has no types
        self._channel = channel
        self._keys = rpc_pb2_grpc.KVStub(channel)
        self._metadata = (("token", token),) if token else ()

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a key, and retry after a temporary error. Raises `UnseenError` for any other error."""
        await self._call(self._keys.Put, rpc_pb2.PutRequest(key=key, value=value))

    async def put_all(self, keys: Iterable[bytes], value: bytes) -> None:
        """Like `put`, for several keys in one transaction."""
        puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value)) for key in keys]
        await self._call(self._keys.Txn, rpc_pb2.TxnRequest(success=puts))

    async def get(self, key: bytes) -> bytes | None:
        """Read a key linearizably, and retry after a temporary error. Raises `UnseenError` for any other error."""
        response = await self._call(self._keys.Range, rpc_pb2.RangeRequest(key=key))
        return response.kvs[0].value if response.kvs else None

    async def try_put(self, key: bytes, timeout_s: float) -> bool:
        """Make one attempt to write a key, and return whether the write was acknowledged."""
        try:
            await self._keys.Put(rpc_pb2.PutRequest(key=key), metadata=self._metadata, timeout=timeout_s)
        except grpc.RpcError:
            return False
        return True

    async def term(self) -> int:
        """Return the leader's term, which rises with every failover."""
        response = await self._call(self._keys.Range, rpc_pb2.RangeRequest(key=b"bench/term"))
        return int(response.header.raft_term)

    async def leader(self) -> str:
        """Return the address at which the leader serves clients. Raises `UnseenError` if the cluster has no leader."""
        status = await self._call(rpc_pb2_grpc.MaintenanceStub(self._channel).Status, rpc_pb2.StatusRequest())
        cluster = await self._call(rpc_pb2_grpc.ClusterStub(self._channel).MemberList, rpc_pb2.MemberListRequest())
        for member in cluster.members:
            if status.leader == member.ID:
                return str(urllib.parse.urlsplit(member.clientURLs[0]).netloc)
        raise observe.UnseenError("the cluster has no leader")

    async def follow(self, start: bytes, end: bytes, on_events: Callable[[int], None]) -> None:
        """Watch a range of keys until cancelled, and report the number of events in each response."""
        stream = rpc_pb2_grpc.WatchStub(self._channel).Watch(metadata=self._metadata)
        wanted = rpc_pb2.WatchCreateRequest(key=start, range_end=end)
        await stream.write(rpc_pb2.WatchRequest(create_request=wanted))
        try:
            async for response in stream:
                on_events(len(response.events))
        finally:
            stream.cancel()

    async def _call(self, method: Any, request: Any) -> Any:  # noqa: ANN401 gRPC has no types
        while True:
            try:
                return await method(request, metadata=self._metadata)
            except grpc.RpcError as problem:
                if problem.code() not in _TEMPORARY:
                    raise observe.UnseenError(f"a request to the etcd API failed: {problem.details()}") from problem
            await asyncio.sleep(AGAIN_S)


@contextlib.asynccontextmanager
async def connected(endpoint: Endpoint) -> AsyncIterator[Client]:
    """Open a client. It connects with its first request."""
    options = (("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1))
    if endpoint.pems:
        credentials = grpc.ssl_channel_credentials(*endpoint.pems)
        channel = grpc.aio.secure_channel(endpoint.address, credentials, options)
    else:
        channel = grpc.aio.insecure_channel(endpoint.address, options)
    async with channel:
        yield Client(channel, endpoint.token)
