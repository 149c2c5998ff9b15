"""Aligns the periodic checks of a process, so that they share their wake-ups.

Waking an idle process costs more than most checks do. A check therefore runs at the multiples of its interval on the
monotonic clock, and all checks whose intervals are multiples of each other run together. Resuming a task or cancelling
a wait also costs more than most checks, so the functions here use the event loop's plain callbacks.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

import anyio

EARLY_S = 0.005
"""A timer may fire this much too early, because the event loop rounds its times."""


def delay_s(interval_s: float) -> float:
    """Return the time until the next multiple of `interval_s` on the event loop's clock."""
    if not interval_s:
        return 0.0
    early_s = min(EARLY_S, interval_s / 10)
    return interval_s + early_s - (asyncio.get_running_loop().time() + early_s) % interval_s


async def sleep_until_tick(interval_s: float) -> None:
    """Sleep until the next multiple of `interval_s`, which may be much sooner than `interval_s` from now."""
    await asyncio.sleep(delay_s(interval_s))


async def wait(wake: anyio.Event, timeout_s: float) -> None:
    """Wait until `wake` is set, and set it after `timeout_s`."""
    timer = asyncio.get_running_loop().call_later(timeout_s, wake.set)
    try:
        await wake.wait()
    finally:
        timer.cancel()


async def poll_until(is_due: Callable[[], object], interval_s: float, wake: anyio.Event | None = None) -> None:
    """Call `is_due` at every multiple of `interval_s`, and return when its result is true or when `wake` is set."""
    event = wake or anyio.Event()
    with poll_in_background(is_due, interval_s, event.set):
        await event.wait()


async def repeat(action: Callable[[], None], interval_s: float) -> None:
    """Call `action` at every multiple of `interval_s`, until the task is cancelled."""
    await poll_until(action, interval_s)


@contextlib.contextmanager
def poll_in_background(is_due: Callable[[], object], interval_s: float, end: Callable[[], None]) -> Iterator[None]:
    """While the block runs, call `is_due` at every multiple of `interval_s`. When its result is true, call `end`,
    which must end the block. An exception from `is_due` also ends the block, and is then raised.
    """
    loop, failures = asyncio.get_running_loop(), list[Exception]()
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        try:
            if not is_due():
                timer = loop.call_later(delay_s(interval_s), check)
                return
        except Exception as error:  # noqa: BLE001 it is raised below
            failures.append(error)
        end()

    timer = loop.call_later(delay_s(interval_s), check)
    try:
        yield
    finally:
        timer.cancel()
    if failures:
        raise failures[0]


@contextlib.contextmanager
def watch_readable(descriptor: int, read: Callable[[], bool | None]) -> Iterator[None]:
    """While the block runs, call `read` whenever `descriptor` is readable, as long as `read` returns True."""
    loop = asyncio.get_running_loop()
    loop.add_reader(descriptor, lambda: read() or loop.remove_reader(descriptor))
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
