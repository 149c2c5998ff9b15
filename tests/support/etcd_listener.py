"""The listener of the etcd port alone, for tests of its connections."""

import contextlib
import pathlib
import ssl
from collections.abc import AsyncIterator

import anyio
import anyio.abc
import grpc
import grpc.aio
from aetcd.rpc import rpc_pb2

from bench import ports
from coordinator.api.etcd import listener
from tests.support import mic_world
from tiercast.common import clock
from tiercast_core.trust import authority, certificates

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
