"""Runs a long computation in a thread, without holding up the event loop.

The loop gives up the interpreter lock at every system call, and a computing thread keeps it for one switch interval.
With Python's 5 ms, the loop handles only 200 events a second, which the heartbeats of a large chain alone exceed.
"""

import sys
from collections.abc import Callable
from typing import Final

import anyio.to_thread

SWITCH_INTERVAL_S: Final = 0.0002

_earlier_intervals_s: Final[list[float]] = []
"""One item for each running computation. The first is the interval that applies without any."""


async def run[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Like `anyio.to_thread.run_sync`."""
    _earlier_intervals_s.append(sys.getswitchinterval())
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    try:
        return await anyio.to_thread.run_sync(function, *arguments)
    finally:
        sys.setswitchinterval(_earlier_intervals_s.pop())
