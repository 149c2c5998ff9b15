"""Floods of unauthenticated clients at every port are limited before authentication, and a legitimate client gets
through.

`test_http_hostile_clients` has the same for WS, `test_join_endpoint_peers` for the join endpoint of a hop.
"""

import asyncio  # noqa: TID251 links are asyncio's
import contextlib
import pathlib
import socket
from collections.abc import Iterator

import pytest

from coordinator.store.backends.raft import listener, transport
from tests.security import cluster, store_peers
from tests.support import conditions
from tests.support.accepting_parent import WALL, Links
from tiercast.common import clock, limits
from tiercast_core import names
from tiercast_core.hop import credentials, dial, serve
from tiercast_core.trust import authority, tls

ADDRESS = "127.0.88.6"
WAIT_S = 60.0
SPEECHES = (b"", b"\x16", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"\x16\x03\x01\x40\x00\x01")
"""Nothing, and handshakes that never end."""


def open_files() -> int:
    return len(list(pathlib.Path("/proc/self/fd").iterdir()))


@contextlib.contextmanager
def open_connections(port: int, size: int) -> Iterator[list[socket.socket]]:
    """From two addresses."""
    with contextlib.ExitStack() as held:
        made = []
        for number in range(size):
            source = (f"127.0.88.{60 + number % 2}", 0)
            made.append(held.enter_context(socket.create_connection((ADDRESS, port), 5.0, source)))
            made[-1].setblocking(False)
            made[-1].send(SPEECHES[number % len(SPEECHES)])
        yield made


def test_a_child_connects_during_a_flood_and_established_connections_are_unaffected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "UNKNOWN", 20)
    monkeypatch.setattr(limits, "HELLO_S", 60.0)  # nobody goes by itself

    async def main() -> None:
        held = authority.create_authority(cluster.CLUSTER, WALL)

        def own(name: str) -> credentials.Credentials:
            made = authority.create_identity(held, names.ServerId(name), WALL)
            return credentials.Credentials(made, clock.SystemClock())

        links, files = Links(), open_files()
        server = await serve.serve(ADDRESS, 0, own("parent"), links)
        before = await dial.dial(ADDRESS, server.port, own("before"), Links())
        await conditions.eventually(lambda: links.here and not server.unauthenticated_count)
        with open_connections(server.port, 50):
            await conditions.eventually(lambda: server.unauthenticated_count == limits.UNKNOWN)
            late = await dial.dial(ADDRESS, server.port, own("late"), Links())
            await conditions.eventually(lambda: len(links.here) == 2)
            await conditions.eventually(lambda: server.connections <= limits.UNKNOWN + 2)
            assert before.open
            assert late.open
        await server.close("the test ends")
        await conditions.eventually(lambda: not before.open and not late.open)
        await conditions.eventually(lambda: open_files() <= files + 1)

    asyncio.run(main())


def test_a_member_connects_during_a_flood_at_the_store_port(monkeypatch: pytest.MonkeyPatch) -> None:
    """Handshakes were not counted at all, and waited for five seconds each."""
    monkeypatch.setattr(listener, "MAX_HANDSHAKES", 8)
    monkeypatch.setattr(limits, "HELLO_S", 60.0)  # nobody goes by itself

    async def main() -> None:
        held, received = (
            authority.create_authority(cluster.CLUSTER, WALL),
            store_peers.FrameRecorder(),
        )
        me, other = store_peers.ME, store_peers.OTHER
        own, port = authority.create_identity(held, me, WALL), store_peers.free_port()
        group = transport.GroupSettings(
            {me: (ADDRESS, port), other: (ADDRESS, store_peers.free_port())},
            lambda: tls.server_context(own),
            lambda: tls.client_context(own),
            lambda der: tls.identity_from_der(der, cluster.CLUSTER, WALL).server_id,
        )
        one = transport.Transport(me, cluster.CLUSTER, group, received, clock.SystemRandom())
        await one.start()
        accepts = one._accepting
        assert accepts is not None
        with open_connections(port, 40):
            await conditions.eventually(lambda: len(accepts._pending_connections) == listener.MAX_HANDSHAKES)
            context = store_peers.of(held, "c2")
            _, writer = await asyncio.open_connection(ADDRESS, port, ssl=context, server_hostname="")
            writer.write(store_peers.hello(other) + store_peers.FRAME)
            async with asyncio.timeout(WAIT_S):
                await received.first.wait()
            await conditions.eventually(lambda: len(accepts._handshakes) <= listener.MAX_HANDSHAKES)
            writer.transport.abort()
        await one.close()

    asyncio.run(main())
