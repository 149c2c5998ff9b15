"""The asyncio form of `closable.Watch`. It cancels its wait, so thousands of idle watches need no timers."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import Any, Self, TypeVar

from tiercast.connection.portable import closable, ownership, runtimes

_T = TypeVar("_T")


class Watch(closable.Closable, AsyncGenerator[_T, None]):
    """An asynchronous generator of changes that is also a context manager, and that any task or thread may close."""

    def __init__(self, client: object, changes: AsyncGenerator[_T, None]) -> None:
        """The generator `changes` must not wait while it is being closed."""
        self._changes = changes
        self._is_closed = False
        self._own_waits = ownership.PerProcess[dict[asyncio.Timeout, asyncio.AbstractEventLoop]](dict)
        super().__init__(client)

    @property
    def _waits(self) -> dict[asyncio.Timeout, asyncio.AbstractEventLoop]:
        return self._own_waits.get()

    @property
    def _is_open(self) -> bool:
        return not self._is_closed and getattr(self._changes, "ag_frame", None) is not None

    async def asend(self, value: None) -> _T:
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = asyncio.get_running_loop()
                if not self._is_closed:
                    return await self._changes.asend(value)
        except (TimeoutError, RuntimeError):  # `RuntimeError` if another thread is just closing the generator
            if not self._is_closed:
                raise
        finally:
            self._waits.pop(wait, None)
            if self._is_closed:
                self.close()
        raise StopAsyncIteration

    async def athrow(self, *error: Any) -> _T:  # noqa: ANN401 a generator accepts several forms
        return await self._changes.athrow(*error)

    def close(self) -> None:
        """End the watch. A loop that is waiting for changes in another task ends normally."""
        self._is_closed = True
        waits = self._waits.copy()
        for wait, loop in waits.items():
            with contextlib.suppress(RuntimeError):  # the event loop has been closed
                loop.call_soon_threadsafe(self._end_wait, wait)
        if not waits:
            with contextlib.suppress(RuntimeError):  # another thread is closing the generator too
                runtimes.run(self._changes.aclose())

    def _end_wait(self, wait: asyncio.Timeout) -> None:
        if wait in self._waits and not wait.expired():
            wait.reschedule(0)

    async def aclose(self) -> None:
        self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
