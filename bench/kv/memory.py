"""Measures the memory that one member needs for large values and for many small ones.

A figure is the resident memory without file pages, which the kernel can drop. For Tiercast, it is that of the whole
server: the agent and all worker processes.
"""

import asyncio
import threading
from collections.abc import Awaitable

from bench import measures
from bench.demo import observe
from bench.kv import etcd_client, load, single_members
from tiercast.common import units

LOADS = ((1_900, 100 * 1024), (450_000, len(load.VALUE)))
"""The number of values and the size of each, with which the quota is nearly full."""
OVERWRITES = 2
SETTLE_S = 2.0  # for a snapshot that is being written
SAMPLE_S = 0.1
MIB = 1024 * 1024


async def measure(share: float) -> list[measures.Measure]:
    """Return the figures of Tiercast and of etcd for this share of each of the `LOADS`."""
    figures: list[measures.Measure] = []
    for count, value_bytes in LOADS:
        keys = max(1, round(count * share))
        async with single_members.start() as members:
            for member in members:
                case = f"{member.name}, {keys:,} values of {units.format_size(value_bytes)}"
                found = await _measure_member(member, keys, b"v" * value_bytes)
                figures += (
                    measures.Measure(bench="kv", case=case, figure=f"memory_{name}_mib", value=round(size / MIB, 1))
                    for name, size in found.items()
                )
    return figures


async def _measure_member(member: single_members.Member, keys: int, value: bytes) -> dict[str, int]:
    await member.wait_for_port()
    await asyncio.sleep(SETTLE_S)
    found = {"empty": load.anonymous_bytes(member.pids())}
    found["filling_peak"] = await peak_during(member, member.write_keys(keys, value))
    found["filled"] = load.anonymous_bytes(member.pids())
    found["overwriting_peak"] = max(
        [await peak_during(member, member.write_keys(keys, value)) for _ in range(OVERWRITES)]
    )
    await member.kill()
    await asyncio.sleep(SETTLE_S)
    await member.start()
    found["restart_peak"] = await peak_during(member, read_after_start(member, single_members.key(keys - 1), value))
    await member.kill()
    return found


async def read_after_start(member: single_members.Member, key: bytes, value: bytes) -> None:
    await member.wait_for_port()
    async with asyncio.timeout(single_members.LIMIT_S), etcd_client.connected(member.endpoint) as client:
        if await client.get(key) != value:
            raise observe.UnseenError(f"{member.name} has lost a key in a restart")


async def peak_during(member: single_members.Member, work: Awaitable[None]) -> int:
    """Return the highest sample during some work and the pause after it."""
    ended = threading.Event()

    def sample() -> int:
        peak = 0
        while not ended.wait(SAMPLE_S):
            peak = max(peak, load.anonymous_bytes(member.pids()))
        return peak

    sampling = asyncio.ensure_future(asyncio.to_thread(sample))
    try:
        await work
        await asyncio.sleep(SETTLE_S)
    finally:
        ended.set()
    return await sampling
