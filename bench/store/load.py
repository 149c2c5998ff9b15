"""Generates the write load for the store benchmark: puts of one size, from one client or from many concurrent
clients.
"""

import asyncio
import os
import pathlib
import time
from typing import Protocol

import msgspec

SIZES = (100, 64 * 1024, 512 * 1024)
KEYS = 64  # per client; written repeatedly, like a lease or an ack


class Puts(Protocol):
    async def put(self, key: bytes, value: bytes) -> None:
        """Write a key, and return once the write is durable."""
        ...

    async def syncs(self) -> float:
        """Return the number of journal syncs of the contacted member so far."""
        ...

    @property
    def pids(self) -> list[int]:
        """Return the process ids of the members that run in their own processes."""
        ...


class Row(msgspec.Struct, frozen=True):
    """The throughput, latency and cost of puts for one system, cluster size, client count and value size."""

    system: str
    members: int
    clients: int
    size_bytes: int
    puts: int
    puts_per_s: float
    p50_ms: float
    p99_ms: float
    syncs_per_put: float
    """The number of syncs of one member's journal per put. Concurrent puts share a sync."""
    cpu_ms_per_put: float
    """The CPU time of all members and clients per put, which is the figure to compare on a busy machine."""


async def measure(store: Puts, label: tuple[str, int], clients: int, size_bytes: int, seconds: float) -> Row:
    """Send puts for the given time, and return the measurement."""
    deadline = time.monotonic() + seconds
    latencies: list[float] = []
    value = bytes(size_bytes)

    async def client(number: int) -> None:
        position = 0
        while (began := time.monotonic()) < deadline:
            position += 1
            await store.put(b"/bench/%d/%d" % (number, position % KEYS), value)
            latencies.append(time.monotonic() - began)

    before, spent = await store.syncs(), cpu_s(store)
    began = time.monotonic()
    await asyncio.gather(*(client(number) for number in range(clients)))
    elapsed = time.monotonic() - began
    spent = cpu_s(store) - spent
    latencies.sort()
    return Row(
        *label,
        clients,
        size_bytes,
        len(latencies),
        round(len(latencies) / elapsed, 1),
        round(latencies[len(latencies) // 2] * 1000, 3),
        round(latencies[len(latencies) * 99 // 100] * 1000, 3),
        round((await store.syncs() - before) / len(latencies), 3),
        round(spent / len(latencies) * 1000, 3),
    )


def cpu_s(store: Puts) -> float:
    """Return the CPU seconds that this process and the members have used so far."""
    ticks = sum(sum(map(int, _fields(pid)[11:13])) for pid in store.pids)
    return time.process_time() + ticks / os.sysconf("SC_CLK_TCK")


def _fields(pid: int) -> list[str]:
    """Return the fields of `/proc/PID/stat` that follow the program's name, which may contain any character."""
    return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
