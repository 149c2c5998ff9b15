"""Commits a change and the events that describe it in one transaction."""

import msgspec

from coordinator.request import context
from coordinator.state import event_log, kept_events, keys, records
from tiercast.api import views


async def load_log(ctx: context.RequestContext) -> kept_events.Log:
    """Return the event log, which each leader reads from the store once."""
    cache = ctx.component(kept_events.Cache)
    items = (await ctx.store.scan(keys.EVENTS)).items if cache.log is None else ()
    if cache.log is None:  # another task may have read the log in the meantime
        cache.log = kept_events.Log(
            (int(item.key.removeprefix(keys.EVENTS)), records.EVENTS.decode(item.value)) for item in items
        )
    return cache.log


async def commit(ctx: context.RequestContext, change: context.Change, events: tuple[records.Event, ...]) -> None:
    """Commit the change with its events, and pass them to the clients that follow the event stream. The caller must
    hold the write lock. Raises any error of the commit.
    """
    log = ctx.component(kept_events.Cache).log
    if log is None or not events:  # not read yet, right after the start of this MIC
        await ctx.commit(change)
    else:
        writes, first = kept_events.writes(log, events), log.next
        await ctx.commit(msgspec.structs.replace(change, operations=(*change.operations, *writes)))
        log.add_batch((first, events))
    if events and (journal := ctx.component(event_log.JournalState).journal):
        for event in events:
            journal.add(view("", event))
        ctx.views_changed()


def view(event_id: str, event: records.Event) -> views.Event:
    """Return the API form of a stored event."""
    return views.Event(id=event_id, **msgspec.structs.asdict(event))
