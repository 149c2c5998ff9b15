"""Runs the background controllers of the coordinator, with common wake-up and error handling."""

from collections.abc import Awaitable, Callable

import anyio
import msgspec

from coordinator.request import context
from tiercast import errors
from tiercast_core.host import logs

RETRY_S = 1.0  # after an error; a store that stays unavailable makes the coordinator step down

_LOG = logs.Log("mic")


class Controller(msgspec.Struct, frozen=True):
    """A background task that repeatedly compares the actual state with the desired state, and corrects any
    difference.
    """

    name: str
    reconcile: Callable[[context.RequestContext], Awaitable[float | None]]
    """Runs one pass, and returns the seconds until the next pass, or None if there is no work until the state
    changes.
    """
    wakes_on_change: bool = False
    """Whether `Notifier.notify` starts the controller's next pass early."""
    wakes_on_progress: bool = False
    """Whether each report from a server wakes the controller when the controller is idle."""
    needs_writable: bool = True
    """Whether the controller is idle while the coordinator may not write to the store."""


async def run(ctx: context.RequestContext, controller: Controller) -> None:
    """Run a controller until cancelled."""
    while True:
        changed, delay_s = ctx.notifier.next_change(), None  # before the run, so that no change is missed
        if ctx.is_writable or not controller.needs_writable:
            try:
                delay_s = await controller.reconcile(ctx)
            except errors.TiercastError as problem:
                _LOG.warning("controller failed and will retry", controller=controller.name, reason=problem.message)
                await anyio.sleep(RETRY_S)
                continue
        if delay_s is None and controller.wakes_on_progress:
            await ctx.notifier.wait()
        elif delay_s is None or controller.wakes_on_change:
            with anyio.move_on_after(delay_s):
                await changed.wait()
        else:
            await anyio.sleep(delay_s)
