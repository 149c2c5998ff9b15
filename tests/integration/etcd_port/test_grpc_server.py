"""The coordinator's gRPC server, called by the `grpc` library's client."""

import asyncio
import contextlib
import random

import anyio
import grpc
import grpc.aio
import pytest
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

from bench import memory_store
from coordinator.api.etcd import grpc_server
from coordinator.auth import accounts
from tests.support import conditions, etcd_listener
from tiercast.common import limits
from tiercast_core.hop import handshake_queue
from tiercast_core.support import tcp

pytestmark = [pytest.mark.anyio, pytest.mark.integration]
CODE = grpc.StatusCode


@contextlib.asynccontextmanager
async def connected(directory):
    """Yield a channel to a coordinator, and the metadata with the administrator's token."""
    async with etcd_listener.serving(directory) as served:
        credentials = grpc.ssl_channel_credentials(*served._pems)
        async with grpc.aio.secure_channel(f"{etcd_listener.ADDRESS}:{served.port}", credentials) as channel:
            with anyio.fail_after(2 * etcd_listener.ENDS_S):
                yield channel, (("token", served._token),)


async def status_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value.code()


async def test_concurrent_puts_of_all_sizes_get_their_own_revisions_and_are_read_back_whole(tmp_path):
    source = random.Random(1)
    sizes = [*[100] * 100, *range(65_500, 65_540, 3), *[200_000] * 20, limits.STORE_VALUE_BYTES]
    values = {b"%03d" % number: source.randbytes(size) for number, size in enumerate(sizes)}
    async with connected(tmp_path) as (channel, token):
        keys = rpc_pb2_grpc.KVStub(channel)
        puts = [keys.Put(rpc_pb2.PutRequest(key=key, value=values[key]), metadata=token) for key in values]
        revisions = [response.header.revision for response in await asyncio.gather(*puts)]
        gets = [keys.Range(rpc_pb2.RangeRequest(key=key), metadata=token) for key in values]
        items = [response.kvs[0] for response in await asyncio.gather(*gets)]
    assert {item.key: item.value for item in items} == values
    assert [item.mod_revision for item in items] == revisions
    assert len(set(revisions)) == len(values)


async def test_a_bad_request_ends_only_its_own_call(tmp_path):
    async with connected(tmp_path) as (channel, token):
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        too_large = rpc_pb2.PutRequest(key=b"a", value=bytes(grpc_server.REQUEST_BYTES)).SerializeToString()
        assert await status_of(put(too_large, metadata=token)) is CODE.RESOURCE_EXHAUSTED
        inflating = put(too_large, metadata=token, compression=grpc.Compression.Gzip)
        assert await status_of(inflating) is CODE.RESOURCE_EXHAUSTED
        assert await status_of(put(b"\xff" * 100_000, metadata=(("token", "wrong"),))) is CODE.UNAUTHENTICATED
        assert await status_of(put(b"\xff", metadata=token)) is CODE.INTERNAL
        assert await status_of(channel.unary_unary("/no.Such/Method")(b"")) is CODE.UNIMPLEMENTED
        keys = rpc_pb2_grpc.KVStub(channel)
        for compression in (grpc.Compression.Gzip, grpc.Compression.Deflate):
            request = rpc_pb2.PutRequest(key=b"a", value=compression.name.encode() * 1000)
            await keys.Put(request, metadata=token, compression=compression)
            stored = await keys.Range(rpc_pb2.RangeRequest(key=b"a"), metadata=token)
            assert stored.kvs[0].value == request.value


async def test_a_cancelled_watch_frees_its_place_for_another_call(tmp_path, monkeypatch):
    async with connected(tmp_path) as (channel, token):
        keys, watch = rpc_pb2_grpc.KVStub(channel), rpc_pb2_grpc.WatchStub(channel).Watch(metadata=token)
        await watch.write(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a")))
        assert (await watch.read()).created
        monkeypatch.setattr(limits, "KV_ETCD_STREAMS", 1)
        request = rpc_pb2.RangeRequest(key=b"a")
        assert await status_of(keys.Range(request, metadata=token)) is CODE.RESOURCE_EXHAUSTED
        watch.cancel()

        async def is_served():
            return await keys.Range(request, metadata=token).code() is CODE.OK

        await conditions.eventually(is_served)


async def test_a_request_reads_its_token_once(tmp_path, monkeypatch):
    """A get relies on that read for being linearizable, so the token must not be cached either."""
    read, reads = memory_store.MemoryStore.get, []

    async def counted(store, key):
        if key.startswith(accounts.TOKENS):
            reads.append(key)
        return await read(store, key)

    async with connected(tmp_path) as (channel, token):
        monkeypatch.setattr(memory_store.MemoryStore, "get", counted)
        for _ in range(3):
            await rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"a"), metadata=token)
    assert len(reads) == 3


async def test_a_handshake_that_has_waited_in_an_overloaded_coordinator_is_not_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(handshake_queue, "OVERLOAD", 1)
    monkeypatch.setattr(tcp, "idle_s", lambda _connected: 5.0)
    async with etcd_listener.serving(tmp_path) as served:
        assert await served.by_grpc() == 0
