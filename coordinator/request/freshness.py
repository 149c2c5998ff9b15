"""Signs the coordinator's heartbeat. The heartbeat tells servers that their configuration is current, and carries
the store's latest log position.
"""

from coordinator.request import context
from tiercast.common import limits
from tiercast_core.propagation.protocol import objects


class _LastHeartbeat:
    """The latest heartbeat that this coordinator has signed."""

    count = 0
    at = 0.0
    store_revision: int | None = None


async def sign(ctx: context.RequestContext) -> float:
    """Sign a new heartbeat if the store has advanced or the last heartbeat is old, and return the seconds until the
    next check. Only a coordinator that holds the leadership lease signs heartbeats.
    """
    latest, lineage, now = ctx.component(_LastHeartbeat), ctx.deps.lineage, ctx.clock.monotonic()
    store_revision = None if lineage is None else lineage.revision
    is_old = not latest.count or now - latest.at >= limits.FRESH_S - limits.HEARTBEAT_S / 2
    is_due = is_old or store_revision != latest.store_revision
    if is_due and ctx.leadership is not None and ctx.leadership.left_s and not ctx.recovery:
        latest.count, latest.at, latest.store_revision = latest.count + 1, now, store_revision
        content, point = ctx.state.content, None if lineage is None else lineage.point()
        heartbeat = objects.CoordinatorHeartbeat(
            content.version.generation,
            ctx.leadership.term,
            latest.count,
            content.numbers.target,
            content.numbers.trust,
            ctx.clock.wall(),
            None if point is None else objects.StorePoint(point.group, point.index, point.term),
            () if content.target is None else content.target.content.recovered,
        )
        ctx.master.set_heartbeat(ctx.sign(objects.Kind.FRESH, heartbeat))
    return limits.HEARTBEAT_S
