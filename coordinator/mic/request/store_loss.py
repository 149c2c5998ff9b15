"""Detects whether the store has lost acknowledged writes, by comparing the store with what its members and the
servers have seen.

Without a quorum no loss is reported, but nothing can be changed then either.
"""

import anyio

from coordinator import errors, limits, names
from coordinator.host import logs
from coordinator.mic.request import context
from coordinator.mic.state import high_water_mark
from coordinator.propagation.protocol import objects
from coordinator.store import port

LOOK_S = 1.0  # the check reads memory, and queries the store only after a mismatch

_LOG = logs.Log("mic")


async def check(ctx: context.RequestContext) -> float | None:
    """Check once whether the store has lost data, and return the seconds until the next check."""
    if ctx.deps.lineage is None or ctx.recovery:
        return None
    seen = [port.Point(one.group, one.index, one.term) for one in ctx.master.signs.points]
    try:
        lost = await ctx.deps.lineage.lost(seen)
    except errors.TiercastError:
        lost = ()  # the next check tries again
    if lost:
        require_recovery(ctx, ctx.state.version, lost[0])
    return LOOK_S


def require_recovery(ctx: context.RequestContext, version: names.Version, reason: str) -> None:
    """Refuse all further changes, also after a restart, until the store has been recovered."""
    if ctx.recovery:
        return
    _LOG.error("needs recovery", reason=reason)
    ctx.recovery = reason
    if ctx.mark is not None:
        ctx.mark.raise_to(high_water_mark.outdated(ctx.state.content, version, reason))
    ctx.notifier.notify()


def point(at: context.RequestContext) -> objects.StorePoint | None:
    """Return the store's current position, for a heartbeat."""
    now = None if at.deps.lineage is None else at.deps.lineage.point()
    return None if now is None else objects.StorePoint(now.group, now.index, now.term)


async def until_moved(at: context.RequestContext, most_s: float) -> None:
    """Wait until the store has advanced, for at most `most_s`, so that servers learn the store's position within
    seconds.
    """
    begun, before = at.clock.monotonic(), None if at.deps.lineage is None else at.deps.lineage.revision
    while True:
        await anyio.sleep(limits.HEARTBEAT_S)
        if at.deps.lineage is not None and at.deps.lineage.revision != before:
            return
        if at.clock.monotonic() - begun >= most_s - limits.HEARTBEAT_S / 2:
            return
