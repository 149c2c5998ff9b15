"""Minimal clients of a NATS JetStream key-value bucket: each agent watches and acks over one connection.

A bucket is a stream whose subjects are its keys; a watch is a push consumer. The publisher puts `config` and watches
`ack.>`; an ack is a put of `ack.<agent>`. The server stores and confirms every put.

In the mode `full`, the server syncs every put. An ack is then a plain message to `acks.<agent>`, because Tiercast does
not sync each ack either.

With leaf nodes, each site mirrors the bucket, and its agents watch that mirror.
"""

import asyncio
import contextlib
import functools
import os
import re
import socket
import subprocess
import sys
import time
from typing import cast

import msgspec

from bench.peers import client_group, guarantees
from bench.propagation import program

STREAM = "KV_bench"
CONFIG, ACK = "$KV.bench.config", "$KV.bench.ack"
PLAIN_ACK = "acks"
HUB = "hub"
"""The JetStream domain of the server to which the leaf nodes connect."""
_RETRY_S = 1.0
_PLACES = ("api", "put", "watch")  # inboxes; a consumer does not see subscriptions to a wildcard
_REVISION_BYTES = 4
_BUCKET = {
    "name": STREAM,
    "subjects": ["$KV.bench.>"],
    "max_msgs_per_subject": 1,
    "max_consumers": 65536,  # NATS 2.15 has a default limit, which 1,000 agents exceed
    "storage": "file",
    "discard": "new",
    "allow_rollup_hdrs": True,
    "num_replicas": 1,
    "retention": "limits",
}


def site_domain(site: int) -> str:
    """Return the JetStream domain of a site's leaf node."""
    return f"site{site}"


def can_sync() -> bool:
    """Return whether the installed NATS has `sync_interval`, which came with version 2.10."""
    banner = subprocess.run(["nats-server", "--version"], capture_output=True, text=True, check=True).stdout
    return [int(part) for part in re.findall(r"\d+", banner)[:2]] >= [2, 10]


