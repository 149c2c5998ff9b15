"""Measures a store of 50 MB: memory of each member's process, and how long a snapshot blocks the event loop."""

import asyncio
import pathlib
import time

import msgspec

from bench.store import etcd, group, ours
from coordinator.store import commands

KEYS = 51_200
VALUE_BYTES = 1024
AT_ONCE = 256  # puts of one transaction
SNAPSHOTS = 5
TICK_S = 0.001


class Memory(msgspec.Struct, frozen=True):
    """The resident memory of each member in MiB, with an empty store and with 50 MB stored."""

    system: str
    members: int
    empty_mib: tuple[int, ...]
    full_mib: tuple[int, ...]


class Pause(msgspec.Struct, frozen=True):
    """The longest event loop stall during each of several snapshots. For comparison, `quiet_ms` is the longest
    stall during an equally long period without a snapshot.
    """

    size_mib: int
    took_s: tuple[float, ...]
    stalls_ms: tuple[float, ...]
    quiet_ms: float


def resident_mib(pid: int) -> int:
    """Return the resident memory of a process in MiB."""
    lines = pathlib.Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    (line,) = (line for line in lines if line.startswith("VmRSS:"))
    return int(line.split()[1]) >> 10


async def ours_weighs(base: pathlib.Path, members: int) -> Memory:
    cluster = group.Group(base, members)
    try:
        await cluster.make()
        await cluster.start()
        pids = [member.pid for member in cluster.members.values()]
        empty = tuple(map(resident_mib, pids))
        link = await cluster.reach(cluster.names[0])
        for puts in _filling():
            await link.commit(commands.Txn(success=puts))
        await link.close()
        await cluster.agreed(cluster.names)
        return Memory("tiercast", members, empty, tuple(map(resident_mib, pids)))
    finally:
        cluster.end()


async def etcd_weighs(base: pathlib.Path, members: int) -> Memory:
    cluster = etcd.Etcd(base, members)
    await cluster.start()
    try:
        empty = tuple(map(resident_mib, cluster.pids))
        for puts in _filling():
            await asyncio.gather(*(cluster.put(put.key, put.value) for put in puts))
        return Memory("etcd", members, empty, tuple(map(resident_mib, cluster.pids)))
    finally:
        await cluster.close()


async def pause(base: pathlib.Path) -> Pause:
    """Measure how long taking a snapshot blocks the event loop. The store is embedded in this process, as it is in
    the coordinator.
    """
    store = await ours.alone(base / "store")
    async with store:
        for puts in _filling():
            await store.commit(commands.Txn(success=puts))
        size = (await store.status()).size_bytes
        took, stalls = [], []
        for _ in range(SNAPSHOTS):
            begun = time.monotonic()
            stalls.append(await _stall(asyncio.ensure_future(store.take_snapshot())))
            took.append(round(time.monotonic() - begun, 2))
        quiet = await _stall(asyncio.ensure_future(asyncio.sleep(max(took))))
    return Pause(size >> 20, tuple(took), tuple(stalls), quiet)


async def _stall(during: asyncio.Future[None]) -> float:
    """Monitor the event loop until the future `during` completes, and return the longest stall in milliseconds."""
    worst = 0.0
    while not during.done():
        before = time.monotonic()
        await asyncio.sleep(TICK_S)
        worst = max(worst, time.monotonic() - before - TICK_S)
    await during
    return round(worst * 1000, 1)


def _filling() -> list[tuple[commands.Put, ...]]:
    """Return the transactions that create a store of 50 MB."""
    value = bytes(VALUE_BYTES)
    return [
        tuple(commands.put(b"/weight/%08d" % number, value) for number in range(position, position + AT_ONCE))
        for position in range(0, KEYS, AT_ONCE)
    ]
