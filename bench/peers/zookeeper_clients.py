"""Minimal ZooKeeper clients for the propagation benchmark. Each agent has its own connection and session.

- A ZooKeeper watch fires once and carries no data. After each notification, the agent reads `/config` again, sets a
  new watch, and acknowledges by creating `/acks/<revision>/<agent>`.
- The publisher creates `/acks/<revision>` and sets `/config` in one transaction. It counts acknowledgements with a
  persistent recursive watch on `/acks`, which needs ZooKeeper 3.6 or later.
- ZooKeeper syncs every write to its log before it responds.
- Messages follow `zookeeper.jute`. Integers are big-endian, and strings, buffers and frames are prefixed with their
  length.
"""

import asyncio
import contextlib
import struct
import sys
import time
from collections.abc import Sequence
from typing import cast

from bench.peers import client_group
from bench.propagation import program

CONFIG, ACKS = b"/config", b"/acks"
SESSION_MS = 60_000
STARTED_S = 60.0  # a Java process on a busy machine
GREETED_S = 5.0
PING_S = 20.0  # a third of the session timeout, as other clients do
_CREATE, _GET, _SET, _PING, _MULTI, _ADD_WATCH = 1, 4, 5, 11, 14, 106
_NOTIFICATION, _PONG = -1, -2  # xids of unsolicited messages
_CREATED, _CHANGED = 1, 3
_RECURSIVE = 1
_NODE_EXISTS = -110
_ANY_VERSION = -1
_HEADER, _REPLY, _LENGTH, _OPERATION = (
    struct.Struct(">ii"), struct.Struct(">iqi"), struct.Struct(">i"), struct.Struct(">ibi"),
)  # fmt: skip
_REVISION_BYTES = 4


def buffer(value: bytes) -> bytes:
    """Encode bytes as a ZooKeeper string or buffer, which is prefixed with its length."""
    return _LENGTH.pack(len(value)) + value


_ANYBODY = _LENGTH.pack(1) + _LENGTH.pack(31) + buffer(b"world") + buffer(b"anyone")
"""An access list with one entry that allows everything."""


def hello() -> bytes:
    """Encode the connect request of a new session."""
    return struct.pack(">iqiq", 0, 0, SESSION_MS, 0) + buffer(bytes(16)) + b"\0"


def created(path: bytes, value: bytes) -> bytes:
    return buffer(path) + buffer(value) + _ANYBODY + _LENGTH.pack(0)


def changed(path: bytes, value: bytes) -> bytes:
    return buffer(path) + buffer(value) + _LENGTH.pack(_ANY_VERSION)


def together(operations: Sequence[tuple[int, bytes]]) -> bytes:
    """Encode a multi request, which executes all of its operations or none."""
    parts = [_OPERATION.pack(kind, False, -1) + body for kind, body in operations]
    return b"".join(parts) + _OPERATION.pack(-1, True, -1)


def taken(view: memoryview, position: int) -> tuple[memoryview, int]:
    """Decode the length-prefixed string or buffer at `position`. Return the value and the position after it."""
    (size,) = _LENGTH.unpack_from(view, position)
    start = position + _LENGTH.size
    return view[start : start + max(0, size)], start + max(0, size)


class Session(asyncio.Protocol):
    """A connection to ZooKeeper, with its own session. The first frame from the server is the response to the
    connect request.
    """

    def __init__(self) -> None:
        self.opened = asyncio.Event()
        self.lost = False
        self._buffer = bytearray()
        self._xid = 0
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(buffer(hello()))

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 waiting tasks check `lost`
        self.lost = True
        self.opened.set()

    def ask(self, kind: int, body: bytes) -> int:
        """Send one request and return its number, which the response repeats."""
        self._xid += 1
        self._transport.write(buffer(_HEADER.pack(self._xid, kind) + body))
        return self._xid

    def hang_up(self) -> None:
        self._transport.abort()

    def ping(self) -> None:
        self._transport.write(buffer(_HEADER.pack(_PONG, _PING)))

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        position = 0
        while len(self._buffer) - position >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(self._buffer, position)
            end = position + _LENGTH.size + size
            if len(self._buffer) < end:
                break
            self._frame(memoryview(bytes(self._buffer[position + _LENGTH.size : end])))
            position = end
        del self._buffer[:position]

    def _frame(self, frame: memoryview) -> None:
        if not self.opened.is_set():
            self.opened.set()
            return
        xid, _, error_code = _REPLY.unpack_from(frame)
        body = frame[_REPLY.size :]
        if xid == _NOTIFICATION:
            kind, _ = _HEADER.unpack_from(body)
            path, _ = taken(body, _HEADER.size)
            self.notified(kind, path)
        elif xid != _PONG:
            self.answered(xid, error_code, body)

    def notified(self, kind: int, path: memoryview) -> None:
        """Handle the notification of a watch."""

    def answered(self, xid: int, wrong: int, body: memoryview) -> None:
        """Handle the response to a request. `wrong` is the error code, or 0 on success."""


