"""Runs several coroutines side by side through any runtime, without threads or tasks.

A runtime waits for one socket at a time. A single coroutine waits as it would on its own. Of several, the newest one
waits, and the sockets of the others are checked every `POLL_S`.
"""

import math
import socket
import time
import types
from collections.abc import Awaitable, Coroutine, Generator
from typing import Any, Generic, NamedTuple, TypeVar

from tiercast.connection.portable import runtimes

POLL_S = 0.02
_SHORTEST_S = 0.001  # so that a clock which is rounded passes a deadline
_T = TypeVar("_T")


class _Wait(NamedTuple):
    connection: socket.socket
    deadline: float
    write: bool


@types.coroutine
def _suspend(need: _Wait | Awaitable[Any]) -> Generator[Any, Any, Any]:
    return (yield need)


class Lanes(Generic[_T]):
    """The coroutines, and the runtime through which they must wait."""

    def __init__(self, runtime: runtimes.Runtime) -> None:
        self._runtime = runtime
        self._waits: dict[Coroutine[Any, Any, _T | None], _Wait] = {}

    async def sleep(self, duration_s: float) -> None:
        await _suspend(self._runtime.sleep(duration_s))

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        await _suspend(_Wait(connection, math.inf if timeout_s is None else time.monotonic() + timeout_s, write))

    async def run(self, lane: Coroutine[Any, Any, _T | None], error: Exception | None = None) -> _T | None:
        """Run a coroutine until it waits for a socket or ends. Return its result, or raise its error."""
        result = None
        self._waits.pop(lane, None)
        try:
            while not isinstance(need := lane.throw(error) if error else lane.send(result), _Wait):
                try:
                    result, error = await need, None
                except (OSError, UnicodeError) as failure:
                    error = failure
        except StopIteration as end:
            value: _T | None = end.value
            return value
        except BaseException:
            lane.close()
            raise
        self._waits[lane] = need
        return None

    async def advance(self, until: float) -> _T | None:
        """Continue a coroutine whose wait has ended, like `run`. Return None at the time `until`, or earlier."""
        for number, (lane, wait) in enumerate(list(self._waits.items()), 1):
            left_s, step_s = max(0.0, wait.deadline - time.monotonic()), 0.0
            if number == len(self._waits):
                step_s = min(left_s, max(_SHORTEST_S, until - time.monotonic()), math.inf if number == 1 else POLL_S)
            failure = None
            try:
                await self._runtime.wait(wait.connection, None if step_s == math.inf else step_s, write=wait.write)
            except OSError as error:
                if isinstance(error, TimeoutError) and step_s < left_s and runtimes.time_left_s(self._runtime) > 0:
                    continue
                failure = error
            return await self.run(lane, failure)
        return None

    def close(self) -> None:
        """End the unfinished coroutines, which then close their sockets."""
        while self._waits:
            self._waits.popitem()[0].close()
