"""The identities and frames of the store's members, for tests of the port between them."""

import asyncio  # noqa: TID251 the transport of the store uses asyncio
import ssl
import struct

import msgspec

from bench import ports
from coordinator.store.backends.raft import messages, transport
from tests.security import cluster
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.trust import authority, tls

ADDRESS = "127.0.88.3"
WALL = clock.SystemClock().wall()
_HEAD = struct.Struct("<IB")
_LAST = 1


class FrameRecorder:
    def __init__(self) -> None:
        self.frames: list[tuple[str, messages.Frame]] = []
        self.first = asyncio.Event()

    def on_frame(self, sender: str, frame: messages.Frame) -> None:
        self.frames.append((sender, frame))
        self.first.set()

    def on_connected(self, member: str) -> None:
        pass

    def on_disconnected(self, member: str) -> None:
        pass

    def record_level(self, member: str, level: int | None) -> None:
        """As above."""

    def record_digest_format(self, member: str, digest_format: int) -> None:
        pass


def of(held: authority.Authority, name: str) -> ssl.SSLContext:
    context = tls.client_context(authority.create_identity(held, cluster.sid(name), WALL))
    context.verify_mode = ssl.CERT_NONE  # an attacker does not verify its peer
    return context


def framed(data: bytes) -> bytes:
    return _HEAD.pack(len(data), _LAST) + data


def hello(member: str, cluster_id: str = cluster.CLUSTER, protocol: int = transport.PROTOCOL) -> bytes:
    reported = transport.Hello(protocol, names.ClusterId(cluster_id), member)
    return framed(msgspec.msgpack.encode(reported))


FRAME = framed(msgspec.msgpack.encode(messages.ReadIndexRequest(7)))


ME, OTHER = cluster.sid("c1"), cluster.sid("c2")


def free_port() -> int:
    return ports.free(ADDRESS)
