"""Measures the memory of each of three coordinators with large values, also while a follower is down and returns."""

import asyncio
import functools
from collections.abc import Awaitable

from bench import measures
from bench.demo import cluster
from bench.kv import failover, load, memory, single_members

SERVERS = {"c1": "active coordinator", "c2": "standby", "c3": "standby that is stopped"}


async def measure(share: float) -> list[measures.Measure]:
    """Return the figures of each server for this share of the large values. Every pass writes other values, because a
    member shares the unchanged items of a snapshot with its former state.
    """
    count, value_bytes = memory.LOADS[0]
    keys = max(1, round(count * share))
    with cluster.World(failover.PLACES) as world:
        await asyncio.to_thread(failover.start_three_coordinators, world)
        servers = failover.Coordinators(world)
        active, _standby, stopped = members = [
            single_members.Member(
                name,
                servers.endpoints[name],
                kill=functools.partial(asyncio.to_thread, world.cut_power, [name]),
                start=functools.partial(asyncio.to_thread, world.start, name),
                pids=functools.partial(servers.pids, name),
            )
            for name in SERVERS
        ]

        async def write(*fillings: bytes) -> None:
            for filling in fillings:
                await active.write_keys(keys, filling * value_bytes)

        async def peaks_during(work: Awaitable[None]) -> list[int]:
            task = asyncio.ensure_future(work)
            return await asyncio.gather(*(memory.peak_during(member, task) for member in members))

        await active.wait_for_port()
        await asyncio.sleep(memory.SETTLE_S)
        found = {"empty": [load.anonymous_bytes(member.pids()) for member in members]}
        found["filling_peak"] = await peaks_during(write(b"a"))
        found["overwriting_peak"] = await peaks_during(write(b"b"))
        await stopped.kill()
        found["outage_peak"] = await peaks_during(write(b"c", b"d"))  # more than the leader's log keeps
        await stopped.start()
        last_key = single_members.key(keys - 1)
        found["return_peak"] = await peaks_during(memory.read_after_start(stopped, last_key, b"d" * value_bytes))
    return [
        measures.Measure(
            bench="kv", case=f"three members, {title}", figure=f"memory_{name}_mib", value=round(size / memory.MIB, 1)
        )
        for name, sizes in found.items()
        for title, size in zip(SERVERS.values(), sizes, strict=True)
        if size  # a stopped server has no processes
    ]
