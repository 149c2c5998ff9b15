"""An overloaded listener spends its time on the children that will still be waiting when their handshake completes."""

import asyncio
import contextlib
import socket
import time

import pytest

from tests.security import cluster
from tests.support import accepting_parent
from tiercast.common import clock, limits
from tiercast_core import names
from tiercast_core.hop import credentials, dial, handshake_queue, serve, tls_session
from tiercast_core.support import tcp
from tiercast_core.trust import authority

ADDRESS = "127.0.0.1"
WAITED_S = 0.2
MANY = serve.ACCEPT_BATCH


def new_credentials():
    held = authority.create_authority(cluster.CLUSTER, accepting_parent.WALL)
    identity = authority.create_identity(held, names.ServerId("one"), accepting_parent.WALL)
    return credentials.Credentials(identity, clock.SystemClock())


async def answered(children):
    """Return how many children get a response to their handshake, after all of them have waited for a busy listener."""
    own = new_credentials()
    server = await serve.serve(ADDRESS, 0, own, accepting_parent.Links())
    session = tls_session.Session(own.client, server_side=False)
    session.receive(b"")
    count = 0
    with contextlib.ExitStack() as stack:
        made = [stack.enter_context(socket.create_connection((ADDRESS, server.port))) for _ in range(children)]
        for connected in made:
            connected.sendall(session.unsent)
            connected.setblocking(False)
        time.sleep(WAITED_S)
        for connected in made:
            with contextlib.suppress(ConnectionResetError):
                count += await asyncio.get_running_loop().sock_recv(connected, 1) == serve.TLS_HANDSHAKE
    await server.close("the test ends")
    return count


@pytest.mark.parametrize(
    ("children", "dial_s", "served"),
    [(MANY, WAITED_S, 0), (MANY, 60.0, MANY), (3, WAITED_S, 3)],
    ids=["many that are about to give up", "many with time left", "few, however late"],
)
def test_only_an_overloaded_listener_closes_late_connections(monkeypatch, children, dial_s, served):
    monkeypatch.setattr(limits, "DIAL_TIMEOUT_S", dial_s)
    assert asyncio.run(answered(children)) == served


def test_a_rejected_child_learns_that_the_parent_is_busy(monkeypatch):
    take = handshake_queue.HandshakeQueue.take

    def reject_incoming(queue, now):
        transport, verdict = take(queue, now)
        is_incoming = transport.get_extra_info("ssl_object").server_side
        return transport, handshake_queue.HandshakeAction.REJECT if is_incoming else verdict

    async def main():
        own = new_credentials()
        server = await serve.serve(ADDRESS, 0, own, accepting_parent.Links())
        with pytest.raises(dial.BusyError):
            await dial.dial(ADDRESS, server.port, own, accepting_parent.Links())
        await server.close("the test ends")

    monkeypatch.setattr(handshake_queue.HandshakeQueue, "take", reject_incoming)
    asyncio.run(main())


def test_the_kernel_reports_how_long_data_has_waited_before_the_accept():
    with socket.create_server((ADDRESS, 0)) as listener:
        with socket.create_connection(listener.getsockname()) as child:
            time.sleep(WAITED_S)
            began = time.monotonic()
            child.sendall(b"x")
            time.sleep(WAITED_S)
            with listener.accept()[0] as accepted:
                waited_s = tcp.idle_s(accepted)
        tick_s = 0.05
        assert WAITED_S - tick_s <= waited_s <= time.monotonic() - began + tick_s
