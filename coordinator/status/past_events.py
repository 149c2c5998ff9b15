"""Responds to queries for the events that are kept in the store. Each leader reads the log on first use, and
`last_seen` appends to the log.
"""

import msgspec

from coordinator.releases.revisions import revision_changes
from coordinator.request import change_events, context, tracks
from coordinator.state import kept_events, records
from tiercast.api import views
from tiercast_core import names
from tiercast_core.document import selection, topology
from tiercast_core.support import name_lists

PAGE = 1_000


async def load_event_log(ctx: context.RequestContext) -> kept_events.Log:
    """Return the event log as it is stored."""
    return await change_events.load_log(ctx)


async def list_events(
    ctx: context.RequestContext, _caller: context.Caller, request: views.PastEvents
) -> views.PastEventsView:
    """Return the newest events that match the request, ordered from oldest to newest. Raises `NotFoundError` for an
    unknown server or application.
    """
    tracks.context_for_application(ctx, request.application)
    stored_log = await load_event_log(ctx)
    limit = min(max(request.limit, 1), PAGE)
    matches: list[views.Event] = []
    next_cursor = 0
    for number, event in list(stored_log.events()):
        if event.wall < request.since or (request.before and number >= request.before):
            continue  # an earlier event can have a later time, if the clock was wrong
        match = await _filter_event(ctx, request, event)
        if match is None or not (view := change_events.view(str(number), match)).concerns(request.application):
            continue
        if len(matches) == limit:
            next_cursor = int(matches[-1].id)
            break
        matches.append(view)
    for server in name_lists.split(request.server):
        if not any(one.server == server for one in matches):
            await revision_changes.require_known_server(ctx, server, {one.version.revision for one in matches})
    first = stored_log.batches[0][1][0].wall if stored_log.batches else 0.0
    return views.PastEventsView(
        tuple(reversed(matches)),
        next_cursor,
        first,
        selection.unmatched(ctx.state.document, selection.Selector(site=request.site)),
        request.application or msgspec.UNSET,
    )


async def _filter_event(
    ctx: context.RequestContext, request: views.PastEvents, event: records.Event
) -> records.Event | None:
    """Return the event if it matches the request, and None otherwise. If the request names a server, a revision
    event lists only the changes on that server.
    """
    if event.kind == "hold":
        return event if _is_hold_event_relevant(ctx, request, event) else None
    if event.kind in {"server", "site", "failover", "job"}:
        matches = name_lists.passes_filter(request.site, event.site) and name_lists.passes_filter(
            request.server, event.server
        )
        return event if matches else None
    if request.site or not request.server:
        return None if request.site else event
    changes = await revision_changes.load_summary(ctx, event.version.revision)
    changed = "" if changes is None else changes.for_server(request.server)
    if not changed:
        return None
    return event if event.kind != "revision" else _with_summary(event, changed)


def _is_hold_event_relevant(ctx: context.RequestContext, request: views.PastEvents, event: records.Event) -> bool:
    """Return whether a maintenance or freeze event is relevant to the requested server and site. An event for the
    whole system is always relevant.
    """
    if event.site and not name_lists.passes_filter(request.site, event.site):
        return False
    if not request.server or event.server:
        return name_lists.passes_filter(request.server, event.server)
    places = topology.site_by_server(ctx.state.document)
    return event.site in {
        "",
        *(places.get(names.ServerName(name)) for name in name_lists.split(request.server)),
    }


def _with_summary(event: records.Event, changed: str) -> records.Event:
    return records.Event(
        event.wall,
        event.kind,
        event.version,
        author=event.author,
        message=event.message,
        changed=changed,
        trace=event.trace,
        applications=event.applications,
        first_revision=event.first_revision,
    )
