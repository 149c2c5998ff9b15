"""Detects whether the store has lost acknowledged writes, by comparing the store with what its members and the
servers have seen.

Without a quorum no loss is reported, but nothing can be changed then either.
"""

from collections.abc import Callable

import anyio

from coordinator import errors, limits, names
from coordinator.mic.request import context
from coordinator.propagation.protocol import objects
from coordinator.store import port

LOOK_S = 1.0  # the check reads memory, and queries the store only after a mismatch


async def watch(at: context.RequestContext, recover: Callable[[names.Version, str], None]) -> None:
    """Check the store until cancelled. If the store has lost data, call `recover` a single time."""
    while at.deps.lineage is not None and not at.recovery:
        seen = [port.Point(one.group, one.index, one.term) for one in at.master.signs.points]
        try:
            lost = await at.deps.lineage.lost(seen)
        except errors.TiercastError:
            lost = ()  # the next check tries again
        if lost:
            recover(at.state.version, lost[0])
            return
        await anyio.sleep(LOOK_S)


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
