"""Clients that send nothing, half of a TLS handshake or another protocol to the port of etcd's API lock no other client
out.
"""

import contextlib
import pathlib
import ssl

import anyio
import anyio.abc
import pytest

from bench import ports
from coordinator.api.http import connections
from tests.support.etcd_listener import ADDRESS, ENDS_S, serving
from tiercast import errors

pytestmark = pytest.mark.anyio


def client_hello() -> bytes:
    """A client's first record, of HTTP/2."""
    context = ssl.create_default_context()
    context.set_alpn_protocols(["h2"])
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    return sent.read()


async def ended(stream: anyio.abc.ByteStream) -> None:
    """Wait until the server closes it."""
    with contextlib.suppress(anyio.EndOfStream, anyio.BrokenResourceError):
        while True:
            await stream.receive()


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\x16\x03",
        client_hello()[:-1],
        b"\x16\x03\x01\xff\xff",
        b"GET / HTTP/1.1\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\n",
    ],
    ids=["nothing", "two bytes", "half a record", "a record that never ends", "http", "http2"],
)
async def test_a_connection_without_a_handshake_is_closed(
    payload: bytes, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "HEAD_S", 0.2)
    async with serving(tmp_path) as served:
        async with await anyio.connect_tcp(ADDRESS, served.port) as stream:
            await stream.send(payload)
            with anyio.fail_after(ENDS_S):
                await ended(stream)
        monkeypatch.undo()  # on a busy machine a good client needs more time than that
        assert await served.by_grpc() == 0


async def test_silent_connections_lock_no_client_out(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "CONNECTIONS", 5)
    async with serving(tmp_path) as served, contextlib.AsyncExitStack() as held:
        for number in range(12):
            stream = await held.enter_async_context(await anyio.connect_tcp(ADDRESS, served.port))
            await stream.send(client_hello() if number % 2 else b"")
        assert await served.by_grpc() == 0
        assert b'{"health":"true"}' in await served.by_http()


async def test_a_port_that_is_in_use_is_an_error_of_the_listener(tmp_path, monkeypatch):
    async with serving(tmp_path) as first:
        monkeypatch.setattr(ports, "free", lambda: first.port)
        with pytest.RaisesGroup(pytest.RaisesExc(errors.InUseError, match="for etcd's API")):
            async with serving(tmp_path):
                pytest.fail("it listens")
