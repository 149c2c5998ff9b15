"""Runs blocking disk operations on one thread, outside the event loop.

Invariants:

- Operations run in the order in which they were submitted.
- An exception in an operation is passed to the caller.
"""

import asyncio
import queue
import threading
from collections.abc import Callable
from typing import Any


class Worker:
    """A thread with a queue of disk operations. An executor is not used, because it makes a short operation (a
    tenth of a millisecond) twice as expensive.
    """

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._acts: queue.SimpleQueue[tuple[asyncio.Future[Any], Callable[[], Any]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    def submit[T](self, act: Callable[[], T]) -> asyncio.Future[T]:
        """Start `act` in the thread and return a future for its result."""
        done: asyncio.Future[T] = self._loop.create_future()
        self._acts.put((done, act))
        return done

    async def run[T](self, act: Callable[[], T]) -> T:
        """Run `act` in the thread and wait for its result. If the waiting task is cancelled, `act` keeps running."""
        return await self.submit(act)

    async def close(self) -> None:
        """Wait until all queued operations are done, and then stop the thread."""
        await self.run(lambda: None)
        self._acts.put(None)
        self._thread.join()

    def _work(self) -> None:
        while (request := self._acts.get()) is not None:
            done, act = request
            try:
                result = act()
            except BaseException as error:  # noqa: BLE001 the waiting caller gets it
                self._loop.call_soon_threadsafe(_fail, done, error)
            else:
                self._loop.call_soon_threadsafe(_finish, done, result)


def _finish[T](done: asyncio.Future[T], result: T) -> None:
    if not done.done():
        done.set_result(result)


def _fail(done: asyncio.Future[Any], error: BaseException) -> None:
    if not done.done():
        done.set_exception(error)
