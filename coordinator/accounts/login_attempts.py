"""Saves the counts of failed logins in the store, so that a coordinator failover does not reset the limits.

The counts are stored as one small value, in which each list has at most `login_limits.KEPT_MOST` entries. The value is
written shortly after a failed attempt, and the write never delays a request. A failover can therefore lose the attempts
of the last `KEEP_S` seconds.
"""

import anyio
import msgspec

from coordinator.auth import login_limits
from coordinator.request import context
from coordinator.state import keys, records
from coordinator.store import commands
from tiercast.common import redaction
from tiercast_core.host import logs

KEEP_S = 2.0

_LOG = logs.Log("mic")


async def load(ctx: context.RequestContext) -> None:
    """Load the login attempts that the previous leader saved. Errors of the store are passed on to the caller."""
    item = await ctx.store.get(keys.TRIES)
    if item is None:
        return
    try:
        saved = records.TRIED.decode(item.value)
    except msgspec.DecodeError as error:  # not a reason to fail the start: `store check` reports it
        _LOG.warning("could not load the saved login attempts", reason=redaction.reason(error))
        return
    now, ago_s = ctx.clock.monotonic(), ctx.clock.wall() - saved.wall
    ctx.password_workers.tries.restore(login_limits.SavedLimits(saved.spent, saved.entered), now, ago_s)


class _SaveSchedule:
    """Remembers how many login attempts had been counted at the last save, and when the next save is due."""

    marks = 0
    due: float | None = None
    """When the next save is due, in event loop time. `save` is also called earlier, for example after a
    failed login.
    """


async def save(ctx: context.RequestContext) -> float:
    """Save the login attempts if there are new ones, and return the seconds until the next check."""
    saved, marks = ctx.component(_SaveSchedule), ctx.password_workers.tries.marks
    now = anyio.current_time()
    if saved.due is None:
        saved.due = now + KEEP_S
    if now < saved.due:
        return saved.due - now
    saved.due = now + KEEP_S
    if marks != saved.marks:
        await _write(ctx)
        saved.marks = marks
    return KEEP_S


async def _write(ctx: context.RequestContext) -> None:
    counts = ctx.password_workers.tries.snapshot(ctx.clock.monotonic())
    put = commands.put(
        keys.TRIES,
        msgspec.msgpack.encode(records.LoginAttempts(ctx.clock.wall(), counts.spent, counts.entered)),
    )
    async with ctx.write_lock:
        await ctx.commit(context.Change((put,), ctx.state))
