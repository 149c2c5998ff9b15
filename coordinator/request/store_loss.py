"""Detects whether the store has lost writes that it had already acknowledged. The module compares the store's
content with what the store's members and the servers have seen.

If the store has no quorum, no loss is reported. This is safe, because a store without a quorum accepts no changes.
"""

from coordinator.request import context
from coordinator.store import port
from tiercast import errors

CHECK_INTERVAL_S = 1.0  # with the built-in store, the check reads only memory unless it finds a mismatch


async def check(ctx: context.RequestContext) -> float | None:
    """Check once whether the store has lost data, and return the seconds until the next check. The result is recorded
    for the standbys, which serve reads only from an intact store.

    With an external store, the checks continue after a loss, so that the coordinator notices a recovery by another one.
    """
    if ctx.deps.lineage is None:
        return None
    leader, is_due = ctx.leadership, False
    external = ctx.store if isinstance(ctx.store, port.External) else None
    try:
        if not ctx.recovery:
            seen = [port.CommitPoint(one.group, one.index, one.term) for one in ctx.master.signs.points]
            is_due = leader is not None and await leader.is_verification_due()
            if is_due and external is not None:
                external.advance_watches()
            if lost := await ctx.deps.lineage.lost(seen):
                ctx.require_recovery(ctx.state.version, lost[0])
        elif external is not None:
            await external.find_loss()
    except errors.TiercastError as error:
        if external is not None and external.must_reopen:
            ctx.step_down(error)
        return CHECK_INTERVAL_S  # the next check tries again
    if leader is not None and ctx.recovery:
        await leader.withdraw_verification()
    elif leader is not None and is_due:
        await leader.record_verification()
    return None if ctx.recovery and external is None else CHECK_INTERVAL_S
