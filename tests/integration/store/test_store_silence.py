"""Tests an outage in which packets between store members are dropped silently."""

import asyncio
import pathlib
import subprocess
import time

import pytest

from bench.store import group as groups
from coordinator.store import commands
from tests.support import store_network
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.anyio, pytest.mark.root]
CUT_S = 17.0  # TCP alone retransmits after 15 s and then after 29 s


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
        except OSError, TimeoutError, errors.TiercastError:
            pass
        assert time.monotonic() < begun + within_s
        await asyncio.sleep(0.05)


def connections(network: store_network.Network) -> set[tuple[str, str]]:
    """Return both addresses of every established connection between two members."""
    found = set()
    for inside in network.inside().values():
        listed = subprocess.check_output([*inside, "ss", "-Htn", "state", "established"], text=True)
        found |= {(local, peer) for *_, local, peer in map(str.split, listed.splitlines())}
    return {(local, peer) for local, peer in found if local.rpartition(":")[0] != peer.rpartition(":")[0]}


@pytest.mark.system
async def test_members_reconnect_after_an_outage_instead_of_waiting_for_tcp(tmp_path: pathlib.Path) -> None:
    with store_network.Network(["m1", "m2", "m3"]) as network:
        group = groups.Group(tmp_path, 3, hosts=network.hosts, inside=network.inside())
        try:
            await group.make()
            await group.start()
            await written(group, 60)
            assert connections(network)
            network.unplug()
            await asyncio.sleep(CUT_S)  # this is the duration of the outage itself
            assert not connections(network)
            network.plug()
            await written(group, 60)
        finally:
            group.end()
