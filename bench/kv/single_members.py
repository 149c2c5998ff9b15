"""Runs one member of Tiercast and one of etcd, which a benchmark can fill with keys, kill and start again."""

import asyncio
import contextlib
import functools
import pathlib
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import NamedTuple

from bench.demo import cleanup, cluster
from bench.kv import etcd_client, systems
from bench.store import etcd, ours

BATCH_KEYS = 100
BATCH_BYTES = 64 * 1024
WRITERS = 4
POLL_S = 0.01
LIMIT_S = 120.0


class Member(NamedTuple):
    name: str
    endpoint: etcd_client.Endpoint
    kill: Callable[[], Awaitable[object]]
    start: Callable[[], Awaitable[object]]
    pids: Callable[[], list[int]]
    begin_command: Callable[..., subprocess.Popen[str]] | None = None
    """Starts `tiercast kv` or etcdctl with these arguments."""
    world: cluster.World | None = None

    async def write_keys(self, keys: int, value: bytes, prefix: str = systems.PREFIX) -> None:
        """Write the first `keys` keys in transactions, as an import does."""
        step = min(BATCH_KEYS, max(1, BATCH_BYTES // len(value)))
        starts = iter(range(0, keys, step))

        async def write(client: etcd_client.Client) -> None:
            for first in starts:
                await client.put_all((key(one, prefix) for one in range(first, min(first + step, keys))), value)

        async with etcd_client.connected(self.endpoint) as client:
            await asyncio.gather(*(write(client) for _ in range(WRITERS)))

    async def wait_for_port(self) -> None:
        """Wait until the port accepts connections, because gRPC would pause for a second after a failed attempt."""
        host, _, port = self.endpoint.address.rpartition(":")
        async with asyncio.timeout(LIMIT_S):
            while True:
                with contextlib.suppress(OSError):
                    _reader, writer = await asyncio.open_connection(host, int(port))
                    writer.close()
                    return
                await asyncio.sleep(POLL_S)


def key(number: int, prefix: str = systems.PREFIX) -> bytes:
    return f"{prefix}{number:09}".encode()


@contextlib.asynccontextmanager
async def start() -> AsyncIterator[tuple[Member, Member]]:
    """Yield Tiercast's member, which is a whole server, and etcd's. Both are empty."""
    async with systems.ours() as world, contextlib.AsyncExitStack() as stack:
        server = Member(
            systems.LISTENER,
            systems.etcd_port(world, systems.C1),
            kill=lambda: asyncio.to_thread(world.cut_power, ["c1"]),
            start=lambda: asyncio.to_thread(world.start, "c1"),
            pids=lambda: [process.pid for process in cleanup.belonging(world.directory("c1"))],
            begin_command=functools.partial(world.begin, "kv", is_timed=True),
            world=world,
        )
        peer = etcd.Etcd(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-"))), 1)
        stack.push_async_callback(peer.close)
        await peer.launch()
        endpoint = etcd_client.Endpoint(f"{ours.HOST}:{peer.port}")
        etcdctl = functools.partial(_begin_etcdctl, endpoint.address)
        yield server, Member("etcd", endpoint, peer.close, peer.launch, lambda: peer.pids, etcdctl)


def _begin_etcdctl(address: str, *words: str) -> subprocess.Popen[str]:
    command = ["etcdctl", "--endpoints", address, *words]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
