"""Clients that send nothing, half of a TLS handshake or another protocol to the port of etcd's API lock no other client
out.
"""

import contextlib
import pathlib
import ssl
from collections.abc import AsyncIterator

import anyio
import anyio.abc
import grpc
import grpc.aio
import pytest
from aetcd.rpc import rpc_pb2

from bench import ports
from coordinator.api.etcd import listener
from coordinator.api.http import connections
from coordinator.trust import authority, certificates
from tests.support import mic_world
from tiercast import errors
from tiercast.common import clock

pytestmark = pytest.mark.anyio
ADDRESS = "127.0.0.1"
ENDS_S = 30.0
TODAY = clock.SystemClock().wall() - mic_world.Clock(0.0).wall()  # both libraries look at the dates of certificates


class Served:
    """A MIC with its listener, and a server's identity in files."""

    def __init__(self, world: mic_world.World, port: int, directory: pathlib.Path) -> None:
        self.port = port
        self._token = world.token.text
        self._pems: list[bytes] = []
        self._directory = directory

    def known(self, ca: bytes, key: bytes, cert: bytes) -> None:
        self._pems = [ca, key, cert]
        (self._directory / "both.pem").write_bytes(cert + key)

    async def by_grpc(self) -> int:
        """How many keys there are."""
        async with grpc.aio.secure_channel(
            f"{ADDRESS}:{self.port}", grpc.ssl_channel_credentials(*self._pems)
        ) as channel:
            ask = channel.unary_unary(
                "/etcdserverpb.KV/Range",
                request_serializer=rpc_pb2.RangeRequest.SerializeToString,
                response_deserializer=rpc_pb2.RangeResponse.FromString,
            )
            answer = await ask(rpc_pb2.RangeRequest(key=b"a"), metadata=(("token", self._token),), timeout=ENDS_S)
            return int(answer.count)

    async def by_http(self) -> bytes:
        context = ssl.create_default_context(cadata=self._pems[0].decode())
        context.load_cert_chain(self._directory / "both.pem")
        async with await anyio.connect_tcp(
            ADDRESS, self.port, ssl_context=context, tls_standard_compatible=False
        ) as stream:
            await stream.send(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
            return await stream.receive()


@contextlib.asynccontextmanager
async def serving(directory: pathlib.Path) -> AsyncIterator[Served]:
    world = mic_world.World(TODAY)
    async with world.running() as (served, _tree):
        key = certificates.new_key()
        server = await world.enroll(served, "p1", certificates.signing_request(key, "p1").decode())
        cert = authority.issue_server_certificate(
            world.authority, server, certificates.public_pem(key), world.clock.wall()
        )
        own = certificates.new_key()
        shown = authority.issue_https(
            world.authority, certificates.public_pem(own), [ADDRESS], ["localhost"], world.clock.wall()
        )
        made = listener.Listener(served)
        given = listener.Tls(shown, own, world.authority.ca_pem)
        try:
            port = await made.listen(ADDRESS, ports.free(), lambda: given)
            found = Served(world, port, directory)
            found.listener = made
            found.known(world.authority.ca_pem, key, cert)
            yield found
        finally:
            await made.close()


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