class Agent(Session):
    def __init__(self, number: int, receipts: client_group.Receipts) -> None:
        super().__init__()
        self._name = b"/%d" % number
        self._receipts = receipts
        self._reading = 0
        self.watching = asyncio.Event()

    def read(self) -> None:
        """Read the value and set a watch for the next change."""
        self._reading = self.ask(_GET, buffer(CONFIG) + b"\1")

    def notified(self, kind: int, path: memoryview) -> None:  # noqa: ARG002 only one is watched
        if kind == _CHANGED:
            self.read()

    def answered(self, xid: int, wrong: int, body: memoryview) -> None:
        assert wrong in (0, _NODE_EXISTS), f"ZooKeeper returned error {wrong}"
        if xid != self._reading:
            return
        value, _ = taken(body, 0)
        if not self.watching.is_set():
            self.watching.set()
            return
        self._receipts.note(value[_REVISION_BYTES:])
        revision = b"/%d" % int.from_bytes(value[:_REVISION_BYTES], "big")
        self.ask(_CREATE, created(ACKS + revision + self._name, b""))


class Publisher(Session):
    def __init__(self, acks: client_group.Acks) -> None:
        super().__init__()
        self._acks = acks
        self._done: asyncio.Future[int]

    async def did(self, kind: int, body: bytes) -> None:
        self._done = asyncio.get_running_loop().create_future()
        self.ask(kind, body)
        error_code = await self._done
        assert error_code == 0, f"ZooKeeper returned error {error_code} for a request of kind {kind}"

    async def prepare(self) -> None:
        await self.did(_CREATE, created(CONFIG, bytes(_REVISION_BYTES)))
        await self.did(_CREATE, created(ACKS, b""))
        await self.did(_ADD_WATCH, buffer(ACKS) + _LENGTH.pack(_RECURSIVE))

    def answered(self, xid: int, wrong: int, body: memoryview) -> None:  # noqa: ARG002 one at a time
        self._done.set_result(wrong)

    def notified(self, kind: int, path: memoryview) -> None:
        parts = bytes(path).split(b"/")
        if kind == _CREATED and len(parts) == 4:  # "", acks, revision, agent
            self._acks.add(int(parts[2]))

    async def publish(self, revision: int, body: bytes) -> float:
        value = revision.to_bytes(_REVISION_BYTES, "big") + body
        create_acks = created(ACKS + b"/%d" % revision, b"")
        await self.did(_MULTI, together(((_CREATE, create_acks), (_SET, changed(CONFIG, value)))))
        return time.monotonic()


async def reached(acks: client_group.Acks, port: int) -> Publisher:
    """Return a publisher with an open session. The attempt is repeated, because a starting server accepts
    connections but closes or ignores them. Raises `TimeoutError` if the server does not start in time.
    """
    async with asyncio.timeout(STARTED_S):
        while True:
            client = await client_group.reached(lambda: Publisher(acks), port)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GREETED_S):
                    await client.opened.wait()
            if client.opened.is_set() and not client.lost:
                return client
            client.hang_up()
            await asyncio.sleep(client_group.RETRY_S)


async def pinging(sessions: Sequence[Session]) -> None:
    """Keep sending pings, because a silent session expires."""
    while True:
        await asyncio.sleep(PING_S)
        for session in sessions:
            session.ping()


async def publisher(line: program.Line) -> None:
    """Run the publisher. The arguments are the port and the number of agents."""
    acks = client_group.Acks(int(sys.argv[3]))
    client = await reached(acks, int(sys.argv[2]))
    await client.prepare()
    line.print_reply(ready=True)
    async with asyncio.TaskGroup() as tasks:
        alive = tasks.create_task(pinging((client,)))
        await client_group.publishing(line, acks, client.publish)
        alive.cancel()


async def agents(line: program.Line) -> None:
    """Run many ZooKeeper clients in this process, each in the role of one agent.

    The command-line arguments are ZooKeeper's port, the number of the first agent, and the number of the last agent
    plus one.
    """
    port, first, last = (int(item) for item in sys.argv[2:5])
    receipts = client_group.Receipts()
    clients = [Agent(number, receipts) for number in range(first, last)]
    await client_group.connect_all(list(clients), [port] * len(clients))
    for agent in clients:
        await agent.opened.wait()
        agent.read()
    for agent in clients:
        await agent.watching.wait()
    line.print_reply(agents=len(clients))
    async with asyncio.TaskGroup() as tasks:
        alive = tasks.create_task(pinging(clients))
        await receipts.answer(line)
        alive.cancel()


PARTS = {"publisher": publisher, "agents": agents}

if __name__ == "__main__":
    program.run(PARTS[sys.argv[1]])
