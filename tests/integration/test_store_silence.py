"""Packets between the members of a store vanish for a while, and nobody is told."""

import asyncio
import pathlib
import time

import pytest

from bench.store import group as groups
from coordinator import errors
from coordinator.store import commands
from tests.support import store_network, time_limits

pytestmark = [pytest.mark.integration, pytest.mark.anyio, pytest.mark.root]
CUT_S = 17.0  # TCP alone repeats its packets after 15 s and then after 29 s
BACK_S = 8.0


async def written(group: groups.Group, within_s: float) -> float:
    """Seconds until a write is acknowledged."""
    begun = time.monotonic()
    while True:
        leader = await group.leader()
        try:
            if leader is not None:
                link = await group.reach(leader)
                try:
                    async with asyncio.timeout(1):
                        reply = await link.commit(commands.Txn(success=(commands.put(b"/k", b"v"),)))
                finally:
                    await link.close()
                if reply.succeeded:
                    return time.monotonic() - begun
        except (OSError, TimeoutError, errors.TiercastError):
            pass
        assert time.monotonic() < begun + within_s
        await asyncio.sleep(0.05)


@pytest.mark.system
async def test_a_line_that_comes_back_carries_writes_within_seconds(tmp_path: pathlib.Path) -> None:
    with store_network.Network(["m1", "m2", "m3"]) as network:
        group = groups.Group(tmp_path, 3, hosts=network.hosts, inside=network.inside())
        try:
            await group.make()
            await group.start()
            await written(group, 60)
            network.unplug()
            await asyncio.sleep(CUT_S)  # the fault itself takes so long
            network.plug()
            with time_limits.within(BACK_S):
                await written(group, 60)
        finally:
            group.end()
