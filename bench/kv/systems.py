"""Runs the compared key-value systems as real processes behind one interface: put and get a key, and watch a prefix.

Tiercast is one server with separate worker processes for the coordinator and the web role, accessed over HTTPS
and over the etcd API (mutual TLS). etcd is one member with Debian's settings, accessed by the same gRPC client, but
without TLS and without authentication.
"""

import asyncio
import contextlib
import importlib.util
import pathlib
import tempfile
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Protocol

import aiohttp
import msgspec

from bench import https_trust
from bench.demo import addresses, cleanup, cluster, observe
from bench.store import etcd
from bench.store.ours import HOST
from coordinator.store import commands
from tiercast import errors
from tiercast.common import durations
from tiercast.connection import contexts

if TYPE_CHECKING:
    from bench.kv import etcd_client

C1 = addresses.ServerAddress("c1", "central", "127.0.71.1")
ETCD_PORT = 2379
LISTENER = "tiercast etcd listener"
BEGIN_S = 60.0
AGAIN_S = 0.05
PREFIX = "bench/"
RECORDED = "history/"
"""Below `PREFIX`, the keys that `keep_history` gives a history."""
KV = "/api/admin/v1/kv"

OnEvents = Callable[[int], None]
"""A callback that a watch calls with the number of events that it has just received."""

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
    """A key-value system to measure. It must be started before the measurement and closed afterwards, and raises
    `TiercastError` if it cannot be measured.
    """

    name: str

    def pids(self) -> list[int]: ...

    async def put(self, key: str, value: bytes) -> None: ...

    async def get(self, key: str) -> bytes | None: ...

    async def follow(self, content: OnEvents) -> None:
        """Watch all changes below `PREFIX` until cancelled. Call `content` with 0 as soon as the watch is open, and
        then with the number of events in each response.
        """
        ...


def _pids(running: cluster.World) -> list[int]:
    return cleanup.lasting_pids(running.directory("c1"))


@contextlib.asynccontextmanager
async def ours(
    *init_options: str, address: str = C1.address, program: str = "", has_short_times: bool = True
) -> AsyncIterator[cluster.World]:
    """Run one Tiercast server with an active document."""
    places = {"c1": addresses.ServerAddress("c1", "central", address)}
    with cluster.World(places, program=program, has_short_times=has_short_times) as running:
        await asyncio.to_thread(begin, running, *init_options, address=address)
        yield running


def begin(running: cluster.World, *init_options: str, address: str = C1.address) -> None:
    words = ("--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme")
    succeed(running, "server", "init", *words, *init_options, "--dir", str(running.directory("c1")))
    running.start("c1")
    document = running.root / "system.yaml"
    document.write_text(DOCUMENT.replace(C1.address, address), encoding="utf-8")
    for _ in range(int(BEGIN_S)):
        if running.run("status").code == 0:
            break
    succeed(
        running,
        "apply",
        str(document),
        "--yes",
        "--timeout",
        durations.format_duration(BEGIN_S).replace(" ", ""),
    )


def keep_history(running: cluster.World) -> None:
    """Apply a document that gives the keys under `RECORDED` a history."""
    document = running.root / "history.yaml"
    text = DOCUMENT.replace("tiercast/1", "tiercast/2") + f"keys: {{history: [{PREFIX}{RECORDED}]}}\n"
    document.write_text(text, encoding="utf-8")
    succeed(running, "apply", str(document), "--yes")


def succeed(running: cluster.World, *words: str) -> None:
    ran = running.run(*words)
    if ran.code:
        raise observe.UnseenError(f"`tiercast {' '.join(words)}` failed: {ran.stderr.strip()[-500:]}")


