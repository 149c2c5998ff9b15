"""A readers-writer lock for writes to users' keys.

Most writes share the lock and run concurrently. Some writes have a precondition that a store transaction cannot
express. Such a write takes the lock exclusively, and has priority over writes that arrive later. If the
precondition concerns one folder, the write instead holds that folder, so that only the writes to that folder wait.
"""

import contextlib
from collections.abc import AsyncIterator, Sequence

import anyio

from coordinator.store import commands


class Hold:
    """One transaction's claim on the keys with a prefix."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.ended = anyio.Event()
        self.is_broken = False
        """Whether an exclusive write, which cannot wait for the hold, may have changed one of the keys."""

    def blocks(self, operations: Sequence[commands.Operation]) -> bool:
        return any(
            one.key.startswith(self.prefix) or (isinstance(one, commands.Delete) and one.key < self.prefix < one.end)
            for one in operations
            if not isinstance(one, commands.Range)
        )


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
        self.holds: list[Hold] = []

    async def __aenter__(self) -> None:
        if self._turn.locked():
            async with self._turn:
                pass
        self.enter()

    async def __aexit__(self, *_exc: object) -> None:
        self.leave()

    async def enter_for(self, operations: Sequence[commands.Operation]) -> None:
        """Wait until no hold blocks the operations, and then hold the lock in shared mode until `leave`."""
        await self.__aenter__()
        while self.holds and (hold := next((one for one in self.holds if one.blocks(operations)), None)):
            self.leave()
            await hold.ended.wait()
            await self.__aenter__()

    @contextlib.asynccontextmanager
    async def hold(self, prefix: bytes) -> AsyncIterator[Hold]:
        """Wait for the writes in progress, and keep later ones away from the keys with a prefix."""
        while other := next((one for one in self.holds if one.blocks([commands.delete_prefix(prefix)])), None):
            await other.ended.wait()
        self.holds.append(hold := Hold(prefix))
        try:
            async with self.exclusive():
                hold.is_broken = False
            yield hold
        finally:
            self.holds.remove(hold)
            hold.ended.set()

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
