"""Whether the store under an active MIC has lost what it acknowledged, by its members and by what servers have seen.

Law: it is asked as long as MIC is in office; without a quorum nothing is said of a loss, and nothing is changed either.
"""

from collections.abc import Callable

import anyio

from coordinator import errors, limits, names
from coordinator.mic.request import context
from coordinator.propagation.protocol import objects
from coordinator.store import port

LOOK_S = 1.0  # reads memory; the store is asked only where something does not fit


async def watch(at: context.RequestContext, recover: Callable[[names.Version, str], None]) -> None:
    """Until cancelled; `recover` is told of a loss once."""
    while at.lineage is not None and not at.recovery:
        seen = [port.Point(one.group, one.index, one.term) for one in at.master.signs.points]
        try:
            lost = await at.lineage.lost(seen)
        except errors.TiercastError:
            lost = ()  # asked again
        if lost:
            recover(at.state.version, lost[0])
            return
        await anyio.sleep(LOOK_S)


def point(at: context.RequestContext) -> objects.StorePoint | None:
    """For a sign of life."""
    now = None if at.lineage is None else at.lineage.point()
    return None if now is None else objects.StorePoint(now.group, now.index, now.term)


async def until_moved(at: context.RequestContext, most_s: float) -> None:
    """So long, or until what was written since is worth another sign: servers are to know of it within seconds."""
    begun, before = at.clock.monotonic(), None if at.lineage is None else at.lineage.revision
    while True:
        await anyio.sleep(limits.HEARTBEAT_S)
        if at.lineage is not None and at.lineage.revision != before:
            return
        if at.clock.monotonic() - begun >= most_s - limits.HEARTBEAT_S / 2:
            return
