"""Detects whether the store has lost writes that it had already acknowledged. The module compares the store's
content with what the store's members and the servers have seen.

If the store has no quorum, no loss is reported. This is safe, because a store without a quorum accepts no changes.
"""

from coordinator import errors
from coordinator.mic.request import context
from coordinator.store import port

CHECK_INTERVAL_S = 1.0  # the check reads memory, and queries the store only after a mismatch


async def check(ctx: context.RequestContext) -> float | None:
    """Check once whether the store has lost data, and return the seconds until the next check. The result is recorded
    for the standbys, which serve reads only from an intact store.
    """
    if ctx.deps.lineage is None:
        return None
    if not ctx.recovery:
        seen = [port.CommitPoint(one.group, one.index, one.term) for one in ctx.master.signs.points]
        try:
            lost = await ctx.deps.lineage.lost(seen)
        except errors.TiercastError:
            return CHECK_INTERVAL_S  # the next check tries again
        if lost:
            ctx.require_recovery(ctx.state.version, lost[0])
    is_intact = not ctx.recovery
    if ctx.leadership is not None:
        await ctx.leadership.record_verification(is_intact=is_intact)
    return CHECK_INTERVAL_S if is_intact else None
