"""Detects whether the store has lost writes that it had already acknowledged. The module compares the store's
content with what the store's members and the servers have seen.

If the store has no quorum, no loss is reported. This is safe, because a store without a quorum accepts no changes.
"""

from coordinator.mic.request import context
from coordinator.store import port
from tiercast import errors

CHECK_INTERVAL_S = 1.0  # with the built-in store, the check reads only memory unless it finds a mismatch


async def check(ctx: context.RequestContext) -> float | None:
    """Check once whether the store has lost data, and return the seconds until the next check. The result is recorded
    for the standbys, which serve reads only from an intact store.
    """
    if ctx.deps.lineage is None:
        return None
    leader, is_due = ctx.leadership, False
    if not ctx.recovery:
        seen = [port.CommitPoint(one.group, one.index, one.term) for one in ctx.master.signs.points]
        try:
            is_due = leader is not None and await leader.is_verification_due()
            if is_due and isinstance(ctx.store, port.External):
                ctx.store.advance_watches()  # the check then queries the store, even if nothing was written
            lost = await ctx.deps.lineage.lost(seen)
        except errors.TiercastError:
            return CHECK_INTERVAL_S  # the next check tries again
        if lost:
            ctx.require_recovery(ctx.state.version, lost[0])
    if leader is not None and ctx.recovery:
        await leader.withdraw_verification()
    elif leader is not None and is_due:
        await leader.record_verification()
    return None if ctx.recovery else CHECK_INTERVAL_S