class Http:
    """Accesses Tiercast through `/api/admin/v1/kv`."""

    name = "tiercast https"

    def __init__(self, running: cluster.World, session: aiohttp.ClientSession) -> None:
        self._running = running
        self._session = session

    @classmethod
    @contextlib.asynccontextmanager
    async def connect(cls, running: cluster.World) -> AsyncIterator[Http]:
        saved_contexts = contexts.read(running.context_file)
        context = saved_contexts.contexts[saved_contexts.current]
        connector = aiohttp.TCPConnector(limit=0, ssl=https_trust.pinned_client_context(context.ca.encode()))
        headers = {"Authorization": f"Bearer {context.token}"}
        async with aiohttp.ClientSession(context.servers[0], connector=connector, headers=headers) as session:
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
                    raise observe.UnseenError(
                        f"a put request failed with HTTP status {response.status} {await response.text()}"
                    )
            await asyncio.sleep(AGAIN_S)

    async def get(self, key: str) -> bytes | None:
        while True:
            async with self._session.get(f"{KV}/keys", params={"key": PREFIX + key}) as response:
                if response.status == 200:
                    items = msgspec.json.decode(await response.read()).get("items")
                    return items[0]["value"].encode() if items else None
                if response.status not in {429, 503}:
                    raise observe.UnseenError(
                        f"a get request failed with HTTP status {response.status} {await response.text()}"
                    )
            await asyncio.sleep(AGAIN_S)

    async def follow(self, on_change: OnEvents) -> None:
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
                raise observe.UnseenError(f"a watch failed or lost events: HTTP status {response.status} {answer}")
            on_change(len(answer.get("events", ())))
            revision = answer["revision"] + 1


class Grpc:
    """A system that is accessed through etcd's gRPC API."""

    def __init__(self, name: str, client: etcd_client.Client, pids: Callable[[], list[int]]) -> None:
        self.name = name
        self._client = client
        self._pids = pids

    def pids(self) -> list[int]:
        return self._pids()

    async def put(self, key: str, value: bytes) -> None:
        await self._client.put((PREFIX + key).encode(), value)

    async def get(self, key: str) -> bytes | None:
        return await self._client.get((PREFIX + key).encode())

    async def follow(self, on_change: OnEvents) -> None:
        await self._client.follow(PREFIX.encode(), commands.prefix_end(PREFIX.encode()), on_change)


def check_extra() -> None:
    """Raise `UsageError` unless the gRPC client is installed."""
    if not all(importlib.util.find_spec(package) for package in ("grpc", "aetcd")):
        raise errors.UsageError(
            "the gRPC client is not installed", hint="install tiercast[etcd-api], or use --system https"
        )


def etcd_port(running: cluster.World, place: addresses.ServerAddress) -> etcd_client.Endpoint:
    """Return the address of a coordinator's etcd API, together with the credentials for it: the certificate of the
    server c1 and the administrator's token.
    """
    from bench.kv import etcd_client  # noqa: PLC0415 it needs an extra

    known, identity = contexts.read(running.context_file), running.directory("c1") / "identity"
    pems = tuple((identity / name).read_bytes() for name in ("ca.pem", "server.key", "server.pem"))
    return etcd_client.Endpoint(f"{place.address}:{ETCD_PORT}", known.contexts[known.current].token, pems)


@contextlib.asynccontextmanager
async def listener(running: cluster.World) -> AsyncIterator[System]:
    """Connect to the coordinator's etcd port."""
    from bench.kv import etcd_client  # noqa: PLC0415 it needs an extra

    async with etcd_client.connected(etcd_port(running, C1)) as client:
        await asyncio.wait_for(client.get(PREFIX.encode()), BEGIN_S)
        yield Grpc(LISTENER, client, lambda: _pids(running))


@contextlib.asynccontextmanager
async def etcd_member() -> AsyncIterator[System]:
    """Start one member of Debian's etcd, and connect to it."""
    from bench.kv import etcd_client  # noqa: PLC0415 it needs an extra

    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as base:
        member = etcd.Etcd(pathlib.Path(base), 1)
        try:
            await member.start()
            async with etcd_client.connected(etcd_client.Endpoint(f"{HOST}:{member.port}")) as client:
                yield Grpc("etcd", client, lambda: member.pids)
        finally:
            await member.close()
