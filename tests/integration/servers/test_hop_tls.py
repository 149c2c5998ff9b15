"""Tests Tiercast's TLS transport against the TLS of the event loops, which version 0.1.0 uses. The transport acts as
client and as server, on both loops."""

import asyncio
import contextlib
import os
import socket
import ssl
import struct
import tempfile

import pytest

from tests.integration import linkends
from tests.support import conditions
from tiercast_core import names
from tiercast_core.hop import tls_session, tls_transport
from tiercast_core.trust import authority, tls

pytestmark = [pytest.mark.integration, pytest.mark.anyio]

IDENTITY = authority.create_identity(authority.create_authority(names.ClusterId("c1"), 1e9), names.ServerId("s1"), 1e9)
CONTEXTS = {True: tls.server_context(IDENTITY), False: tls.client_context(IDENTITY)}
MUCH = os.urandom(1024) * 1024 * 12  # more than the kernel's buffers hold


@pytest.fixture(params=[False, True], ids=["asyncio", "uvloop"])
def anyio_backend(request):
    return "asyncio", {"use_uvloop": request.param}


@pytest.fixture(params=[False, True], ids=["client", "server"])
def serves(request):
    return request.param


class End(asyncio.Protocol):
    def __init__(self):
        self.got, self.calls = bytearray(), []
        self.lost = asyncio.get_running_loop().create_future()

    def connection_made(self, transport):
        self.transport = transport
        self.calls.append("made")

    def data_received(self, data):
        self.got += data

    def pause_writing(self):
        self.calls.append("pause")

    def resume_writing(self):
        self.calls.append("resume")

    def connection_lost(self, exc):
        self.lost.set_result(exc)


def sockets():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        both = socket.create_connection(listener.getsockname()), listener.accept()[0]
    for one in both:
        one.setblocking(False)
    return both


@contextlib.asynccontextmanager
async def linked(serves):
    """Connect Tiercast's TLS transport to a peer that uses the TLS of the event loop."""
    (far, near), ours, theirs, loop = sockets(), End(), End(), asyncio.get_running_loop()
    await asyncio.gather(
        tls_transport.start(near, CONTEXTS[serves], ours, server_side=serves),
        loop.create_connection(lambda: theirs, sock=far, ssl=CONTEXTS[False], server_hostname="")
        if serves
        else loop.connect_accepted_socket(lambda: theirs, far, ssl=CONTEXTS[True]),
    )
    try:
        yield ours, theirs
    finally:
        ours.transport.abort()
        await asyncio.gather(ours.lost, theirs.lost)


async def test_a_large_transfer_in_both_directions_pauses_the_writer(serves):
    async with linked(serves) as (ours, theirs):
        ours.transport.write(MUCH)
        theirs.transport.write(MUCH)
        assert ours.transport.get_write_buffer_size() > 0
        await conditions.eventually(lambda: len(ours.got) == len(theirs.got) == len(MUCH))
        assert (ours.got == MUCH, theirs.got == MUCH) == (True, True)
        assert ours.calls == ["made", "pause", "resume"]


async def test_close_delivers_what_was_written_although_the_peer_still_sends(serves):
    async with linked(serves) as (ours, theirs):
        ours.transport.pause_reading()
        theirs.transport.write(b"never read")
        ours.transport.write(MUCH)
        ours.transport.close()
        ours.transport.write(b"too late")
        assert (await ours.lost, await theirs.lost) == (None, None)
        assert (theirs.got == MUCH, ours.got) == (True, b"")


async def test_the_last_bytes_of_a_peer_that_closes_arrive(serves):
    async with linked(serves) as (ours, theirs):
        theirs.transport.write(b"bye")
        theirs.transport.close()
        assert (await ours.lost, await theirs.lost, ours.got) == (None, None, b"bye")


async def test_bytes_from_outside_the_tls_session_close_it(serves):
    async with linked(serves) as (ours, theirs):
        os.write(theirs.transport.get_extra_info("socket").fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
        assert isinstance(await ours.lost, ssl.SSLError)
        assert ours.got == b""


async def test_a_reset_after_data_closes_the_connection(serves):
    async with linked(serves) as (ours, theirs):
        far = theirs.transport.get_extra_info("socket")
        far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        theirs.transport.write(b"last")
        theirs.transport.abort()
        await ours.lost
        assert ours.transport.is_closing()


async def test_small_frames_are_sent_at_once_and_no_disk_is_needed(serves, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    async with linked(serves) as (ours, _theirs):
        assert ours.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.parametrize(
    ("answer", "problem"), [(b"HTTP/1.1 400\r\n", ssl.SSLError), (b"", ConnectionError), (None, TimeoutError)]
)
async def test_a_failed_handshake_closes_the_socket_and_calls_no_protocol(serves, answer, problem):
    (far, near), ours = sockets(), End()
    with far:
        if answer is not None:
            far.send(answer)
            far.shutdown(socket.SHUT_WR)
        with pytest.raises(problem):
            async with asyncio.timeout(0.05 if answer is None else linkends.WAIT_S):
                await tls_transport.start(near, CONTEXTS[serves], ours, server_side=serves)
        await conditions.eventually(lambda: near.fileno() < 0)
    assert (ours.calls, ours.lost.done()) == ([], False)


@pytest.mark.parametrize("turns", range(1, 8))
async def test_a_start_cancelled_in_any_loop_iteration_closes_what_it_has_opened(serves, turns, monkeypatch):
    """A process that was paused finds the peer's response and its own timeout in the same iteration of its event
    loop."""
    (far, near), ours, loop = sockets(), End(), asyncio.get_running_loop()
    peer, made = (
        tls_session.Session(CONTEXTS[not serves], server_side=not serves),
        tls_transport._Transport.connection_made,
    )

    def answer():
        with contextlib.suppress(BlockingIOError):
            peer.receive(far.recv(1 << 16))
            far.send(peer.unsent)

    monkeypatch.setattr(tls_transport._Transport, "connection_made", lambda *both: (made(*both), answer()))
    with far:
        peer.receive(b"")
        far.send(peer.unsent)
        starting = loop.create_task(tls_transport.start(near, CONTEXTS[serves], ours, server_side=serves))
        for _ in range(turns):
            await asyncio.sleep(0)
            answer()
        starting.cancel()
        await asyncio.wait([starting])
        if not starting.cancelled():
            ours.transport.abort()
        await conditions.eventually(lambda: near.fileno() < 0)
    assert ours.lost.done() == ("made" in ours.calls)
