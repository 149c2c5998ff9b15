"""Aligns the periodic checks of a process, so that they share their wake-ups.

Waking an idle process costs more than most checks do. A check therefore sleeps until the next multiple of its interval
on the monotonic clock, and all checks whose intervals are multiples of each other run together.
"""

import anyio

EARLY_S = 0.005
"""A timer may fire this much too early, because the event loop rounds its times."""


def delay_s(interval_s: float) -> float:
    """Return the time until the next multiple of `interval_s` on the event loop's clock."""
    if not interval_s:
        return 0.0
    early_s = min(EARLY_S, interval_s / 10)
    return interval_s + early_s - (anyio.current_time() + early_s) % interval_s


async def sleep(interval_s: float) -> None:
    """Sleep until the next multiple of `interval_s`, which may be much sooner than `interval_s` from now."""
    await anyio.sleep(delay_s(interval_s))
