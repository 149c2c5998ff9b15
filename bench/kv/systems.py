"""Runs the compared key-value systems as real processes behind one interface: put a key, and watch a prefix.

Tiercast is one server with separate worker processes for the coordinator and the web role, accessed over HTTPS
and over the etcd API (mutual TLS). etcd is one member with Debian's settings, accessed without TLS by a minimal
client.
"""

import asyncio
import contextlib
import pathlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Protocol

import aiohttp
import msgspec

from bench.demo import addresses, cleanup, cluster, observe
from bench.peers import crowd, etcd_clients
from bench.store import etcd
from coordinator import errors
from coordinator.host import contexts, durations
from coordinator.trust import tls

C1 = addresses.Place("c1", "central", "127.0.71.1")
ETCD_PORT = 2379
BEGIN_S = 60.0
AGAIN_S = 0.05
PREFIX = "bench/"
KV = "/api/admin/v1/kv"

Told = Callable[[int], None]
"""Called with the number of new events."""

DOCUMENT = f"""
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master, domains: [acme]}}}}
servers: {{c1: {{interfaces: {{lan: "{C1.address}"}}}}}}
roles:
  mic1: {{type: mic, order: 1, params: {{etcd_port: {ETCD_PORT}}}}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
structure: {{central: {{c1: [mic1, dc1, ws1]}}}}
"""


class System(Protocol):
    """Started before, closed after; raises `TiercastError` where it cannot be measured."""

    name: str

    def pids(self) -> list[int]: ...

    async def put(self, key: str, value: bytes) -> None: ...

    async def follow(self, content: Told) -> None:
        """Until cancelled: watch all changes below `PREFIX`; calls `told(0)` once the watch is open."""
        ...


def _pids(running: cluster.World) -> list[int]:
    return [process.pid for process in cleanup.belonging(running.directory("c1"))]


@contextlib.asynccontextmanager
async def ours() -> AsyncIterator[cluster.World]:
    """One server with an active document."""
    with cluster.World({"c1": C1}) as running:
        await asyncio.to_thread(begin, running)
        yield running


def begin(running: cluster.World) -> None:
    words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
    succeed(running, "server", "init", *words, "--dir", str(running.directory("c1")))
    running.start("c1")
    document = running.root / "system.yaml"
    document.write_text(DOCUMENT, encoding="utf-8")
    for _ in range(int(BEGIN_S)):
        if running.run("status").code == 0:
            break
    succeed(
        running, "apply", str(document), "--yes", "--timeout", durations.written(BEGIN_S).replace(" ", "")
    )


def succeed(running: cluster.World, *words: str) -> None:
    ran = running.run(*words)
    if ran.code:
        raise observe.UnseenError(f"`tiercast {' '.join(words)}` failed: {ran.talk.strip()[-500:]}")


class Http:
    """Tiercast over `/api/admin/v1/kv`."""

    name = "tiercast https"

    def __init__(self, running: cluster.World, session: aiohttp.ClientSession) -> None:
        self._running = running
        self._session = session

    @classmethod
    @contextlib.asynccontextmanager
    async def made(cls, running: cluster.World) -> AsyncIterator["Http"]:
        known = contexts.read(running.context_file)
        used = known.contexts[known.current]
        connector = aiohttp.TCPConnector(limit=0, ssl=tls.pinned_client_context(used.ca.encode()))
        headers = {"Authorization": f"Bearer {used.token}"}
        async with aiohttp.ClientSession(used.servers[0], connector=connector, headers=headers) as session:
            yield cls(running, session)

    def pids(self) -> list[int]:
        return _pids(self._running)

    async def put(self, key: str, value: bytes) -> None:
        request = msgspec.json.encode({"key": PREFIX + key, "value": value.decode()})
        while True:
            headers = {"Content-Type": "application/json"}
            async with self._session.post(f"{KV}/put", data=request, headers=headers) as response:
                if response.status == 200:
                    await response.read()
                    return
                if response.status not in {429, 503}:
                    raise observe.UnseenError(f"a put failed: {response.status} {await response.text()}")
            await asyncio.sleep(AGAIN_S)

    async def follow(self, on_change: Told) -> None:
        revision = 0
        while True:
            query = {
                "key": PREFIX,
                "prefix": "true",
                "revision": str(revision),
                "wait": "20s" if revision else "0s",
            }
            async with self._session.get(f"{KV}/watch", params=query) as response:
                if response.status in {429, 503}:
                    await asyncio.sleep(AGAIN_S)
                    continue
                answer = msgspec.json.decode(await response.read())
            if response.status != 200 or answer.get("reset"):
                raise observe.UnseenError(f"a watch has lost events: {response.status} {answer}")
            on_change(len(answer.get("events", ())))
            revision = answer["revision"] + 1


