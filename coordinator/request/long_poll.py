"""Implements long polling, in which an API request waits until the coordinator's state changes.

All views share one counter, the index. The index increases with every change that a view could show, and keeps
increasing across a coordinator failover. Every request gets a response within `WAIT_S`, even if nothing has
changed.
"""

import anyio

from coordinator.request import context

WAIT_S = 25.0  # below the 30 s after which a request over a link times out
TERM_STEP = 10**9  # more changes than one term will see


def index(ctx: context.RequestContext) -> int:
    """Return the long-poll index, a counter that increases whenever the coordinator's state changes."""
    term = 0 if ctx.leadership is None else ctx.leadership.term
    return term * TERM_STEP + ctx.root.convergence.index + ctx.settled


async def wait_until_above(ctx: context.RequestContext, given: int, wait_s: float) -> None:
    """Block a long-poll request until the state index exceeds `given`, `wait_s` seconds have passed, or this
    coordinator steps down.
    """
    with anyio.move_on_after(min(max(wait_s, 0.0), WAIT_S)):
        while ctx.step_down_reason is None and index(ctx) <= given:
            await ctx.notifier.wait()
