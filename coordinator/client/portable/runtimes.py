"""Lets one implementation of a request serve both blocking programs and asyncio programs.

The clients are written as coroutines that wait only through a `Runtime`. The methods of `Blocking` block the thread
instead of suspending, so `run` completes such a coroutine in one step and needs no event loop.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol, TypeVar, cast

_T = TypeVar("_T")
_RECEIVE_BYTES = 64 * 1024  # for a much larger buffer, the C library maps new memory in every call


class Runtime(Protocol):
    """The operations through which a client waits."""

    async def sleep(self, duration_s: float) -> None: ...

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        """Wait until a socket is readable, or writable. Raises `TimeoutError` after `timeout_s` seconds."""

    async def resolve(self, host: str, port: int) -> Sequence[tuple[Any, ...]]:
        """Return the result of `socket.getaddrinfo` for a TCP connection."""


class Blocking:
    """The runtime of a blocking program."""

    async def sleep(self, duration_s: float) -> None:
        time.sleep(duration_s)  # noqa: ASYNC251 this runtime has no event loop

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        if hasattr(select, "poll"):
            poller = select.poll()
            poller.register(connection, select.POLLOUT if write else select.POLLIN)
            is_ready = bool(poller.poll(None if timeout_s is None else 1000 * max(0.0, timeout_s)))
        else:  # Windows reports a failed connection only in the third list
            wanted = ([], [connection], [connection]) if write else ([connection], [], [])
            is_ready = any(select.select(*wanted, timeout_s))
        if not is_ready:
            raise TimeoutError("timed out")

    async def resolve(self, host: str, port: int) -> Sequence[tuple[Any, ...]]:
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)


BLOCKING = Blocking()


def run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Return the result of a coroutine that waits only through `BLOCKING`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("_T", end.value)
    coroutine.close()
    raise AssertionError("a blocking call has tried to wait for an event loop")


async def send_all(runtime: Runtime, connection: socket.socket, data: bytes, timeout_s: float | None) -> None:
    """Send data through a non-blocking socket. Raises `OSError` on failure."""
    remaining = memoryview(data)
    while remaining:
        try:
            remaining = remaining[connection.send(remaining) :]
        except BlockingIOError:
            await runtime.wait(connection, timeout_s, write=True)


async def receive(runtime: Runtime, connection: socket.socket, timeout_s: float | None) -> bytes:
    """Return the next bytes from a non-blocking socket, or no bytes at its end. Raises `OSError` on failure."""
    while True:
        await runtime.wait(connection, timeout_s)
        try:
            return connection.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            continue
