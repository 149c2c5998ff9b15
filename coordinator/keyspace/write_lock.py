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
        self._writes: dict[object, Sequence[commands.Operation]] = {}
        """The operations of the shared holders that a new hold may have to wait for, by their tickets."""
        self._awaited: dict[object, anyio.Event] = {}

    async def _wait_for_turn(self) -> None:
        if self._turn.locked():
            async with self._turn:
                pass

    async def __aenter__(self) -> None:
        await self._wait_for_turn()
        self._inside += 1

    async def __aexit__(self, *_exc: object) -> None:
        self.leave()

    async def enter_for(self, operations: Sequence[commands.Operation]) -> object:
        """Wait until no hold blocks the operations, and then `enter`."""
        await self._wait_for_turn()
        while self.holds and (hold := next((one for one in self.holds if one.blocks(operations)), None)):
            await hold.ended.wait()
            await self._wait_for_turn()
        return self.enter(operations)

    @contextlib.asynccontextmanager
    async def hold(self, prefix: bytes) -> AsyncIterator[Hold]:
        """Wait for the writes in progress to the keys with a prefix, and keep later ones away from those keys."""
        while other := next((one for one in self.holds if one.blocks([commands.delete_prefix(prefix)])), None):
            await other.ended.wait()
        self.holds.append(hold := Hold(prefix))
        try:
            for ticket in [ticket for ticket, operations in self._writes.items() if hold.blocks(operations)]:
                if ticket in self._writes:
                    await self._awaited.setdefault(ticket, anyio.Event()).wait()
            async with self._turn:  # an exclusive write in progress may change any key
                hold.is_broken = False
            yield hold
        finally:
            self.holds.remove(hold)
            hold.ended.set()

    def enter(self, operations: Sequence[commands.Operation]) -> object:
        """Hold the lock in shared mode, and return the ticket for `leave`. This is allowed only while `is_exclusive` is
        false and no hold blocks the operations.
        """
        self._inside += 1
        self._writes[ticket := object()] = operations
        return ticket

    def leave(self, ticket: object = None) -> None:
        self._inside -= 1
        self._writes.pop(ticket, None)
        if ticket in self._awaited:
            self._awaited.pop(ticket).set()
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
