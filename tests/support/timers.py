"""Lets a test decide when a timer of the event loop expires.

The test sets a timeout of several minutes, waits for its precondition, and then skips that time. However busy the
machine is, the timer cannot expire too early, and the test does not wait for it.
"""

import asyncio  # noqa: TID251 only asyncio's own loop has a clock that can be replaced

import anyio

from tiercast.common import clock


class LoopClock:
    """An `effects.Clock` whose monotonic time is that of the running event loop, and therefore follows `skip`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def monotonic(self) -> float:
        return self._loop.time()

    def wall(self) -> float:
        return clock.SystemClock().wall()


async def skip(duration_s: float) -> None:
    """Advance the event loop's clock, and return once the tasks have handled the expired timers.

    All timers of the loop advance, so the test must not have a deadline of its own around this call.
    """
    loop = asyncio.get_running_loop()
    read = loop.time
    loop.time = lambda: read() + duration_s
    await anyio.sleep(0.001)  # this timer expires after the skipped ones
    await anyio.wait_all_tasks_blocked()
