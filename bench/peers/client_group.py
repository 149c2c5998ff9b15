"""Code shared by the Python clients of the systems that Tiercast is compared with: counting deliveries, serving the
benchmark's requests, and opening connections.

The code is kept minimal, so that the results measure each system rather than its client.
"""

import asyncio
import hashlib
import itertools
import os
import pathlib
import socket
import time
from collections.abc import Awaitable, Callable

from bench.lines import model
from bench.propagation import program

HOST = "127.0.0.1"
ACKS_S = 60.0
STARTED_S = 30.0
RETRY_S = 0.1
CONNECTING = 64  # at once, below the length of a listener's backlog
_ADDRESSES = itertools.cycle(os.environ.get(model.ADDRESSES, HOST).split(","))

StartTls = Callable[[socket.socket, asyncio.Protocol], Awaitable[None]]


class Receipts:
    """The documents that the clients of this process have received."""

    def __init__(self) -> None:
        self._digest = ""
        self._count = 0
        self._last = 0.0

    def note(self, body: bytes | memoryview) -> None:
        """Record that one more client has received this document."""
        digest = hashlib.sha256(body).hexdigest()
        if digest != self._digest:
            self._digest, self._count = digest, 0
        self._count += 1
        self._last = time.monotonic()

    async def answer(self, line: program.Line) -> None:
        """Respond to the benchmark's requests until there are no more."""
        while (question := await line.next()) is not None:
            if "settle" in question:
                program.settle()
                line.print_reply(settled=True)
            else:
                received = self._count if question["report"] == self._digest else 0
                line.print_reply(received=received, last=self._last)


class Acks:
    """Counts the acknowledgements that a publisher receives for the current revision."""

    def __init__(self, wanted: int) -> None:
        self.expected = wanted
        self.count = 0
        self._revision = -1
        self._all = asyncio.Event()
        self._last_ack = 0.0

    def expect(self, revision: int) -> None:
        self.count, self._revision = 0, revision
        self._all.clear()

    def add(self, revision: int, acks: int = 1) -> None:
        if revision != self._revision:
            return
        self.count += acks
        if self.count >= self.expected:
            self._last_ack = time.monotonic()
            self._all.set()

    async def all(self) -> float:
        """Wait for all acks, and return the time of the last one. Raises `TimeoutError` if some do not arrive."""
        async with asyncio.timeout(ACKS_S):
            await self._all.wait()
        return self._last_ack


async def publishing(line: program.Line, acks: Acks, put: Callable[[int, bytes], Awaitable[float]]) -> None:
    """Serve the benchmark's `publish` requests: publish each document, wait for all acknowledgements, and report
    the timings. `put` publishes a document and returns the time at which it was stored.
    """
    revision = 0
    while (question := await line.next()) is not None:
        body = _read(question["publish"])
        revision += 1
        acks.expect(revision)
        began = time.monotonic()
        published = await put(revision, body)
        ended = await acks.all()
        line.print_reply(
            began=began,
            publish_ms=(published - began) * 1000,
            convergence_ms=(ended - began) * 1000,
            acks=acks.count,
        )


def _read(path: str) -> bytes:
    """Read a document from a file. Callers do this before the timer starts, so blocking is harmless."""
    return pathlib.Path(path).read_bytes()


async def connect(protocol: asyncio.Protocol, port: int, start_tls: StartTls | None = None) -> None:
    """Open a TCP connection to a port on this machine, directly or over an emulated network link. Nagle's algorithm
    is disabled.
    """
    loop = asyncio.get_running_loop()
    sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    await loop.sock_connect(sock, (next(_ADDRESSES), port))
    if start_tls is None:
        await loop.create_connection(lambda: protocol, sock=sock)
    else:
        await start_tls(sock, protocol)


async def reached[Connecting: asyncio.Protocol](
    make: Callable[[], Connecting], port: int, start_tls: StartTls | None = None
) -> Connecting:
    """Connect to a server that may still be starting. Raises `TimeoutError` if it does not start in time."""
    async with asyncio.timeout(STARTED_S):
        while True:
            connection = make()
            try:
                await connect(connection, port, start_tls)
            except OSError:
                await asyncio.sleep(RETRY_S)
            else:
                return connection


async def connect_all(protocols: list[asyncio.Protocol], ports: list[int], start_tls: StartTls | None = None) -> None:
    """Connect each client to its port, a few at a time."""
    pairs = list(zip(protocols, ports, strict=True))
    for start in range(0, len(pairs), CONNECTING):
        await asyncio.gather(*(connect(*pair, start_tls) for pair in pairs[start : start + CONNECTING]))


def free_port() -> int:
    """Return a port that is free at present."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.bind((HOST, 0))
        return int(probe.getsockname()[1])
