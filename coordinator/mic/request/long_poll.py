"""Implements long polling with a single index for all views.

The index increases with every change that a view could show, including across a coordinator failover. Every
request gets a response within `WAIT_S`, even if nothing has changed.
"""

import anyio

from coordinator.mic.request import context

WAIT_S = 25.0  # below the 30 s after which a request over a link times out
TERM_STEP = 10**9  # more changes than one term will see


def index(ctx: context.RequestContext) -> int:
    """Return the index of the current state."""
    term = 0 if ctx.office is None else ctx.office.term
    return term * TERM_STEP + ctx.master.convergence.index + ctx.settled


async def until_above(ctx: context.RequestContext, given: int, wait_s: float) -> None:
    """Wait until the index exceeds `given`, `wait_s` has passed, or this coordinator stops."""
    with anyio.move_on_after(min(max(wait_s, 0.0), WAIT_S)):
        while ctx.step_down_reason is None and index(ctx) <= given:
            await ctx.notifier.wait()
