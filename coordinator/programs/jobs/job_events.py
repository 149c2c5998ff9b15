"""Stores the events of jobs in the same transaction as the change that causes them."""

from collections.abc import Sequence

from coordinator.request import change_events, context
from coordinator.state import records
from coordinator.store import commands
from tiercast_core import names
from tiercast_core.document import applications, topology


async def commit(
    ctx: context.RequestContext,
    operations: Sequence[commands.Operation],
    event_fields: Sequence[tuple[names.ServerName, str, str, *tuple[str, ...]]],
    caller: context.Caller | None = None,
    detail: str = "",
) -> None:
    """Commit the operations, together with one event for each combination of server, state and reason, which may be
    followed by the name of the job. If `caller` is given, the change is audited with `detail`. The write lock
    must be held.
    """
    await change_events.load_log(ctx)
    wall, version = ctx.clock.wall(), ctx.state.version
    sites = topology.site_by_server(ctx.state.document) if event_fields else {}
    events = tuple(
        records.Event(
            wall, "job", version, sites.get(server, ""), server, now=state, reason=reason,
            applications=applications.owners(ctx.state.document, *job),
        )
        for server, state, reason, *job in event_fields
    )  # fmt: skip
    await change_events.commit(ctx, context.Change(tuple(operations), ctx.state, caller=caller, detail=detail), events)
    if events:
        ctx.views_changed()
