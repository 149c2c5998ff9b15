"""A connection over a line that loses first packets, and comes back."""

import asyncio  # noqa: TID251 the connections are asyncio's
import contextlib
import errno
import socket

import anyio
import anyio.lowlevel
import pytest
import uvloop

from tiercast_core.support import tcp

pytestmark = pytest.mark.anyio


class Lossy:
    """`socket.socket`, but the first connections of a loop get no answer."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, lost: int) -> None:
        self.tried = 0
        usual = tcp._connect_socket

        async def connect(made: socket.socket, address: object) -> None:
            self.tried += 1
            if self.tried <= lost:
                await anyio.sleep_forever()
            await usual(made, address)

        monkeypatch.setattr(tcp, "_connect_socket", connect)


@contextlib.contextmanager
def listening():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


async def test_a_lost_first_packet_costs_one_short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp, "FIRST_S", 0.01)
    line = Lossy(monkeypatch, lost=1)
    with listening() as port:
        with anyio.fail_after(10):
            made = await tcp.connect("127.0.0.1", port, "127.0.0.1")
        with made:
            assert made.getpeername() == ("127.0.0.1", port)
    assert line.tried == 2


async def test_a_refused_connection_is_an_error_at_once() -> None:
    with listening() as port:
        pass
    with pytest.raises(ConnectionRefusedError):
        await tcp.connect("127.0.0.1", port)


class LoopDuringDnsOutage(uvloop.Loop):
    """uvloop answers at once only for an address with a socket type. Every other lookup waits for a thread."""

    async def getaddrinfo(self, host, port, **options):
        assert options.get("type"), "this lookup would wait for a thread"
        return await super().getaddrinfo(host, port, **options)


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, LoopDuringDnsOutage])
def test_an_address_is_connected_or_refused_without_a_lookup(loop):
    with asyncio.Runner(loop_factory=loop) as runner, socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        address = listener.getsockname()
        with pytest.raises(ConnectionRefusedError):
            runner.run(tcp.connect(*address))
        listener.listen()
        with runner.run(tcp.connect(*address, "127.0.0.2")) as connected:
            assert (connected.getsockname()[0], connected.getpeername()) == ("127.0.0.2", address)


async def test_a_connection_that_arrives_as_the_listener_closes_is_left_to_the_next_one() -> None:
    taken: list[socket.socket] = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        first = tcp.Acceptor(server, lambda made, _address: taken.append(made))
        with socket.create_connection(server.getsockname()):
            first.close()
            await anyio.lowlevel.checkpoint()
            assert taken == []
            second = tcp.Acceptor(server, lambda made, _address: taken.append(made))
            with anyio.fail_after(10):
                while not taken:
                    await anyio.lowlevel.checkpoint()
            second.close()
            taken[0].close()


async def test_accepting_goes_on_once_there_are_descriptors_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp, "RETRY_S", 0.001)
    taken: list[socket.socket] = []

    class Full(socket.socket):
        refusals = 2

        def accept(self) -> object:
            Full.refusals -= 1
            if Full.refusals >= 0:
                raise OSError(errno.EMFILE, "too many open files")
            return super().accept()

    with Full() as server:
        server.bind(("127.0.0.1", 0))
        server.listen()
        accepting = tcp.Acceptor(server, lambda made, _address: taken.append(made))
        with socket.create_connection(server.getsockname()), anyio.fail_after(10):
            while not taken:
                await anyio.lowlevel.checkpoint()
        accepting.close()
        taken[0].close()


def test_the_kernel_counts_the_received_bytes():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        accepted.sendall(bytes(1000))
        client.recv(1000, socket.MSG_WAITALL)
        assert tcp.transferred_bytes(client)[1] == 1000


def test_statistics_that_an_emulator_omits_are_zero():
    class Emulated(socket.socket):
        def getsockopt(self, *_option):
            return bytes(4)

    with Emulated() as connected:
        assert (tcp.idle_s(connected), tcp.round_trip_s(connected), tcp.transferred_bytes(connected)) == (
            0,
            0,
            (0, 0),
        )
