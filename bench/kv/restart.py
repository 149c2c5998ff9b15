"""Measures how long one member with many keys needs to serve clients again after it was killed.

The keys arrive in transactions, as in an import. Tiercast's time includes the start of its server agent and of the
worker processes.
"""

import asyncio
import contextlib
import itertools
import pathlib
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from bench import measures
from bench.demo import cleanup, observe
from bench.kv import etcd_client, load, systems
from bench.store import etcd, ours

ROUNDS = 5
BATCH_KEYS = 100
WRITERS = 4
SETTLE_S = 2.0  # between the import and the first kill, for a snapshot that is being written
POLL_S = 0.01
LIMIT_S = 120.0


class _Member(NamedTuple):
    name: str
    endpoint: etcd_client.Endpoint
    kill: Callable[[], Awaitable[object]]
    start: Callable[[], Awaitable[object]]
    pids: Callable[[], list[int]]


async def measure(keys: int) -> list[measures.Measure]:
    """Return the median times until the first get and until the first put, for Tiercast and for etcd."""
    async with systems.ours() as world, contextlib.AsyncExitStack() as stack:
        server = _Member(
            systems.LISTENER,
            systems.etcd_port(world, systems.C1),
            kill=lambda: asyncio.to_thread(world.cut_power, ["c1"]),
            start=lambda: asyncio.to_thread(world.start, "c1"),
            pids=lambda: [process.pid for process in cleanup.belonging(world.directory("c1"))],
        )
        peer = etcd.Etcd(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-"))), 1)
        stack.push_async_callback(peer.close)
        await peer.launch()
        endpoint = etcd_client.Endpoint(f"{ours.HOST}:{peer.port}")
        return await _take_turns((server, _Member("etcd", endpoint, peer.close, peer.launch, lambda: peer.pids)), keys)


async def _take_turns(members: Sequence[_Member], keys: int) -> list[measures.Measure]:
    """Restart the members in turns, so that a change in the machine's speed affects both. Only one runs at a time.

    A killed process keeps its port for a moment. If its own start followed at once, the client could reach that port,
    and gRPC's pauses between connection attempts would count as part of the start.
    """
    for member in members:
        await _wait_for_port(member.endpoint)
        await _import_keys(member.endpoint, keys)
        await asyncio.sleep(SETTLE_S)
        await member.kill()
    rounds: dict[str, list[tuple[float, float, float]]] = {member.name: [] for member in members}
    for number, member in itertools.product(range(ROUNDS), members):
        rounds[member.name].append(await _time_start(member, _key(keys - 1), _key(keys + number)))
        await member.kill()
    return [figure for name, times in rounds.items() for figure in _to_figures(name, keys, times)]


def _to_figures(name: str, keys: int, rounds: Sequence[tuple[float, float, float]]) -> list[measures.Measure]:
    get_s, put_s, foreign = map(statistics.median, zip(*rounds, strict=True))
    case = f"{name}, restart with {keys:,} keys"
    return [
        measures.Measure(bench="kv", case=case, figure=figure, value=round(value, 3), foreign=foreign)
        for figure, value in (("first_get_s", get_s), ("first_put_s", put_s))
    ]


async def _time_start(member: _Member, old_key: bytes, new_key: bytes) -> tuple[float, float, float]:
    """Return the seconds until the first get and until the first put, and the load of other programs."""
    used, began = load.Used([]), time.monotonic()
    await member.start()
    await _wait_for_port(member.endpoint)
    async with asyncio.timeout(LIMIT_S), etcd_client.connected(member.endpoint) as client:
        if await client.get(old_key) != load.VALUE:
            raise observe.UnseenError(f"{member.name} has lost a key in a restart")
        get_s = time.monotonic() - began
        await client.put(new_key, load.VALUE)
        return get_s, time.monotonic() - began, used.foreign(load.cpu_s(member.pids()))


def _key(number: int) -> bytes:
    return f"{systems.PREFIX}{number:09}".encode()


async def _import_keys(endpoint: etcd_client.Endpoint, keys: int) -> None:
    starts = iter(range(0, keys, BATCH_KEYS))

    async def write(client: etcd_client.Client) -> None:
        for first in starts:
            await client.put_all(map(_key, range(first, min(first + BATCH_KEYS, keys))), load.VALUE)

    async with etcd_client.connected(endpoint) as client:
        await asyncio.gather(*(write(client) for _ in range(WRITERS)))


async def _wait_for_port(endpoint: etcd_client.Endpoint) -> None:
    """Wait until the port accepts connections, because gRPC would pause for a second after a failed attempt."""
    host, _, port = endpoint.address.rpartition(":")
    async with asyncio.timeout(LIMIT_S):
        while True:
            with contextlib.suppress(OSError):
                _reader, writer = await asyncio.open_connection(host, int(port))
                writer.close()
                return
            await asyncio.sleep(POLL_S)
