"""Lets the transfers of a coordinator wait for their turn. `admission.Queue` makes the decisions."""

import contextlib
from collections.abc import Callable, Iterator

import anyio

from tiercast_core.artifacts import admission
from tiercast_core.hop.artifacts import artifact_cache


class TransferSlot:
    """The position of one transfer in the queue."""

    def __init__(self) -> None:
        self._served = anyio.Event()

    @property
    def may_send(self) -> bool:
        return self._served.is_set()

    def serve(self) -> None:
        self._served.set()

    def pause(self) -> None:
        self._served = anyio.Event()

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for the turn, and return whether the transfer may send."""
        if not self.may_send:
            with anyio.move_on_after(timeout_s):
                await self._served.wait()
        return self.may_send


class TransferQueue:
    """The queue of one coordinator. A background task measures the uplink while the queue is not empty."""

    def __init__(self, spawn: artifact_cache.Spawn, limit: Callable[[], float | None]) -> None:
        """Create an empty queue. `limit` returns the configured limit of the uplink in bytes per second."""
        self._spawn, self._limit = spawn, limit
        self._queue: admission.Queue[TransferSlot] | None = None
        self._served: frozenset[TransferSlot] = frozenset()

    @contextlib.contextmanager
    def slot(self) -> Iterator[TransferSlot]:
        """Provide a turn, which enters the queue with `rank` and leaves it at the end of the block."""
        turn = TransferSlot()
        try:
            yield turn
        finally:
            self.leave(turn)

    def enqueue(self, turn: TransferSlot, rank: admission.Rank) -> None:
        """Add a transfer to the queue, or change its rank."""
        if self._queue is None:
            self._queue = admission.Queue(anyio.current_time())
            self._spawn(self._measure)
        self._queue.join(turn, rank)
        self._sync_slots(self._queue)

    def leave(self, turn: TransferSlot) -> None:
        if self._queue is not None:
            self._queue.leave(turn)
            self._sync_slots(self._queue)

    def record_sent(self, turn: TransferSlot, sent_bytes: int) -> None:
        if self._queue is not None:
            self._queue.record_sent(turn, sent_bytes)

    async def _measure(self) -> None:
        assert self._queue is not None
        try:
            while self._queue.served:
                await anyio.sleep_until(self._queue.deadline)
                self._queue.end_round(self._limit(), anyio.current_time())
                self._sync_slots(self._queue)
        finally:
            self._queue = None

    def _sync_slots(self, queue: admission.Queue[TransferSlot]) -> None:
        for turn in self._served.difference(queue.served):
            turn.pause()
        for turn in queue.served:
            turn.serve()
        self._served = frozenset(queue.served)
