"""Exposes the peer port of our store or of pysyncobj to each kind of hostile client.

pysyncobj treats every client as a member. Our store is tested with three kinds: a client without TLS, a client whose
certificate belongs to no member, and a malicious member of the group, which has more access than any unauthenticated
client.
"""

import asyncio
import contextlib
import functools
import pathlib
import ssl
import struct
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
import trustme

from coordinator.store import port
from coordinator.store.backends.raft import transport
from tests.support import conditions, stock_store, store_group

PIECE_BYTES: Final = 64 * 1024
CLOSE_S: Final = 20.0
TICKS: Final = 50

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Opening = Callable[[pathlib.Path], contextlib.AbstractAsyncContextManager["Port"]]


class HostilePeer(NamedTuple):
    """One kind of client that connects to the port."""

    connect: Callable[[], Awaitable[Connection]]
    header: Callable[[int], bytes]
    """Return the header of a frame of the given size."""
    wait_for_effect: Callable[[asyncio.StreamReader], Awaitable[None]]
    """Wait until the member closes the connection or, if it never does, until the input has had time to cause harm."""

    async def send(self, *payload: bytes) -> None:
        """Connect, send the data, and wait for the effect."""
        reader, writer = await self.connect()
        try:
            with contextlib.suppress(OSError):
                for data in payload:
                    writer.write(data)
                    await writer.drain()
                await self.wait_for_effect(reader)
        finally:
            writer.transport.abort()

    def frame(self, message: bytes) -> bytes:
        """Encode a message as pysyncobj does. Our protocol has no compression that could be abused."""
        packed = compressed(message)
        return self.header(len(packed)) + packed


@functools.cache
def compressed(message: bytes) -> bytes:
    return zlib.compress(message)


class Port(NamedTuple):
    """A member's store, and the clients that connect to its port."""

    store: port.Store
    hostile_peers: Sequence[HostilePeer]
    start_quorum: Callable[[], Awaitable[None]]
    """Start the other members that are needed for a quorum."""


async def _wait_for_close(reader: asyncio.StreamReader) -> None:
    async with asyncio.timeout(CLOSE_S):
        while await reader.read(PIECE_BYTES):
            pass


def _pysyncobj_header(size_bytes: int) -> bytes:
    return struct.pack("<i", size_bytes)


def _raft_header(size_bytes: int) -> bytes:
    return struct.pack("<IB", size_bytes, 1)


@contextlib.asynccontextmanager
async def raft_port(directory: pathlib.Path) -> AsyncIterator[Port]:
    group = store_group.Group(directory)
    victim, impostor, other = group.members
    await group.make()
    await group.open(victim)

    async def start_quorum() -> None:
        await group.open(impostor, other)
        await group.leader()

    try:
        host, number = group.addresses[victim]
        _server, foreign = store_group.contexts(trustme.CA(), impostor)
        _server, own = store_group.contexts(group.authority, impostor)
        foreign.verify_mode = ssl.CERT_NONE

        async def without_tls() -> Connection:
            return await asyncio.open_connection(host, number)

        async def with_a_foreign_certificate() -> Connection:
            return await asyncio.open_connection(host, number, ssl=foreign, server_hostname="")

        async def as_a_member() -> Connection:
            reader, writer = await asyncio.open_connection(host, number, ssl=own, server_hostname="")
            hello = transport.Hello(transport.PROTOCOL, store_group.CLUSTER, impostor)
            data = msgspec.msgpack.encode(hello)
            writer.write(_raft_header(len(data)) + data)
            return reader, writer

        kinds = (without_tls, with_a_foreign_certificate, as_a_member)
        yield Port(
            group.stores[victim],
            [HostilePeer(connect, _raft_header, _wait_for_close) for connect in kinds],
            start_quorum,
        )
    finally:
        await group.close()


@contextlib.asynccontextmanager
async def stock_port(directory: pathlib.Path) -> AsyncIterator[Port]:
    async with await stock_store.open_store(directory, dynamicMembershipChange=True) as store:
        host, number = str(store.node.selfNode.address).rsplit(":", 1)

        async def connect() -> Connection:
            return await asyncio.open_connection(host, int(number))

        async def wait_for_effect(_reader: asyncio.StreamReader) -> None:
            before = store.ticks

            async def ticked() -> bool:
                return store.ticks >= before + TICKS

            await conditions.eventually(ticked)

        async def start_quorum() -> None:
            """Do nothing, because the group has a single member."""

        yield Port(store, [HostilePeer(connect, _pysyncobj_header, wait_for_effect)], start_quorum)


PORTS: Final[Mapping[str, Opening]] = {"raft": raft_port, "pysyncobj": stock_port}
