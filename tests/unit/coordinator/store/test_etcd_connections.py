"""The connections to etcd follow the current load, and not its earlier peak."""

import anyio
import pytest
from aiohttp import test_utils, web

from coordinator.store.backends.etcd import access, members
from tiercast.common import clock

pytestmark = pytest.mark.anyio
BURST = 40


async def test_steady_requests_do_not_keep_the_connections_of_a_burst_open(monkeypatch):
    monkeypatch.setattr(members, "IDLE_S", 1.0)
    connections, all_arrived = set(), anyio.Event()

    async def respond(request):
        connections.add(request.transport)
        if len(connections) == BURST:
            all_arrived.set()
        await all_arrived.wait()
        return web.Response(body=b"ok")

    async def request():
        assert await cluster.request(cluster.current, "/", b"", bytes, headers={}, limit_s=30) == b"ok"

    async with test_utils.RawTestServer(respond) as server:
        address = access.Address((f"{server.host}:{server.port}",), "/tiercast")
        cluster = members.Members(access.Access(address), clock.SystemClock())
        try:
            async with anyio.create_task_group() as tasks:
                for _ in range(BURST):
                    tasks.start_soon(request)
            assert len(connections) == BURST
            with anyio.fail_after(20):
                while sum(not one.is_closing() for one in connections) > members.STEADY_REQUESTS:
                    await request()
        finally:
            await cluster.close()
