"""An unexpected exception in the handler of a connection is logged and counted, and ends only that connection."""

import asyncio  # noqa: TID251 the listeners under test are asyncio's
import contextlib
import socket
import tempfile

import anyio
import pytest

from bench import ports
from coordinator.store.backends.raft import listener as raft_listener
from nodeagent.servershell.monitoring import listener_warning
from tests.support import conditions
from tiercast_core import role
from tiercast_core.hop import serve
from tiercast_core.host import event_loop, unix_socket
from tiercast_core.support import connection_errors

Listener = connection_errors.Listener
HOST = "127.0.0.1"


def broken(*_arguments):
    raise RuntimeError


class Broken(asyncio.Protocol):
    listener_kind = Listener.DIRECT
    data_received = attend = broken


@contextlib.asynccontextmanager
async def local_socket():
    with tempfile.TemporaryDirectory() as directory:
        async with anyio.create_task_group() as tasks:
            await tasks.start(unix_socket.serve, f"{directory}/s", broken)
            yield lambda: anyio.connect_unix(f"{directory}/s")
            tasks.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def hop_port():
    listener = socket.create_server((HOST, 0))
    listener.setblocking(False)
    server = serve.Server(listener, None, None, 8, Broken())
    yield lambda: anyio.connect_tcp(HOST, server.port)
    await server.close("the test ends")


@contextlib.asynccontextmanager
async def raft_port():
    port = ports.free()
    server = raft_listener.Listener((HOST, port), broken, Broken)
    yield lambda: anyio.connect_tcp(HOST, port)
    await server.close()


@contextlib.asynccontextmanager
async def protocol_callback():
    async with await asyncio.get_running_loop().create_server(Broken, HOST, 0) as server:
        yield lambda: anyio.connect_tcp(*server.sockets[0].getsockname())


@pytest.mark.parametrize(
    ("serving", "kind"),
    [
        (local_socket, Listener.LOCAL),
        (hop_port, Listener.HOP),
        (raft_port, Listener.RAFT),
        (protocol_callback, Listener.DIRECT),
    ],
)
def test_each_failed_connection_is_logged_and_counted_once(serving, kind, caplog, monkeypatch):
    monkeypatch.setattr(event_loop, "tune_garbage_collection", lambda: None)

    async def main():
        tally = connection_errors.tally()
        async with serving() as connect:
            for number in range(1, connection_errors.REPEATED + 1):
                assert not tally.warning()
                async with await connect() as client:
                    with contextlib.suppress(anyio.BrokenResourceError, anyio.EndOfStream):
                        await client.send(b"hello")
                        await client.receive()
                await conditions.eventually(lambda number=number: tally.total == number)
        assert "RuntimeError" in tally.warning({kind})
        assert not tally.warning(set(Listener) - {kind})

    event_loop.run(main)
    assert [record.exc_info[0] for record in caplog.records] == [RuntimeError] * connection_errors.REPEATED


@pytest.mark.anyio
async def test_the_warnings_of_a_server_end_with_their_causes(monkeypatch):
    monkeypatch.setattr(connection_errors, "QUIET_S", 0.01)
    monkeypatch.setattr(connection_errors, "NOTIFY_S", 0.0)
    codes = []
    warning = listener_warning.ListenerWarning(lambda changed: codes.append(changed[0]))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(warning.run)
        await anyio.wait_all_tasks_blocked()
        for _ in range(connection_errors.REPEATED):
            connection_errors.count(Listener.LOCAL, RuntimeError())
        warning.set_problem("port", "the port is in use")
        warning.set_problem("port", "")
        await conditions.eventually(lambda: codes == [role.NOT_LISTENING, role.CONNECTION_ERRORS, ""])
        tasks.cancel_scope.cancel()
    assert connection_errors.tally().total == connection_errors.REPEATED
