"""Carries large messages over a stream without delaying other traffic on the same line.

A message is sent in chunks, and the receiver acknowledges each chunk. `propagation.outbox.window` limits the chunks in
flight. A receiver enforces a bandwidth limit by delaying its acknowledgements.
"""

import asyncio
import collections
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable

import anyio
import anyio.abc
import msgspec

from tiercast import errors
from tiercast_core.hop import link, streams
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.outbox import messages, window

KEEPALIVE_S = streams.OUTBOX.silent_s / 3
PARENT_CHECK_S = 2.0
UNREAD_MESSAGES, UNREAD_BYTES = 64, 4 * messages.MESSAGE_BYTES
FAILURES = (errors.TiercastError, OSError, msgspec.DecodeError)

_PART, _END, _ACK, _KEEPALIVE, _REFUSAL = b"P", b"E", b"A", b"K", b"R"


class SharedWindow:
    """Lets several pipes take turns within one window."""

    def __init__(self) -> None:
        self.window = window.Window()
        self.turn = asyncio.Lock()
        self.freed = asyncio.Event()
        self.pipes = 0


async def _no_pacing(_size_bytes: int) -> None:
    pass


class Pipe:
    """One end of a connection. Only one task at a time may send, and only one may receive."""

    def __init__(self, stream: streams.Stream, line: SharedWindow) -> None:
        self.peer = stream.peer
        self.pace: Callable[[int], Awaitable[None]] = _no_pacing
        """Waits until the bandwidth limit allows this many more bytes from the peer."""
        self._stream, self._line = stream, line
        self._unacknowledged: collections.deque[window.UnackedChunk] = collections.deque()
        self._received: asyncio.Queue[bytes] = asyncio.Queue()
        self._unread_bytes = 0

    async def send(self, message: bytes) -> None:
        line, offset = self._line, 0
        while offset < len(message):
            async with line.turn:
                while not line.window.is_open:
                    line.freed.clear()
                    await line.freed.wait()
                chunk = message[offset : offset + line.window.chunk_bytes]
                self._unacknowledged.append(line.window.send(len(chunk), anyio.current_time()))
            offset += len(chunk)
            await self._stream.send((_PART if offset < len(message) else _END) + chunk)

    async def receive(self) -> bytes:
        message = await self._received.get()
        self._unread_bytes -= len(message)
        return message

    async def read(self) -> None:
        """Receive chunks and acknowledgements until the connection fails, and raise the reason."""
        parts: list[bytes] = []
        while True:
            frame = await self._stream.receive()
            kind = frame[:1]
            if kind == _ACK and self._unacknowledged:
                self._line.window.acknowledge(self._unacknowledged.popleft(), anyio.current_time())
                self._line.freed.set()
            elif kind == _REFUSAL:
                raise errors.RefusedError(frame[1:300].decode(errors="replace"))
            elif kind in {_PART, _END} and frame[1:]:
                parts.append(frame[1:])
                self._unread_bytes += len(parts[-1])
                if self._unread_bytes > UNREAD_BYTES or self._received.qsize() > UNREAD_MESSAGES:
                    raise errors.ProtocolError("the peer has sent too much without waiting for a response")
                await self.pace(len(frame))
                await self._stream.send(_ACK)
                if kind == _END:
                    self._received.put_nowait(b"".join(parts))
                    parts.clear()

    async def keep_alive(self) -> None:
        while True:
            await anyio.sleep(KEEPALIVE_S)
            await self._stream.send(_KEEPALIVE)

    def release(self) -> None:
        """Give this pipe's part of the window back."""
        for chunk in self._unacknowledged:
            self._line.window.forget(chunk)
        self._line.freed.set()
        self._line.pipes -= 1
        if not self._line.pipes:  # the next connection may take another route
            self._line.window = window.Window()


@contextlib.asynccontextmanager
async def background_task_group() -> AsyncIterator[anyio.abc.TaskGroup]:
    """Run background tasks until the block ends, and raise the first failure as a plain exception."""
    try:
        async with anyio.create_task_group() as group:
            yield group
            group.cancel_scope.cancel()
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None


@contextlib.asynccontextmanager
async def _open_pipe(stream: streams.Stream, line: SharedWindow) -> AsyncIterator[Pipe]:
    pipe = Pipe(stream, line)
    line.pipes += 1
    try:
        async with background_task_group() as group:
            group.start_soon(pipe.read)
            group.start_soon(pipe.keep_alive)
            yield pipe
    finally:
        pipe.release()


@contextlib.asynccontextmanager
async def accept(connected: socket.socket, until: float, own: link.LocalCredentials) -> AsyncIterator[Pipe]:
    """Accept a connection. If the block raises a `TiercastError`, the reason is sent to the peer."""
    stream = await streams.accept(connected, until, own, streams.OUTBOX)
    try:
        async with _open_pipe(stream, SharedWindow()) as pipe:
            yield pipe
    except errors.TiercastError as error:
        await stream.send(_REFUSAL + error.message.encode())
        with anyio.move_on_after(PARENT_CHECK_S):
            while True:  # the peer closes first, so that it gets the reason
                await stream.receive()
        raise
    finally:
        stream.abort()


@contextlib.asynccontextmanager
async def dial(
    address: streams.Address,
    own: link.LocalCredentials,
    local_address: str | None,
    line: SharedWindow,
    parents: Callable[[], parent_search.StreamSources],
) -> AsyncIterator[Pipe]:
    """Connect to a parent. The block fails with `UnreachableError` when `parents` comes to prefer another one, because
    the configuration's connection notices a dead parent much sooner than this one.
    """
    before = parents()

    async def follow_parent() -> None:
        while (now := parents()) == before or now.preferred[:1] == (address,):  # noqa: ASYNC110 there is no event
            await anyio.sleep(PARENT_CHECK_S)
        raise errors.UnreachableError("the parent has changed")

    stream = await streams.dial(*address, own, local_address, streams.OUTBOX)
    try:
        async with _open_pipe(stream, line) as pipe, background_task_group() as group:
            group.start_soon(follow_parent)
            yield pipe
    finally:
        stream.abort()
