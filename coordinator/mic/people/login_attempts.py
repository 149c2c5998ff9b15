"""Saves the counts of failed logins in the store, so that a coordinator failover does not reset the limits.

The counts are one small value that is written shortly after a failed attempt and never delays a request. The next
leader knows all attempts except those of the last `KEEP_S` seconds, up to `login_limits.KEPT_MOST` entries.
"""

import anyio
import msgspec

from coordinator import errors
from coordinator.domains import login_limits
from coordinator.host import logs
from coordinator.mic.request import context
from coordinator.mic.state import keys, records
from coordinator.store import commands
from coordinator.support import redaction

KEEP_S = 2.0

_LOG = logs.Log("mic")


async def recall(ctx: context.RequestContext) -> None:
    """Load the login attempts that the previous leader saved. Raises the errors of the store."""
    item = await ctx.store.get(keys.TRIES)
    if item is None:
        return
    try:
        kept = records.TRIED.decode(item.value)
    except msgspec.DecodeError as wrong:  # not a reason to fail the start: `store check` reports it
        _LOG.warning("could not load the saved login attempts", reason=redaction.reason(wrong))
        return
    now, ago_s = ctx.clock.monotonic(), ctx.clock.wall() - kept.wall
    ctx.password_workers.tries.restore(login_limits.Kept(kept.spent, kept.entered), now, ago_s)


async def keep(ctx: context.RequestContext) -> None:
    """Save the login attempts for as long as this coordinator is the leader."""
    written = ctx.password_workers.tries.marks
    while ctx.office is not None and ctx.step_down_reason is None:
        await anyio.sleep(KEEP_S)
        marks = ctx.password_workers.tries.marks
        if marks == written or ctx.recovery:
            continue
        try:
            await _write(ctx)
            written = marks
        except errors.TiercastError as problem:
            _LOG.warning("could not save the login attempts", reason=problem.message)


async def _write(ctx: context.RequestContext) -> None:
    held = ctx.password_workers.tries.kept(ctx.clock.monotonic())
    put = commands.put(
        keys.TRIES, msgspec.msgpack.encode(records.Tried(ctx.clock.wall(), held.spent, held.entered))
    )
    async with ctx.write_lock:
        await ctx.commit(context.Change((put,), ctx.state))
