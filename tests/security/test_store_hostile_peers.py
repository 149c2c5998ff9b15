"""The port of the store's members: a certificate of the cluster is not enough, one of a member is needed.

Whoever could speak there as a member could write anything, so no frame of anybody else may ever arrive.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable

from coordinator.store.backends.raft import transport
from tests.security import cluster
from tests.security.store_peers import (
    _HEAD,
    _LAST,
    ADDRESS,
    FRAME,
    ME,
    OTHER,
    WALL,
    FrameRecorder,
    framed,
    free_port,
    hello,
    of,
)
from tiercast.common import clock
from tiercast_core.trust import authority, tls

CLOSED_S = 60.0


def nobody(_held: authority.Authority) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


ATTACKS: dict[str, tuple[Callable[[authority.Authority], ssl.SSLContext], bytes]] = {
    "no certificate": (nobody, hello(OTHER) + FRAME),
    "a placed server that is no member": (lambda held: of(held, "n1"), hello(cluster.sid("n1")) + FRAME),
    "one that calls itself a member": (lambda held: of(held, "n1"), hello(OTHER) + FRAME),
    "itself": (lambda held: of(held, "c1"), hello(ME) + FRAME),
    "a foreign root": (
        lambda _held: of(authority.create_authority(cluster.CLUSTER, WALL), "c2"),
        hello(OTHER) + FRAME,
    ),
    "a member under another's name": (lambda held: of(held, "c2"), hello(ME) + FRAME),
    "a member of another cluster": (lambda held: of(held, "c2"), hello(OTHER, "other") + FRAME),
    "a member of another age": (lambda held: of(held, "c2"), hello(OTHER, protocol=2) + FRAME),
    "no hello": (lambda held: of(held, "c2"), FRAME),
    "a hello that is no text": (lambda held: of(held, "c2"), framed(b"\x93\x01\xa2\xff\xfe\xa1x") + FRAME),
    "a large hello": (lambda held: of(held, "c2"), _HEAD.pack(2**31, _LAST) + b"x" * 100),
    "silence": (lambda held: of(held, "c2"), b""),
    "junk after a good hello": (lambda held: of(held, "c2"), hello(OTHER) + framed(b"\xc1" * 10)),
    "no text after a good hello": (lambda held: of(held, "c2"), hello(OTHER) + framed(b"\x92\x01\xa1\xff")),
    "a fragment over the bound": (lambda held: of(held, "c2"), hello(OTHER) + _HEAD.pack(2**31, 0)),
}


def test_the_store_port_accepts_only_members() -> None:
    complaints: list[str] = []

    async def attack(port: int, context: ssl.SSLContext, data: bytes) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            reader, writer = await asyncio.open_connection(ADDRESS, port, ssl=context, server_hostname="")
            writer.write(data)
            async with asyncio.timeout(CLOSED_S):
                while await reader.read(1024):
                    pass
            writer.close()

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(str(context)))
        held, received = authority.create_authority(cluster.CLUSTER, WALL), FrameRecorder()
        own, port = authority.create_identity(held, ME, WALL), free_port()
        group = transport.GroupSettings(
            {ME: (ADDRESS, port), OTHER: (ADDRESS, free_port())},
            lambda: tls.server_context(own),
            lambda: tls.client_context(own),
            lambda der: tls.identity_from_der(der, cluster.CLUSTER, WALL).server_id,
        )
        one = transport.Transport(ME, cluster.CLUSTER, group, received, clock.SystemRandom())
        await one.start()
        try:
            async with asyncio.TaskGroup() as tasks:
                for context, data in ATTACKS.values():
                    tasks.create_task(attack(port, context(held), data))
            assert received.frames == []
            _, writer = await asyncio.open_connection(ADDRESS, port, ssl=of(held, "c2"), server_hostname="")
            writer.write(hello(OTHER) + FRAME)
            async with asyncio.timeout(CLOSED_S):
                await received.first.wait()
            writer.transport.abort()
            assert [sender for sender, _ in received.frames] == [OTHER]
        finally:
            await one.close()

    asyncio.run(main())
    assert complaints == []
