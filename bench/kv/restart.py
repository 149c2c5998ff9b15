"""Measures how long one member with many keys needs to serve clients again after it was killed.

The keys arrive in transactions, as in an import. Tiercast's time includes the start of its server agent and of the
worker processes.
"""

import asyncio
import itertools
import statistics
import time
from collections.abc import Sequence

from bench import measures
from bench.demo import observe
from bench.kv import etcd_client, load, single_members

ROUNDS = 5
SETTLE_S = 2.0  # between the import and the first kill, for a snapshot that is being written


async def measure(keys: int) -> list[measures.Measure]:
    """Return the median times until the first get and until the first put, for Tiercast and for etcd."""
    async with single_members.start() as members:
        return await _take_turns(members, keys)


async def _take_turns(members: Sequence[single_members.Member], keys: int) -> list[measures.Measure]:
    """Restart the members in turns, so that a change in the machine's speed affects both. Only one runs at a time.

    A killed process keeps its port for a moment. If its own start followed at once, the client could reach that port,
    and gRPC's pauses between connection attempts would count as part of the start.
    """
    for member in members:
        await member.wait_for_port()
        await member.write_keys(keys, load.VALUE)
        await asyncio.sleep(SETTLE_S)
        await member.kill()
    rounds: dict[str, list[tuple[float, float, float]]] = {member.name: [] for member in members}
    for number, member in itertools.product(range(ROUNDS), members):
        rounds[member.name].append(
            await _time_start(member, single_members.key(keys - 1), single_members.key(keys + number))
        )
        await member.kill()
    return [figure for name, times in rounds.items() for figure in _to_figures(name, keys, times)]


def _to_figures(name: str, keys: int, rounds: Sequence[tuple[float, float, float]]) -> list[measures.Measure]:
    get_s, put_s, foreign = map(statistics.median, zip(*rounds, strict=True))
    case = f"{name}, restart with {keys:,} keys"
    return [
        measures.Measure(bench="kv", case=case, figure=figure, value=round(value, 3), foreign=foreign)
        for figure, value in (("first_get_s", get_s), ("first_put_s", put_s))
    ]


async def _time_start(member: single_members.Member, old_key: bytes, new_key: bytes) -> tuple[float, float, float]:
    """Return the seconds until the first get and until the first put, and the load of other programs."""
    used, began = load.Used([]), time.monotonic()
    await member.start()
    await member.wait_for_port()
    async with asyncio.timeout(single_members.LIMIT_S), etcd_client.connected(member.endpoint) as client:
        if await client.get(old_key) != load.VALUE:
            raise observe.UnseenError(f"{member.name} has lost a key in a restart")
        get_s = time.monotonic() - began
        await client.put(new_key, load.VALUE)
        return get_s, time.monotonic() - began, used.foreign(load.cpu_s(member.pids()))