class Connection(asyncio.Protocol):
    """A connection that implements the necessary subset of the NATS text protocol."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._buffer = bytearray()
        self.requests: asyncio.Future[bytes] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        options = msgspec.json.encode({"verbose": False, "pedantic": False, "name": "bench", "lang": "python"})
        self._inbox = inbox = f"_INBOX.{os.urandom(8).hex()}"
        subscribed = "".join(f"SUB {inbox}.{place} {sid}\r\n" for sid, place in enumerate(_PLACES, 1))
        self.transport.write(b"CONNECT " + options + b"\r\n" + subscribed.encode())

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        position = 0
        while (end := self._buffer.find(b"\r\n", position)) >= 0:
            words = bytes(self._buffer[position:end]).split(b" ")
            if words[0] == b"MSG":
                start, size = end + 2, int(words[-1])
                if len(self._buffer) < start + size + 2:
                    break
                self._message(words[1].decode(), bytes(self._buffer[start : start + size]), words[-2])
                end = start + size
            elif words[0] == b"PING":
                self.transport.write(b"PONG\r\n")
            position = end + 2
        del self._buffer[:position]

    def _message(self, subject: str, payload: bytes, reply: bytes) -> None:
        if subject.endswith(".api"):
            if self.requests is not None and not self.requests.done():
                self.requests.set_result(payload)
        elif subject.endswith(".put"):
            self.was_put()
        else:
            self.delivered(payload, reply)

    def delivered(self, value: bytes, reply: bytes) -> None:  # noqa: ARG002 a watch acknowledges nothing
        """Handle a message of a consumer. `reply` is the subject that acknowledges it."""
        self.changed(value)

    def changed(self, value: bytes) -> None:
        """Handle a change of a watched key."""

    def was_put(self) -> None:
        """Handle the confirmation of a put."""

    def put(self, subject: str, value: bytes) -> None:
        self.transport.write(f"PUB {subject} {self._inbox}.put {len(value)}\r\n".encode() + value + b"\r\n")

    async def ask(self, subject: str, question: object) -> bytes:
        """Send one request to the JetStream API, and return the response. Raises `TimeoutError` if none arrives."""
        self.requests = asyncio.get_running_loop().create_future()
        body = msgspec.json.encode(question)
        self.transport.write(f"PUB {subject} {self._inbox}.api {len(body)}\r\n".encode() + body + b"\r\n")
        async with asyncio.timeout(client_group.STARTED_S):
            return await self.requests

    async def create_bucket(self) -> None:
        await self.ask(f"$JS.API.STREAM.CREATE.{STREAM}", _BUCKET)

    async def create_mirror(self, site: int) -> None:
        """Mirror the bucket on a site's leaf node, as soon as that has connected to the hub. Raises `RuntimeError` if
        the leaf node rejects the mirror.
        """
        config = _BUCKET | {"subjects": [], "mirror": {"name": STREAM, "external": {"api": f"$JS.{HUB}.API"}}}
        answer = b""
        async with asyncio.timeout(client_group.STARTED_S):
            while not answer:
                with contextlib.suppress(TimeoutError):
                    request = self.ask(f"$JS.{site_domain(site)}.API.STREAM.CREATE.{STREAM}", config)
                    answer = await asyncio.wait_for(request, _RETRY_S)
        if b'"error"' in answer:
            raise RuntimeError(answer.decode())

    async def watch(self, keys: str) -> None:
        """Watch these keys. Raises `RuntimeError` if the server rejects the watch."""
        config = {
            "deliver_subject": f"{self._inbox}.watch", "deliver_policy": "new", "ack_policy": "none",
            "filter_subject": keys, "max_deliver": 1, "mem_storage": True, "num_replicas": 1,
        }  # fmt: skip
        answer = await self.ask(f"$JS.API.CONSUMER.CREATE.{STREAM}", {"stream_name": STREAM, "config": config})
        if b'"error"' in answer:
            raise RuntimeError(answer.decode())


class Agent(Connection):
    def __init__(self, number: int, receipts: client_group.Receipts, cache: guarantees.Cache | None = None) -> None:
        super().__init__()
        self._ack = f"{ACK}.{number}"
        self._plain_ack = f"PUB {PLAIN_ACK}.{number} {_REVISION_BYTES}\r\n".encode()
        self._receipts, self._cache = receipts, cache

    def changed(self, value: bytes) -> None:
        if self._cache is None:
            self._receipts.note(memoryview(value)[_REVISION_BYTES:])
            self.put(self._ack, value[:_REVISION_BYTES])
        else:
            self._receipts.note(self._cache.accept(value[_REVISION_BYTES:]))
            self.transport.write(self._plain_ack + value[:_REVISION_BYTES] + b"\r\n")


class Publisher(Connection):
    def __init__(self, acks: client_group.Acks) -> None:
        super().__init__()
        self._acks = acks
        self._done = asyncio.Event()

    def changed(self, value: bytes) -> None:
        self._acks.add(int.from_bytes(value, "big"))

    def was_put(self) -> None:
        self._done.set()

    async def publish(self, revision: int, body: bytes) -> float:
        self._done.clear()
        self.put(CONFIG, revision.to_bytes(_REVISION_BYTES, "big") + body)
        await self._done.wait()
        return time.monotonic()


async def _start_tls(wanted: guarantees.Guarantees, connected: socket.socket, protocol: asyncio.Protocol) -> None:
    """Start TLS after the line with which the server greets a client in plain text."""
    greeting = b""
    while not greeting.endswith(b"\r\n"):
        if not (data := await asyncio.get_running_loop().sock_recv(connected, 4096)):
            raise ConnectionResetError("the NATS server closed the connection")
        greeting += data
    await wanted.start_tls(connected, protocol)


def _tls_starter(wanted: guarantees.Guarantees) -> client_group.StartTls | None:
    return functools.partial(_start_tls, wanted) if wanted.has_tls else None


async def publisher(line: program.Line) -> None:
    """Run the publisher. The arguments are the port, the number of agents, and that of any leaf nodes."""
    acks = client_group.Acks(int(sys.argv[3]))
    wanted = guarantees.Guarantees.from_environment()
    client = await client_group.reached(lambda: Publisher(acks), int(sys.argv[2]), _tls_starter(wanted))
    client.transport.write(f"SUB {PLAIN_ACK}.* {len(_PLACES) + 1}\r\n".encode())
    await client.create_bucket()
    await client.watch(f"{ACK}.>")

    async def create_mirror(site: int) -> None:
        own = await client_group.reached(Connection, int(sys.argv[2]), _tls_starter(wanted))
        with contextlib.closing(own.transport):
            await own.create_mirror(site)

    await asyncio.gather(*map(create_mirror, range(int(sys.argv[4]) if sys.argv[4:] else 0)))
    line.print_reply(ready=True)
    await client_group.publishing(line, acks, lambda revision, body: client.publish(revision, wanted.sign(body)))


async def agents(line: program.Line) -> None:
    """Run many NATS clients in this process, each in the role of one agent.

    The command-line arguments are the ports of the NATS servers, the number of the first agent, and the number of the
    last agent plus one. The agents use the ports in turn.
    """
    ports, first, last = [int(port) for port in sys.argv[2].split(",")], int(sys.argv[3]), int(sys.argv[4])
    receipts = client_group.Receipts()
    wanted = guarantees.Guarantees.from_environment()
    clients = [Agent(number, receipts, wanted.open_cache(number)) for number in range(first, last)]
    own_ports = [ports[number % len(ports)] for number in range(first, last)]
    await client_group.connect_all(list(clients), own_ports, _tls_starter(wanted))
    for start in range(0, len(clients), client_group.CONNECTING):  # each watch takes a round trip
        await asyncio.gather(*(agent.watch(CONFIG) for agent in clients[start : start + client_group.CONNECTING]))
    line.print_reply(agents=len(clients))
    await receipts.answer(line)


PARTS = {"publisher": publisher, "agents": agents}

if __name__ == "__main__":
    program.run(PARTS[sys.argv[1]])
