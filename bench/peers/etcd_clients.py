"""Minimal etcd clients for the propagation benchmark, which use the gRPC API. Each agent watches and acknowledges
over one connection.

The publisher writes the key `config` and watches the prefix `acks/`. An agent acknowledges by writing
`acks/<agent>`. etcd commits every write durably through Raft. If thousands of writes are in progress, etcd may
respond with `too many requests`, and the client then retries the write.
"""

import asyncio
import sys
import time

from bench.peers import client_group, guarantees, http2
from bench.propagation import program

CONFIG, ACKS, ACKS_END = b"config", b"acks/", b"acks0"
_WATCH, _PUT = b"/etcdserverpb.Watch/Watch", b"/etcdserverpb.KV/Put"
_CREATED, _EVENTS, _KV, _VALUE = 3, 11, 2, 5
_REVISION_BYTES = 4


class Watching(http2.Connection):
    """A connection that watches one key or range from the moment at which it is opened."""

    def __init__(self, key: bytes, end: bytes = b"") -> None:
        super().__init__()
        self._key, self._end = key, end
        self.watching = asyncio.Event()
        self._watch = 0
        self._unconfirmed: dict[int, tuple[bytes, bytes]] = {}
        """The key and value of each unconfirmed put, by stream."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        wanted = http2.field(1, self._key) + (http2.field(2, self._end) if self._end else b"")
        self._watch = self.call(_WATCH, http2.field(1, wanted), last=False)

    def put(self, key: bytes, value: bytes) -> int:
        stream = self.call(_PUT, http2.field(1, key) + http2.field(2, value), last=True)
        self._unconfirmed[stream] = key, value
        return stream

    def ended(self, stream: int) -> None:
        refused = self._unconfirmed.pop(stream, None)
        if refused is not None:
            asyncio.get_running_loop().call_later(client_group.RETRY_S, self.put, *refused)

    def message(self, stream: int, payload: bytes) -> None:
        if stream != self._watch:
            self._unconfirmed.pop(stream, None)
            self.was_put()
            return
        for number, value in http2.fields(payload):
            if number == _CREATED:
                self.watching.set()
            elif number == _EVENTS and isinstance(value, memoryview):
                self._event(value)

    def _event(self, event: memoryview) -> None:
        for number, kv in http2.fields(event):
            if number == _KV and isinstance(kv, memoryview):
                for name, value in http2.fields(kv):
                    if name == _VALUE and isinstance(value, memoryview):
                        self.changed(value)

    def changed(self, value: memoryview) -> None:
        """Handle a change of a value in the watched range."""

    def was_put(self) -> None:
        """Handle the confirmation of a put."""


class Agent(Watching):
    def __init__(self, number: int, receipts: client_group.Receipts, cache: guarantees.Cache | None = None) -> None:
        super().__init__(CONFIG)
        self._ack = ACKS + b"%d" % number
        self._receipts, self._cache = receipts, cache

    def changed(self, value: memoryview) -> None:
        published = value[_REVISION_BYTES:]
        self._receipts.note(published if self._cache is None else self._cache.accept(bytes(published)))
        self.put(self._ack, bytes(value[:_REVISION_BYTES]))


class Publisher(Watching):
    def __init__(self, acks: client_group.Acks) -> None:
        super().__init__(ACKS, ACKS_END)
        self._acks = acks
        self._done = asyncio.Event()

    def changed(self, value: memoryview) -> None:
        self._acks.add(int.from_bytes(value, "big"))

    def was_put(self) -> None:
        self._done.set()

    async def publish(self, revision: int, body: bytes) -> float:
        self._done.clear()
        self.put(CONFIG, revision.to_bytes(_REVISION_BYTES, "big") + body)
        await self._done.wait()
        return time.monotonic()


async def publisher(line: program.Line) -> None:
    """Run the publisher. The arguments are the port and the number of agents."""
    acks = client_group.Acks(int(sys.argv[3]))
    wanted = guarantees.Guarantees.from_environment()
    start_tls = wanted.start_tls if wanted.has_tls else None
    client = await client_group.reached(lambda: Publisher(acks), int(sys.argv[2]), start_tls)
    await client.watching.wait()
    await client.publish(0, b"")
    line.print_reply(ready=True)
    await client_group.publishing(line, acks, lambda revision, body: client.publish(revision, wanted.sign(body)))


async def agents(line: program.Line) -> None:
    """Run many etcd clients in this process, each in the role of one agent.

    The command-line arguments are etcd's port, the number of the first agent, and the number of the last agent plus
    one.
    """
    port, first, last = (int(item) for item in sys.argv[2:5])
    receipts = client_group.Receipts()
    wanted = guarantees.Guarantees.from_environment()
    clients = [Agent(number, receipts, wanted.open_cache(number)) for number in range(first, last)]
    await client_group.connect_all(list(clients), [port] * len(clients), wanted.start_tls if wanted.has_tls else None)
    for agent in clients:
        await agent.watching.wait()
    line.print_reply(agents=len(clients))
    await receipts.answer(line)


PARTS = {"publisher": publisher, "agents": agents}

if __name__ == "__main__":
    program.run(PARTS[sys.argv[1]])
