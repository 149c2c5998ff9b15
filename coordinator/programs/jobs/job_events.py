"""Stores the events of jobs in the same transaction as the change that causes them."""

from collections.abc import Sequence

from coordinator.request import context
from coordinator.state import event_log, kept_events, records
from coordinator.status import past_events
from coordinator.store import commands
from tiercast.api import views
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
    log, wall, version = await past_events.load_event_log(ctx), ctx.clock.wall(), ctx.state.version
    sites = topology.site_by_server(ctx.state.document) if event_fields else {}
    events = tuple(
        records.Event(
            wall, "job", version, sites.get(server, ""), server, now=state, reason=reason,
            applications=applications.owners(ctx.state.document, *job),
        )
        for server, state, reason, *job in event_fields
    )  # fmt: skip
    writes = (*operations, *kept_events.writes(log, events))
    await ctx.commit(context.Change(writes, ctx.state, caller=caller, detail=detail))
    if not events:
        return
    log.add_batch((log.next, events))
    journal = ctx.component(event_log.JournalState).journal
    if journal is not None:
        for event in events:
            journal.add(
                views.Event(
                    "", "job", wall, version, event.site, event.server, now=event.now, reason=event.reason,
                    applications=event.applications,
                )
            )  # fmt: skip
    ctx.views_changed()