class Listener:
    """Tiercast over the etcd API, with the generated stubs of the extra `etcd-api`."""

    name = "tiercast etcd listener"

    def __init__(self, running: cluster.World, channel: Any) -> None:  # noqa: ANN401 gRPC has no types
        from aetcd.rpc import rpc_pb2  # noqa: PLC0415 an extra

        known = contexts.read(running.context_file)
        self._metadata = (("token", known.contexts[known.current].token),)
        self._running = running
        self._rpc: Any = rpc_pb2
        self._put = channel.unary_unary(
            "/etcdserverpb.KV/Put",
            request_serializer=rpc_pb2.PutRequest.SerializeToString,
            response_deserializer=rpc_pb2.PutResponse.FromString,
        )
        self._watch = channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=rpc_pb2.WatchRequest.SerializeToString,
            response_deserializer=rpc_pb2.WatchResponse.FromString,
        )

    @classmethod
    @contextlib.asynccontextmanager
    async def made(cls, running: cluster.World) -> AsyncIterator["Listener"]:
        """Raises `UsageError` where the extra is not installed."""
        try:
            import grpc  # noqa: PLC0415 an extra
            import grpc.aio  # noqa: PLC0415
        except ImportError as missing:
            raise errors.UsageError("the extra etcd-api is not installed") from missing
        identity = running.directory("c1") / "identity"
        pems = [(identity / name).read_bytes() for name in ("ca.pem", "server.key", "server.pem")]
        credentials = grpc.ssl_channel_credentials(*pems)
        async with grpc.aio.secure_channel(f"{C1.address}:{ETCD_PORT}", credentials) as channel:
            await asyncio.wait_for(channel.channel_ready(), BEGIN_S)
            yield cls(running, channel)

    def pids(self) -> list[int]:
        return _pids(self._running)

    async def put(self, key: str, value: bytes) -> None:
        import grpc  # noqa: PLC0415 an extra

        request = self._rpc.PutRequest(key=(PREFIX + key).encode(), value=value)
        while True:
            try:
                await self._put(request, metadata=self._metadata)
            except grpc.RpcError as problem:
                if problem.code() not in {grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE}:
                    raise observe.UnseenError(f"a put failed: {problem}") from problem
                await asyncio.sleep(AGAIN_S)
                continue
            return

    async def follow(self, on_change: Told) -> None:
        wanted = self._rpc.WatchCreateRequest(key=PREFIX.encode(), range_end=PREFIX[:-1].encode() + b"0")
        stream = self._watch(metadata=self._metadata)
        await stream.write(self._rpc.WatchRequest(create_request=wanted))
        try:
            async for answer in stream:
                on_change(len(answer.events))
        finally:
            stream.cancel()


class _Following(etcd_clients.Watching):
    """Counts the events that it receives."""

    def __init__(self, on_change: Told) -> None:
        super().__init__(PREFIX.encode(), PREFIX[:-1].encode() + b"0")
        self._on_events = on_change

    def changed(self, value: memoryview) -> None:  # noqa: ARG002 it is counted, not read
        self._on_events(1)


class Etcd:
    """One member of Debian's etcd."""

    name = "etcd"

    def __init__(self, member: etcd.Etcd) -> None:
        self._member = member

    @classmethod
    @contextlib.asynccontextmanager
    async def made(cls, base: pathlib.Path) -> AsyncIterator["Etcd"]:
        member = etcd.Etcd(base, 1)
        await member.start()
        try:
            yield cls(member)
        finally:
            await member.close()

    def pids(self) -> list[int]:
        return self._member.pids

    async def put(self, key: str, value: bytes) -> None:
        await self._member.put((PREFIX + key).encode(), value)

    async def follow(self, on_change: Told) -> None:
        made = await crowd.reached(lambda: _Following(on_change), self._member.port)
        await made.watching.wait()
        on_change(0)
        await asyncio.Event().wait()
