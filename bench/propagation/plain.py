"""Runs Tiercast's connection driver over plain TCP on loopback, without TLS. This is for benchmarks only.

Each end first sends its server id in a fixed-length field, and the other end accepts the id without authentication.
Addresses outside this machine are rejected. A test checks that no production module imports this module or can be
configured to use it.
"""

import asyncio
import ipaddress
import socket
from typing import cast

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.hop import driver, link, serve
from tiercast_core.propagation.protocol import events
from tiercast_core.trust import peers

ID_BYTES = 32
_CLUSTER = names.ClusterId("bench")


class PlainDriver(driver.Driver):
    """A `driver.Driver` whose connections are not encrypted."""

    server_id = names.ServerId("")
    """The id that is sent to every peer. It must be set before the first connection."""

    async def listen(
        self, address: str, port: int, unauthenticated: serve.UnauthenticatedHandler | None = None
    ) -> serve.Server:
        assert unauthenticated is None, "only peers with an identity connect here"
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((_loopback(address), port))
        listener.setblocking(False)
        listener.listen(limits.LINKS)
        server = _PlainServer(listener, self.server_id, driver.EventForwarder(self, None))
        self._servers.append(server)
        return server

    async def _dial(self, output: events.Dial) -> None:
        if output.delay_s > 0:
            await asyncio.sleep(self._env.random.uniform(0.0, output.delay_s))
        try:
            await _dial(output.parent, self.server_id, driver.EventForwarder(self, output.dial))
        except (OSError, TimeoutError, errors.IdentityError) as problem:
            self.feed(events.DialFailed(output.dial, redaction.reason(problem)))


class _PlainServer(serve.Server):
    """Accepts connections like the product's server; an exchange of ids replaces the TLS handshake."""

    def __init__(self, listener: socket.socket, server_id: names.ServerId, side: driver.EventForwarder) -> None:
        super().__init__(listener, None, side)
        self._side = side
        self._server_id = server_id

    async def _authenticate(self, connected: socket.socket, until: float) -> link.Link:
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        async with asyncio.timeout_at(until):
            peer = await _exchange_ids(connected, self._server_id)
        connection = link.Link(self._side, lambda _: peer)
        await self._loop.connect_accepted_socket(lambda: connection, connected)
        return connection


async def _dial(parent: events.Parent, own: names.ServerId, side: driver.EventForwarder) -> None:
    connected, peer = await _connect(parent.address, parent.port, own)
    connection = link.Link(side, lambda _: peer)
    await asyncio.get_running_loop().create_connection(lambda: connection, sock=connected)


async def connected(address: str, port: int, own: names.ServerId) -> socket.socket:
    """Open a plain TCP connection, exchange server ids with the peer, and return the socket. This is for clients
    that handle the protocol themselves instead of using `Link`.
    """
    return (await _connect(address, port, own))[0]


async def _connect(address: str, port: int, own: names.ServerId) -> tuple[socket.socket, peers.PeerIdentity]:
    connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            await asyncio.get_running_loop().sock_connect(connection, (_loopback(address), port))
            return connection, await _exchange_ids(connection, own)
    except BaseException:
        connection.close()
        raise


async def _exchange_ids(connected: socket.socket, own: names.ServerId) -> peers.PeerIdentity:
    """Send this server's id, and return the identity that the peer claims in return."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connected, own.encode().ljust(ID_BYTES))
    received = b""
    while len(received) < ID_BYTES:
        more = await loop.sock_recv(connected, ID_BYTES - len(received))
        if not more:
            raise errors.IdentityError("the peer closed the connection before it sent its server id")
        received += more
    return peers.PeerIdentity(names.ServerId(received.decode("ascii").strip()), _CLUSTER, False)


def _loopback(address: str) -> str:
    result = cast("ipaddress.IPv4Address", ipaddress.ip_address(address))
    assert result.is_loopback, f"plain connections must use a loopback address, not {address}"
    return address
