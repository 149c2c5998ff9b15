"""A standby's etcd port and the ports of its successive leaders, which all serve one coordinator in this process."""

import contextlib
import functools
import math

import anyio
import grpc
import grpc.aio

from coordinator.api.etcd import leader_route, listener, member_port
from coordinator.runtime.roles import etcd_relay
from tests.support import conditions, etcd_shop, mic_world
from tiercast import errors
from tiercast.common import endpoints
from tiercast_core.hop import credentials
from tiercast_core.trust import authority, certificates

HOST = "127.0.0.1"
CLIENT_HOST = "127.0.0.7"


class Cluster:
    """It is also the standby's locator. The files and the port of `shop` are those of the standby's client."""

    def __init__(self, shop, stack, certificates_required):
        self.shop, self._stack, self._required = shop, stack, certificates_required
        self.server, self.endpoint, self.reads_with_quorum = mic_world.FIRST, None, math.inf
        self.leader = self.standby = None
        self.own = self.credentials_of(mic_world.FIRST)
        world, key = shop.world, certificates.new_key()
        cert = authority.issue_https(world.authority, certificates.public_pem(key), [HOST], [], world.clock.wall())
        self._tls = listener.Tls(cert, key, world.authority.ca_pem)

    def credentials_of(self, server):
        world, key = self.shop.world, certificates.new_key()
        cert = authority.issue_server_certificate(
            world.authority, server, certificates.public_pem(key), world.clock.wall()
        )
        identity = authority.Identity(server, mic_world.CLUSTER, key, cert, world.authority.ca_pem)
        return credentials.Credentials(identity, world.clock)

    async def find(self):
        self.reads_with_quorum -= 1
        if self.reads_with_quorum < 0:
            raise errors.NoQuorumError("no quorum")
        return self.endpoint

    async def wait(self, _timeout_s):
        await anyio.sleep(0.01)

    def new_port(self, **options):
        peering, proxy = leader_route.Peering(self.own, self), etcd_relay.LeaderProxy(self.find, None)
        return member_port.Port(peering, proxy.pass_through, **{"certificates": self._required, **options})

    async def listen(self, port):
        """A closed port does not wait for the end of its TLS sessions, which must not outlast the event loop."""
        self._stack.push_async_callback(conditions.eventually, lambda: not len(port.http2.client_connections))
        self._stack.push_async_callback(port.close)
        return await port.listen(HOST, 0, lambda: self._tls)

    async def elect(self, port=None):
        """Let a new port lead. The former leader stays silent, as a frozen one would."""
        if port is None:
            port = self.new_port()
            port.lead(self.shop.mic)
        self.leader, self.endpoint = port, endpoints.Endpoint(HOST, await self.listen(port))

    def crash(self):
        self.endpoint = None
        for connection in tuple(self.leader.http2.connections):
            connection.abort()

    async def await_lost_leader(self):
        """Wait until the standby knows of a crash. The former leader still listens, and would get the next request."""
        await conditions.eventually(lambda: self.standby.route._leader is None)

    async def promote(self):
        self.endpoint = None
        self.standby.lead(self.shop.mic)


@contextlib.asynccontextmanager
async def running(directory, *, certificates_required=True):
    async with (
        etcd_shop.opened(directory) as shop,
        anyio.create_task_group() as tasks,
        contextlib.AsyncExitStack() as stack,
    ):
        cluster = Cluster(shop, stack, certificates_required)
        await cluster.elect()
        cluster.standby = cluster.new_port()
        shop.port = await cluster.listen(cluster.standby)
        tasks.start_soon(cluster.standby.route.follow)
        yield cluster


class Client:
    """A gRPC client without keep-alive pings. `client.Put(key=...)` starts a call of that method.

    A stream gets the fields as its only request. Without fields, the test writes the requests.
    """

    def __init__(self, channel, metadata):
        self._channel, self._metadata = channel, metadata

    def __getattr__(self, method):
        (row,) = (row for row in listener.ROWS if row.method == method)
        return functools.partial(self._call, row)

    def _call(self, row, **fields):
        requests = () if row.stream and not fields else (row.takes(**fields),)
        kind = getattr(self._channel, f"{'unary' if requests else 'stream'}_{'stream' if row.stream else 'unary'}")
        start = kind(row.path, row.takes.SerializeToString, row.gives.FromString)
        return start(*requests, metadata=self._metadata, timeout=etcd_shop.WAIT_S)


@contextlib.asynccontextmanager
async def connect(directory, port, metadata=()):
    pems = [(directory / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem")]
    options = (("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1))
    async with grpc.aio.secure_channel(f"{HOST}:{port}", grpc.ssl_channel_credentials(*pems), options) as channel:
        yield Client(channel, tuple(metadata))


async def status_of(call):
    """Return the name of the status with which a call ends, and its message."""
    return (await call.code()).name, await call.details()
