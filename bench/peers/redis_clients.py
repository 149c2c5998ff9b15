"""Minimal Redis clients for the propagation benchmark. Each agent subscribes and acknowledges over one RESP3
connection, and the publisher stores and publishes each document.

An agent acknowledges by sending `SET ack:<agent> <revision>` and `INCR acks:<revision>` in one write. The last
agent, whose INCR returns the total number of agents, notifies the publisher.
"""

import asyncio
import sys
import time
from typing import cast

from bench.peers import client_group
from bench.propagation import program

CONFIG, DONE = b"config", b"done"
_REVISION_BYTES = 4


def command(*words: bytes) -> bytes:
    parts = [b"*%d\r\n" % len(words)]
    parts += [b"$%d\r\n%s\r\n" % (len(word), word) for word in words]
    return b"".join(parts)


class Reader(asyncio.Protocol):
    """A minimal parser for Redis's protocol RESP3. It handles push messages and integer responses, and ignores
    everything else.
    """

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._buffer = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        position = 0
        while (result := self._value(position)) is not None:
            value, position = result
            self.value(value)
        del self._buffer[:position]

    def value(self, value: object) -> None:
        """Handle one response or push message."""

    def _value(self, position: int) -> tuple[object, int] | None:
        """Parse the RESP3 value at `position` in the receive buffer. Return the value and the position after it, or
        None if the value has not arrived completely.
        """
        end = self._buffer.find(b"\r\n", position)
        if end < 0:
            return None
        kind, word, position = self._buffer[position], bytes(self._buffer[position + 1 : end]), end + 2
        match chr(kind):
            case ":":
                return int(word), position
            case "$":
                size = int(word)
                if size < 0:
                    return None, position
                return (
                    (bytes(self._buffer[position : position + size]), position + size + 2)
                    if len(self._buffer) >= position + size + 2
                    else None
                )
            case "*" | ">" | "%" | "~":
                return self._several(int(word) * (2 if kind == ord("%") else 1), position)
            case _:
                return word, position

    def _several(self, count: int, position: int) -> tuple[object, int] | None:
        values = []
        for _ in range(count):
            result = self._value(position)
            if result is None:
                return None
            value, position = result
            values.append(value)
        return values, position


class Agent(Reader):
    def __init__(self, number: int, wanted: int, receipts: client_group.Receipts) -> None:
        super().__init__()
        self._key = b"ack:%d" % number
        self._expected = wanted
        self._receipts = receipts
        self._revision = 0
        self.subscribed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(command(b"HELLO", b"3") + command(b"SUBSCRIBE", CONFIG))

    def value(self, value: object) -> None:
        if isinstance(value, int):
            if value == self._expected:
                self.transport.write(command(b"PUBLISH", DONE, b"%d" % self._revision))
        elif isinstance(value, list) and value[0] == b"message":
            self._take(value[2])
        elif isinstance(value, list) and value[0] == b"subscribe":
            self.subscribed.set()

    def _take(self, message: bytes) -> None:
        self._revision = int.from_bytes(message[:_REVISION_BYTES], "big")
        self._receipts.note(memoryview(message)[_REVISION_BYTES:])
        revision = b"%d" % self._revision
        self.transport.write(command(b"SET", self._key, revision) + command(b"INCR", b"acks:" + revision))


class Publisher(Reader):
    def __init__(self, acks: client_group.Acks) -> None:
        super().__init__()
        self._acks = acks
        self.subscribed = asyncio.Event()
        self.answered = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(command(b"HELLO", b"3") + command(b"SUBSCRIBE", DONE))

    def value(self, value: object) -> None:
        if isinstance(value, list) and value[0] == b"message":
            self._acks.add(int(value[2]), self._acks.expected)
        elif isinstance(value, list) and value[0] == b"subscribe":
            self.subscribed.set()
        elif value == b"OK":
            self.answered.set()

    async def put(self, revision: int, body: bytes) -> float:
        self.answered.clear()
        message = revision.to_bytes(_REVISION_BYTES, "big") + body
        self.transport.write(command(b"SET", CONFIG, message) + command(b"PUBLISH", CONFIG, message))
        await self.answered.wait()
        return time.monotonic()


async def publisher(line: program.Line) -> None:
    """Run the publisher. The arguments are the port and the number of agents."""
    acks = client_group.Acks(int(sys.argv[3]))
    client = await client_group.reached(lambda: Publisher(acks), int(sys.argv[2]))
    await client.subscribed.wait()
    line.print_reply(ready=True)
    await client_group.publishing(line, acks, client.put)


async def agents(line: program.Line) -> None:
    """Run many Redis clients in this process, each in the role of one agent.

    The command-line arguments are Redis's port, the number of the first agent, the number of the last agent plus
    one, and the total number of agents in all processes.
    """
    port, first, last, wanted = (int(item) for item in sys.argv[2:6])
    receipts = client_group.Receipts()
    clients = [Agent(number, wanted, receipts) for number in range(first, last)]
    await client_group.connect_all(list(clients), [port] * len(clients))
    for agent in clients:
        await agent.subscribed.wait()
    line.print_reply(agents=len(clients))
    await receipts.answer(line)


PARTS = {"publisher": publisher, "agents": agents}

if __name__ == "__main__":
    program.run(PARTS[sys.argv[1]])
