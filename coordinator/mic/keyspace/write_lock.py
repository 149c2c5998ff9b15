"""A readers-writer lock for writes to users' keys.

Most writes share the lock and run concurrently. Some writes have a precondition that a store transaction cannot
express. Such a write takes the lock exclusively, and has priority over writes that arrive later.
"""

import contextlib
from collections.abc import AsyncIterator

import anyio


class WriteLock:
    """A lock that writes to users' keys hold either in shared mode (`async with lock`) or exclusively (`async with
    lock.alone()`).
    """

    def __init__(self) -> None:
        self._turn = anyio.Lock()
        self.is_exclusive = False
        """Whether a write holds the lock exclusively, or waits only for the shared holders to leave."""
        self._inside = 0
        self._left: anyio.Event | None = None

    async def __aenter__(self) -> None:
        if self._turn.locked():
            async with self._turn:
                pass
        self.enter()

    async def __aexit__(self, *_exc: object) -> None:
        self.leave()

    def enter(self) -> None:
        """Hold the lock in shared mode until `leave`. This is allowed only while `is_exclusive` is false."""
        self._inside += 1

    def leave(self) -> None:
        self._inside -= 1
        if self._left is not None:
            self._left.set()

    @contextlib.asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        """Hold the lock exclusively."""
        async with self._turn:
            self.is_exclusive = True
            try:
                while self._inside:
                    self._left = anyio.Event()
                    await self._left.wait()
                self._left = None
                yield
            finally:
                self.is_exclusive = False
