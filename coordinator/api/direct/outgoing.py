"""Writes the frames of one direct connection, and gives the connection its share of the event loop."""

import asyncio
import collections
from collections.abc import Callable

from coordinator.api.etcd import budgets
from tiercast.api import frames

TURNS = 64  # requests and batches of one connection in one iteration of the event loop: a few milliseconds
COMBINED = 16  # frames in one write, so that the client starts while the coordinator prepares further ones
FLUSH_BYTES = 64 * 1024


class Outgoing:
    """Writes the first frame of an iteration of the event loop at once, and combines the others into few writes. Tasks
    wait for a turn before they produce a response, so a client that does not read causes no further work and no growing
    buffer.
    """

    def __init__(
        self, transport: asyncio.Transport, budget: budgets.PortMemoryBudget, on_iteration: Callable[[], None]
    ) -> None:
        """`on_iteration` is called after an iteration in which the connection was active."""
        self._transport, self._on_iteration = transport, on_iteration
        self._loop = asyncio.get_running_loop()
        self._unsent = bytearray()
        self._queue: collections.deque[asyncio.Future[None]] = collections.deque()
        self._combined = 0
        self._turns = TURNS
        self._is_scheduled = False
        self.blocked_since: float | None = None
        """Since when the client has not been reading, or None if it reads."""
        self.share = budgets.ConnectionShare(budget)
        self._buffered = budgets.MessageReservation(self.share)
        self._reserving = asyncio.Lock()
        self._progressed_at = 0.0

    def send(self, frame: frames.FromServer) -> None:
        self._unsent += frames.encode(frame)
        self._combined += 1
        if not self._is_scheduled or self._combined >= COMBINED or len(self._unsent) >= FLUSH_BYTES:
            self.flush()
            self.schedule()

    def flush(self) -> None:
        data, self._unsent, self._combined = self._unsent, bytearray(), 0
        if data and not self._transport.is_closing():
            self._transport.write(data)
            if self.blocked_since is not None:
                self._buffered.set(self._buffered.size_bytes + len(data))

    def unblock(self) -> None:
        """Continue after the client has read its responses, or after the connection has ended."""
        self.blocked_since = None
        self._buffered.release()
        self.schedule()

    def measure_stall_s(self, now: float) -> float:
        """Return how long the client has read nothing. This also returns the bytes that it has read to the budget."""
        if self.blocked_since is None:
            return 0.0
        if (size_bytes := self._transport.get_write_buffer_size()) < self._buffered.size_bytes:
            self._progressed_at = now
        self._buffered.set(size_bytes)
        return now - max(self.blocked_since, self._progressed_at)

    async def reserve(self, claim: budgets.MessageReservation, size_bytes: int) -> None:
        """Wait until `claim` holds room for a response. The caller must release the claim, even after a
        cancellation.
        """
        async with self._reserving:  # the port's queue then has one entry for each connection
            granted = asyncio.Event()
            claim.wait(size_bytes, granted.set)
            await granted.wait()

    async def take_turn(self) -> None:
        """Wait until the connection may produce another response."""
        if self._turns and not self._queue and self.blocked_since is None:
            self._turns -= 1
            return
        while True:
            self._queue.append(turn := self._loop.create_future())
            self.schedule()
            await turn
            if self.blocked_since is None:
                return

    def schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._end_iteration)

    def _end_iteration(self) -> None:
        self._is_scheduled = False
        self.flush()
        self._turns = TURNS
        if self.blocked_since is not None:
            return
        while self._queue and self._turns:
            if not (turn := self._queue.popleft()).done():
                turn.set_result(None)
                self._turns -= 1
        if self._queue:
            self.schedule()
        self._on_iteration()
