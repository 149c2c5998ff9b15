"""A minimal three-level relay tree in Python, which shows the best time that such a system could achieve. It uses
the same event loop as Tiercast.

A frame from parent to child holds the length and the revision (4 bytes each), followed by the document. A frame
from child to parent holds the revision and the number of acknowledgements (4 bytes each). A relay acknowledges once
all its agents have. The root and the relays write and fsync each document that they forward, and the agents compute
its SHA-256 digest.
"""

import asyncio
import os
import struct
import sys
import time
from collections.abc import Callable
from typing import cast

from bench.peers import client_group
from bench.propagation import program

_PAIR = struct.Struct("=II")


class End(asyncio.Protocol):
    """The base class for both ends of a connection in the relay tree."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._buffer = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)


class Child(End):
    """The child's end of a connection, which receives documents."""

    def __init__(self, take: Callable[[Child, int, bytes], None]) -> None:
        super().__init__()
        self._take = take

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= _PAIR.size:
            size, revision = _PAIR.unpack_from(self._buffer)
            end = _PAIR.size + size
            if len(self._buffer) < end:
                return
            body = bytes(self._buffer[_PAIR.size : end])
            del self._buffer[:end]
            self._take(self, revision, body)

    def answer(self, revision: int, acks: int) -> None:
        self.transport.write(_PAIR.pack(revision, acks))


class Parent(End):
    """The parent's end of a connection in the relay tree. The child reports to this end how many agents have
    acknowledged a revision.
    """

    def __init__(self, count: Callable[[int, int], None], linked: list[Parent]) -> None:
        super().__init__()
        self._count = count
        self._linked = linked

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._linked.append(self)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        whole = len(self._buffer) // _PAIR.size * _PAIR.size
        for revision, acks in _PAIR.iter_unpack(bytes(self._buffer[:whole])):
            self._count(revision, acks)
        del self._buffer[:whole]


def passed_on(linked: list[Parent], revision: int, body: bytes) -> None:
    frame = _PAIR.pack(len(body), revision) + body
    for parent in linked:
        parent.transport.write(frame)


def durable(path: str, body: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
    os.write(descriptor, body)
    os.fsync(descriptor)
    os.close(descriptor)


async def listening(count: Callable[[int, int], None], linked: list[Parent]) -> int:
    server = await asyncio.get_running_loop().create_server(
        lambda: Parent(count, linked), client_group.HOST, 0, backlog=1024
    )
    return int(server.sockets[0].getsockname()[1])


async def root(line: program.Line) -> None:
    """Run the root of the minimal relay tree, which publishes the documents. The command-line arguments are the
    number of agents, and the file in which to store each document.
    """
    acks, linked, file = client_group.Acks(int(sys.argv[2])), list[Parent](), sys.argv[3]
    port = await listening(acks.add, linked)
    line.print_reply(port=port)

    async def put(revision: int, body: bytes) -> float:
        durable(file, body)
        published = time.monotonic()
        passed_on(linked, revision, body)
        return published

    await client_group.publishing(line, acks, put)


async def relay(line: program.Line) -> None:
    """Run one relay of the minimal relay tree. The command-line arguments are the root's port, the number of this
    relay's agents, and the file in which to store each document.
    """
    wanted, file, linked = int(sys.argv[3]), sys.argv[4], list[Parent]()
    answers = 0

    def taken(_child: Child, revision: int, body: bytes) -> None:
        nonlocal answers
        durable(file, body)
        answers = 0
        passed_on(linked, revision, body)

    def counted(revision: int, acks: int) -> None:
        nonlocal answers
        answers += acks
        if answers == wanted:
            up.answer(revision, answers)

    up = Child(taken)
    port = await listening(counted, linked)
    await client_group.connect(up, int(sys.argv[2]))
    line.print_reply(port=port)
    await line.next()


async def agents(line: program.Line) -> None:
    """Run many agents of the minimal relay tree in this process.

    The command-line arguments are the number of the first agent, the number of the last agent plus one, and the
    ports of the relays.
    """
    first, last, ports = int(sys.argv[2]), int(sys.argv[3]), [int(port) for port in sys.argv[4].split(",")]
    receipts = client_group.Receipts()

    def taken(child: Child, revision: int, body: bytes) -> None:
        receipts.note(body)
        child.answer(revision, 1)

    children: list[asyncio.Protocol] = [Child(taken) for _ in range(first, last)]
    await client_group.connect_all(children, [ports[n % len(ports)] for n in range(first, last)])
    line.print_reply(agents=len(children))
    await receipts.answer(line)


PARTS = {"root": root, "relay": relay, "agents": agents}

if __name__ == "__main__":
    program.run(PARTS[sys.argv[1]])
