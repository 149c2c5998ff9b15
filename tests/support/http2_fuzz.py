"""Sends random conversations, valid and damaged, to the etcd port's HTTP/2 server.

Invariants: the server raises no exception and sends only valid frames. In a valid conversation, it respects the
windows and completes every response. After the connection has closed, the server holds no call and no budget.
"""

import asyncio  # noqa: TID251 the server is an asyncio protocol
import collections
import random
import struct

from coordinator.api.etcd import http2
from coordinator.api.etcd.http2 import encode_frame
from tests.support import conditions, http2_client

PATHS = ("/t/Read", "/t/Write", "/t/Stream", "/t/Hang", "/t/None", "/grpc.health.v1.Health/Watch")
SIZES = (0, 1, 100, 4091, 4097, 16_375, 16_385, 65_535, 200_000)
NUMBERS = (0, 1, 2, 16_383, 65_535, 2**24, 2**31 - 1, 2**31, 2**32 - 1)
HEADERS = (
    {"token": "wrong"}, {"grpc_timeout": "1n"}, {"grpc_timeout": "1H"}, {"grpc_timeout": "soon"}, {"te": "gzip"},
    {"grpc_encoding": "gzip"}, {"content_type": "text/plain"}, {"content_length": "10"}, {"Upper": "a"},
    {":method": "GET"},
)  # fmt: skip


class Conversation:
    def __init__(self, source, port):
        self.source = source
        self.client = http2_client.Client(port, source.choice((0, 1000, 65_535, 2**20)))
        self.streams, self.expected = [], {}

    def valid_step(self):
        source, client = self.source, self.client
        match source.randrange(7):
            case 0 | 1 | 2:
                size = source.choice(SIZES)
                self.streams.append(
                    client.open(
                        source.choice(("/t/Read", "/t/Stream")),
                        http2_client.message(size, source.choice(SIZES[:5])),
                    )
                )
                self.expected[self.streams[-1]] = size
            case 3:
                client.grant(source.choice((0, *self.streams)), source.choice(SIZES[1:]))
            case 4 if self.streams:
                self.expected.pop(number := source.choice(self.streams), None)
                client.send(encode_frame(http2.RST_STREAM, 0, number, bytes(4)))
            case 5:
                client.empty_socket(source.choice(SIZES))
            case _:
                client.send(encode_frame(source.choice((http2.PING, 0x42)), 0, 0, bytes(8)))

    def invalid_step(self):
        source, client = self.source, self.client
        client.checks_windows = False
        number = source.choice(self.streams[-3:] * 4 + [0, 0, 2, 2**31 - 1])
        if source.random() < 0.5:
            body = source.choice((None, self._damaged(http2_client.message(source.choice(SIZES), 20))))
            self.streams.append(
                client.open(source.choice(PATHS), body, last=source.random() < 0.5, **source.choice(({}, *HEADERS)))
            )
            return
        kind = source.randrange(11)
        payloads = {
            http2.DATA: http2_client.message(source.choice(SIZES))[: source.randrange(1, 30)],
            http2.HEADERS: client.encoder.encode(source.choice(([("a", "b")], http2_client.request_headers("/t/Read"))))
            if kind == http2.HEADERS
            else b"",
            http2.SETTINGS: struct.pack(">HI", source.randrange(8), source.choice(NUMBERS)),
        }
        payload = payloads.get(kind, struct.pack(">I", source.choice(NUMBERS)) + bytes(source.choice((0, 0, 0, 1, 4))))
        data = encode_frame(kind, source.choice((0, 0, 1, 4, 5, source.randrange(64))), number, payload)
        data = self._damaged(data) if source.random() < 0.3 else data
        cut = source.randrange(len(data))
        client.send(data[:cut])
        client.send(data[cut:])

    def _damaged(self, data):
        data = bytearray(data)
        for _ in range(self.source.randrange(3)):
            data[self.source.randrange(len(data))] = self.source.choice((0, 1, 255, self.source.randrange(256)))
        return bytes(data)

    async def complete(self):
        """Open all windows, and check that every call which was not cancelled gets its whole response."""
        client = self.client
        client.empty_socket()
        for number in (0, *self.expected):
            client.grant(number, 2**30)
        await conditions.eventually(lambda: self.expected.keys() <= client.ended, pause_s=0.001)
        for number, size in self.expected.items():
            data = client.data[number]
            assert (client.status(number), int.from_bytes(data[1:5])) == ("0", len(data) - 5)
            assert size <= len(data) - 5 <= size + 4
        assert client.goaway is None


async def play(seed, conversations):
    """Play conversations, and count how they ended."""
    source, port, problems = random.Random(seed), http2_client.Port(), []
    loop, endings, tasks = asyncio.get_running_loop(), collections.Counter(), set()
    port.http2.responses.connection_bytes = 500_000
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _loop, context: problems.append(context))
    try:
        for _ in range(conversations):
            conversation, damage = Conversation(source, port), source.choice((0, 0.2, 0.8))
            for _ in range(source.randrange(1, 25)):
                (conversation.invalid_step if source.random() < damage else conversation.valid_step)()
                tasks.update(port.http2.calls.values())
                for _ in range(source.randrange(3)):
                    await asyncio.sleep(0)
            if not damage:
                await conversation.complete()
            await http2_client.settle()
            client = conversation.client
            assert "2" not in map(client.status, client.headers), "a handler has crashed"
            endings["valid" if not damage else "survived" if client.goaway is None else client.goaway.name] += 1
            client.close()
            await conditions.eventually(lambda: not port.http2.calls and not port.http2.connections, pause_s=0.001)
            assert (
                port.http2.requests.held_bytes,
                port.http2.responses.held_bytes,
                port.http2.responses.waiting,
            ) == (0, 0, {})
            assert problems + [task for task in tasks if not task.cancelled() and task.exception()] == []
            tasks.clear()
    finally:
        loop.set_exception_handler(handler)
    return endings
