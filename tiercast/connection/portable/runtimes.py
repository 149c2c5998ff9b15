"""Lets one implementation of a request serve both blocking programs and asyncio programs.

The clients are written as coroutines that wait only through a `Runtime`. The methods of `Blocking` block the thread
instead of suspending, so `run` completes such a coroutine in one step and needs no event loop.
"""

from __future__ import annotations

import contextlib
import math
import select
import socket
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol, TypeVar, cast

from . import ownership, threads

INTERRUPT_S = 0.5  # the longest time until a blocking wait notices `Limited.interrupt`
_T = TypeVar("_T")
_RECEIVE_BYTES = 64 * 1024  # for a much larger buffer, the C library maps new memory in every call


class Runtime(Protocol):
    """The operations through which a client waits."""

    async def sleep(self, duration_s: float) -> None: ...

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        """Wait until a socket is readable, or writable. Raises `TimeoutError` after `timeout_s` seconds."""


class Blocking:
    """The runtime of a blocking program."""

    async def sleep(self, duration_s: float) -> None:
        time.sleep(duration_s)  # noqa: ASYNC251 this runtime has no event loop

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        owner = ownership.Owner()
        if hasattr(select, "poll"):
            poller = select.poll()
            poller.register(connection, select.POLLOUT if write else select.POLLIN)
            is_ready = bool(poller.poll(None if timeout_s is None else 1000 * max(0.0, timeout_s)))
        else:  # Windows reports a failed connection only in the third list
            wanted = ([], [connection], [connection]) if write else ([connection], [], [])
            is_ready = any(select.select(*wanted, timeout_s))
        if owner.is_inherited:  # under gevent, a waiting call survives a fork
            raise ConnectionError("the connection belongs to another process")
        if not is_ready:
            raise TimeoutError("timed out")


BLOCKING = Blocking()


class Interrupted(BaseException):
    """A `Limited` runtime has ended a wait. Like a cancellation in asyncio, it passes the handlers of errors."""


class Limited:
    """A runtime whose waits raise `Interrupted` after `limit_s` seconds, or after `interrupt` has been called.

    A wait for a socket that reaches the limit raises `TimeoutError` instead, so that the caller notes the silent server
    and tries another one first in its next call.
    """

    def __init__(self, runtime: Runtime, limit_s: float = math.inf) -> None:
        self.runtime = runtime
        self.deadline = time.monotonic() + limit_s
        self.is_interrupted = False
        self.wake: Callable[[], None] | None = None

    def interrupt(self) -> None:
        """End the current blocking wait and all later ones. Any thread or a signal handler may call this method."""
        self.is_interrupted = True
        if wake := self.wake:
            wake()

    async def sleep(self, duration_s: float) -> None:
        while duration_s > 0:
            await self.runtime.sleep(step_s := allow_wait(self, duration_s))
            duration_s -= step_s

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        left_s = math.inf if timeout_s is None else timeout_s
        while (step_s := allow_wait(self, left_s)) < left_s:
            try:
                return await self.runtime.wait(connection, step_s, write=write)
            except TimeoutError:
                if time_left_s(self) <= 0:
                    raise
            left_s -= step_s
        return await self.runtime.wait(connection, left_s, write=write)


def is_blocking(runtime: Runtime) -> bool:
    """Return whether a runtime's waits block the thread."""
    return is_blocking(runtime.runtime) if isinstance(runtime, Limited) else runtime is BLOCKING


def time_left_s(runtime: Runtime) -> float:
    """Return the time until a runtime's limit."""
    return runtime.deadline - time.monotonic() if isinstance(runtime, Limited) else math.inf


def allow_wait(runtime: Runtime, wait_s: float, wake: Callable[[], None] | None = None) -> float:
    """Return how much of a wait may pass before the caller must ask again. Raises `Interrupted` if none may. A wait
    that `wake` can end needs no short steps, because `Limited.interrupt` calls that function.
    """
    if not isinstance(runtime, Limited):
        return wait_s
    runtime.wake = wake or runtime.wake  # before the check, so that no interruption is missed
    if runtime.is_interrupted or (left_s := time_left_s(runtime)) <= 0:
        raise Interrupted
    # A task is cancelled instead of interrupted, and short waits would keep its connection from sending pings.
    return min(wait_s, left_s, INTERRUPT_S if wake is None and is_blocking(runtime) else math.inf)


def run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Return the result of a coroutine that waits only through `BLOCKING`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("_T", end.value)
    coroutine.close()
    raise AssertionError("a blocking call has tried to wait for an event loop")


async def resolve(runtime: Runtime, host: str, port: int) -> Sequence[tuple[Any, ...]]:
    """Return the result of `socket.getaddrinfo` for a TCP connection.

    A thread looks a name up while the caller waits for a socket, so a silent DNS server is like any silent server.
    """
    with contextlib.suppress(socket.gaierror):
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    results: list[Sequence[tuple[Any, ...]] | Exception] = []
    waiting, waking = map(ownership.register, socket.socketpair())

    def look_up() -> None:
        try:
            results.append(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except Exception as error:  # noqa: BLE001 the caller raises it
            results.append(error)
        with contextlib.suppress(OSError), waking:
            waking.shutdown(socket.SHUT_WR)  # a forked process may have a copy of the socket

    with waiting:
        if not threads.start_optional("connect", look_up):
            look_up()
        while not results:
            await runtime.wait(waiting, None)
    if isinstance(results[0], Exception):
        raise results[0]
    return results[0]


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
