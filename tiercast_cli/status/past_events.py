"""Prints stored events, oldest first, for `tiercast events` without `-f`."""

import urllib.parse
from collections.abc import Mapping

import msgspec

from tiercast.api import views
from tiercast.connection import api_client
from tiercast_cli.console import empty_list, exits, options, session
from tiercast_cli.console.output import printing
from tiercast_core.document import selection
from tiercast_core.support import states


def fetch(console: session.Session, parameters: Mapping[str, object]) -> views.PastEventsView:
    """Return the stored events that match some query parameters. Empty parameters are omitted."""
    query = urllib.parse.urlencode({name: value for name, value in parameters.items() if value})
    return console.client().call(api_client.Ask(path=f"{api_client.CFG}/past-events?{query}")).as_(views.PastEventsView)


def print_events(console: session.Session, form: str, on: str, wanted: Mapping[str, object]) -> int:
    """Print the stored events of the server named `on`, or of all servers if `on` is empty. `wanted` holds the
    other query parameters, such as the site and the limit.
    """
    view = options.call_with_server(console, on, lambda server: fetch(console, {**wanted, "server": server}))
    selector = selection.Selector(site=str(wanted.get("site") or ""))
    empty_list.report_unknown_names(console, console.client(), selector, is_empty=not view.events)
    if form == "json":
        for one in view.events:
            console.say(msgspec.json.encode(one).decode())
        return exits.Exit.OK
    if view.events:
        console.say_coloured([line(console, one) for one in view.events])
    else:
        retention_note = f"; the stored events begin at {printing.format_time(view.first)}" if view.first else ""
        console.message(f"no events found{retention_note}")
    if view.next:
        console.message("there are older events; increase --limit, or filter with --on or --site")
    return exits.Exit.OK


def line(console: session.Session, one: views.Event) -> str:
    """Format a stored event as one line."""
    moment, clean = printing.format_time(one.wall), session.clean
    reason = f": {clean(one.reason)}" if one.reason else ""
    revision = one.version.revision
    match one.kind:
        case "revision":
            message = f" ({clean(one.message)})" if one.message else ""
            changed = f": {clean(one.changed)}" if one.changed else ""
            return f"{moment}  revision {revision} by {clean(one.author)}{message}{changed}"
        case "stages" if one.now == "begun":
            message = f" ({clean(one.message)})" if one.message else ""
            return (
                f"{moment}  revision {revision} in {clean(one.reason)}"
                f" by {clean(one.author)}{message}: {clean(one.changed)}"
            )
        case "rollout" | "stages":
            return f"{moment}  revision {revision} {console.coloured(clean(one.now))}{reason}"
        case "hold" | "failover" | "upgrade":
            return f"{moment}  {clean(one.reason)}"
        case "settings":
            return f"{moment}  staged change of {clean(one.reason)}"
        case "site":
            return f"{moment}  site {clean(one.site)}{reason}"
        case _:
            return f"{moment}  {format_transition(console, one)}"


def format_transition(console: session.Session, event: views.Event) -> str:
    """Format the new state of a server or a job, as in `n1 (north)  converged -> offline: not connected`."""
    clean = session.clean
    before, now = (states.label(clean(state)) for state in (event.before, event.now))
    previous_state = f"{before} -> " if before and (before != now or event.before == event.now) else ""
    reason = f": {clean(event.reason)}" if event.reason else ""
    return f"{clean(event.server)} ({clean(event.site)})  {previous_state}{console.coloured(now)}{reason}"
