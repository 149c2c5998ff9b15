"""Long polling: one index for all views, and a limit for every wait.

Law: the index rises with every change that a view could show, also across a change of MIC; every request is answered
within `WAIT_S`, changed or not.
"""

import anyio

from coordinator.mic.request import context

WAIT_S = 25.0  # below the 30 s after which a request over a link times out
TERM_STEP = 10**9  # more changes than one term will see


def index(ctx: context.RequestContext) -> int:
    """The index of the present state."""
    term = 0 if ctx.office is None else ctx.office.term
    return term * TERM_STEP + ctx.master.convergence.index + ctx.settled


async def until_above(ctx: context.RequestContext, given: int, wait_s: float) -> None:
    """Return once the index is above `given`, after `wait_s`, or when this MIC ends."""
    with anyio.move_on_after(min(max(wait_s, 0.0), WAIT_S)):
        while ctx.step_down_reason is None and index(ctx) <= given:
            await ctx.notifier.wait()
