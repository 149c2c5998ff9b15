"""Defines `tiercast events`. With `-f`, the command follows the event stream, and reconnects if the stream ends.

Each event is printed once. If events were missed, the command always reports the gap.
"""

import urllib.parse
from collections.abc import Iterator
from typing import Any, NoReturn

import click
import msgspec

from tiercast import errors
from tiercast.api import base, views
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, options, session
from tiercast_cli.console.output import printing, releases
from tiercast_cli.status import past_events, status
from tiercast_core.support import states

SILENCE_S = 40.0  # the server sends a heartbeat every 15 s
AGAIN_S = 1.0
_CONTROL_EVENTS = frozenset({"state", "reset", "coordinator"})


@click.command(
    epilog=options.examples("tiercast events --since 8h --on n7", "tiercast events --site north", "tiercast events -f")
)
@click.option(
    "--since",
    type=options.Duration(),
    default=None,
    help="Show only the events from this recent period, such as 8h for the last eight hours.",
)
@options.selector_option(
    "--site",
    metavar="S",
    help="Show only the events of the servers at this site.",
    shell_complete=completion.sites,
)
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(1, 1000),
    default=200,
    show_default=True,
    help="Show at most this many events.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events until you press Ctrl-C.")
@click.option(
    "--after",
    default="",
    metavar="ID",
    help="With -f, start with the first event after the event that has this ID.",
)
@options.application("Omit the events that concern only other applications.")
@options.connection_and_on_options
@printing.output_option("table", "json")
def events(  # noqa: PLR0913 one parameter per option
    since: float | None,
    site: str,
    limit: int,
    after: str,
    on: str,
    form: str,
    *,
    follow: bool,
    application: str = "",
) -> int:
    """Show events, such as new revisions, finished rollouts, and failures and recoveries of servers and jobs.

    With `-o json`, each event is printed as one line of JSON.
    """
    console = session.current()
    if not follow:
        if after:
            raise errors.UsageError(
                "--after can only be used with -f",
                hint="to list past events, use --since, as in `tiercast events --since 8h`",
            )
        oldest = 0 if since is None else int(console.clock.wall() - since)
        query = {"since": oldest, "site": site, "limit": limit, "application": application}
        return past_events.print_events(console, form, on, query)
    if on or site or since is not None:
        raise errors.UsageError(
            "-f cannot be combined with --since, --site or --on",
            hint="omit -f to filter past events, as in `tiercast events --since 8h --on n7`",
        )
    console.server = console.server or console.named
    if application:  # all clients share one stream, so this request checks the name and the coordinator's version
        past_events.fetch(console, {"application": application, "limit": 1})
    printer = _EventPrinter(console, form, after, application)
    try:
        with console.streaming():
            printer.follow(console.client())
    except KeyboardInterrupt:
        command = f"tiercast events -f{releases.app_option_text((application,))} --after {printer.last}"
        console.message(f"to resume: {command}" if printer.last else "interrupted")
        return exits.Exit.INTERRUPTED


class _EventPrinter:
    """Prints the event stream, and remembers the ID of the last event so that it can resume after a reconnect."""

    def __init__(self, console: session.Session, form: str, after: str, application: str) -> None:
        self._application = application
        self._console = console
        self._form = form
        self.last = after
        self._last_failure = ""

    def follow(self, client: api_client.Client) -> NoReturn:
        """Print the event stream until the user interrupts the command. Raises `TiercastError` for errors that a
        retry cannot resolve.
        """
        while True:
            try:
                for number, kind, data in parse_events(client.follow(self._ask())):
                    self._last_failure = ""
                    self._handle_event(number, kind, data)
                reason = "the event stream has ended"
            except errors.TiercastError as problem:
                if api_client.code_of(problem) not in errors.TEMPORARY:
                    raise
                reason = problem.message
            if reason != self._last_failure:
                self._last_failure = reason
                self._console.message(f"{reason}; retrying")
            self._console.sleep(AGAIN_S)

    def _ask(self) -> api_client.Ask:
        query = f"?{urllib.parse.urlencode({'after': self.last})}" if self.last else ""
        headers = {"Accept": "text/event-stream"}
        return api_client.Ask(
            path=f"{api_client.CFG}/events{query}", headers=headers, timeout_s=SILENCE_S, patient=False
        )

    def _handle_event(self, number: str, kind: str, data: bytes) -> None:
        if kind not in _CONTROL_EVENTS:
            self.last = number
            self._print(data)
            return
        if kind == "coordinator":
            state = msgspec.json.decode(data, type=dict[str, Any]).get("state", "")
            self._console.message(f"coordinator: {state}")
            return
        if kind == "reset":
            self._console.message("some events were missed and are no longer stored; the current state is:")
        self.last = number
        view = msgspec.json.decode(data, type=base.StatusView)
        self._console.message(session.clean(status.plain_headline(view)))

    def _print(self, data: bytes) -> None:
        if self._application and not msgspec.json.decode(data, type=views.Event).concerns(self._application):
            return
        if self._form == "json":
            self._console.say(data.decode())
        else:
            self._console.say_coloured([line(self._console, msgspec.json.decode(data, type=views.Event))])


def parse_events(lines: Iterator[bytes]) -> Iterator[tuple[str, str, bytes]]:
    """Parse a stream of server-sent events, and yield the ID, kind and data of each event. Comment lines are
    skipped.
    """
    fields: dict[bytes, bytes] = {}
    for raw in lines:
        if raw:
            key, _, value = raw.partition(b": ")
            fields[key] = value
            continue
        if b"data" in fields:
            kind, number = fields.get(b"event", b"message"), fields.get(b"id", b"")
            yield number.decode(errors="replace"), kind.decode(errors="replace"), fields[b"data"]
        fields = {}


def line(console: session.Session, event: views.Event) -> str:
    """Format an event as one line."""
    moment = printing.format_time(event.wall)
    clean = session.clean
    revision = event.version.revision
    match event.kind:
        case "revision":
            message = f": {event.message}" if event.message else ""
            text = f"revision {revision} by {event.author}{message}"
            return f"{moment}  {clean(text)}"
        case "rollout":
            numbers = f"{event.ready}/{event.asked} servers ready" + (
                f", {event.asked - event.reachable} offline" if event.asked > event.reachable else ""
            )
            return f"{moment}  revision {revision} {console.coloured(clean(event.now))}: {numbers}"
        case "server" | "job":
            return f"{moment}  {past_events.format_transition(console, event)}"
        case "settings" | "stages" | "hold" | "failover" | "upgrade":
            return past_events.line(console, event)
        case "site":
            counts = states.format_counts(event.counts)
            return f"{moment}  site {clean(event.site)}: {clean(counts)}"
        case _:
            return f"{moment}  {clean(event.kind)} {clean(event.id)}"
