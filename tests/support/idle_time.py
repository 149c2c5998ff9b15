"""Limits how long code waits for its own timers, such as a timeout that must expire within two seconds.

A thread is idle while it neither runs nor waits for a CPU. A slow or busy machine therefore adds no idle time, and a
sleep counts in full. Waiting for another process counts too, so use these limits only for code that waits within the
test's own thread. Speed is measured in `bench/`.
"""

import contextlib
import pathlib
import time
from collections.abc import Iterator

_SCHEDULER = pathlib.Path("/proc/thread-self/schedstat")


def unqueued_s() -> float:
    """Read a monotonic clock that stands still while this thread waits for a CPU."""
    while True:
        queued_ns, now_s = _queued_ns(), time.monotonic()
        if _queued_ns() == queued_ns:  # otherwise the thread was preempted between the readings
            return now_s - queued_ns / 1e9


def _queued_ns() -> int:
    return int(_SCHEDULER.read_bytes().split()[1])


@contextlib.contextmanager
def at_most(limit_s: float) -> Iterator[None]:
    """Fail if this thread is idle for longer than `limit_s` within the context, however the context ends."""
    before_s = unqueued_s() - time.thread_time()
    try:
        yield
    finally:
        idle_s = unqueued_s() - time.thread_time() - before_s
        assert idle_s <= limit_s, f"idle for too long: {idle_s:.2f} s (limit {limit_s:g} s)"
