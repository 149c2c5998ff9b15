"""Defines `tiercast maintenance`, `freeze` and `thaw` (alias `unfreeze`)."""

import shlex
import urllib.parse
from collections.abc import Mapping, Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import holds
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import completion, empty_list, exits, fleet, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.releases import until
from tiercast_core.document import selection
from tiercast_core.support import name_lists

HEAD = ("KIND", "FOR", "UNTIL", "BY", "REASON")
UNREACHED_LISTED = 20
UNTIL = click.option(
    "--until",
    "end",
    default="",
    metavar="WHEN",
    help="End the period after this duration or at this time, such as 2h, 18:00, 2026-12-24 or 2026-12-24T18:00Z.",
)


@click.command(
    epilog=options.examples(
        "tiercast maintenance n7 --until 2h -m 'new disk'",
        "tiercast maintenance site:north --until 18:00",
        "tiercast maintenance n7 --end",
        "tiercast maintenance",
    )
)
@click.argument(
    "names",
    nargs=-1,
    callback=options.split_entries,
    metavar="[SERVER or SITE]...",
    shell_complete=completion.servers,
)
@UNTIL
@click.option("--end", "ended", is_flag=True, help="End the maintenance now.")
@options.message
@options.system
@printing.output_option("table", "json", "yaml")
@fleet.selector_options
@yes_option.accepted
def maintenance(
    names: tuple[str, ...], selector: selection.Selector, end: str, message: str, form: str, *, ended: bool
) -> int:
    """Put servers or sites into maintenance.

    A server in maintenance counts as offline, and is never reported as failed. If you give no names or selectors,
    the command lists the current maintenance periods. A selector such as --site covers only the servers that match
    when you run the command. To put a site itself into maintenance, name it as site:NAME.
    """
    console = session.current()
    if selector != selection.Selector():
        if names:
            raise errors.UsageError(
                "server or site names cannot be combined with selectors such as --site or --label",
                hint="use --on SERVER or --site SITE instead of a name",
            )
        fleet.require_known_names(console.client(), selector)
        names = tuple(server.server for server in fleet.servers(console.client(), selector))
        if not names:
            raise fleet.no_match_error(console.client(), selector)
    if not names:
        if end or ended:
            raise errors.UsageError(
                "no server or site was specified",
                hint="name a server or a site, as in `tiercast maintenance n7 --until 2h`",
            )
        return _print_holds(console, form, "maintenance")
    if ended and end:
        raise errors.UsageError("--until and --end cannot be used together")
    if ended:
        return _send(console, form, "maintenance/end", {"names": names}, f"ended maintenance: {', '.join(names)}")
    if not end:
        raise errors.UsageError(
            "--until is required to start maintenance",
            hint=f"say when the maintenance ends, as in `tiercast maintenance {names[0]} --until 2h`",
        )
    request = {"names": names, "message": message, **until.to_request_fields(end, console.clock.wall())}
    return _send(console, form, "maintenance", request, "in maintenance")


@click.command(
    epilog=options.examples(
        "tiercast freeze --until 2026-12-27 -m 'Christmas'",
        "tiercast freeze --site north --until 18:00 -m 'stocktaking'",
        "tiercast freeze",
    )
)
@options.selector_option("--site", metavar="S", help="Freeze only this site.", shell_complete=completion.sites)
@UNTIL
@options.message
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def freeze(site: str, end: str, message: str, form: str) -> int:
    """Reject configuration changes until a given time.

    A freeze applies to the whole system, or to one site if you give --site. If you omit --until, the command lists
    the current freezes.
    """
    console = session.current()
    if not end:
        if message:
            raise errors.UsageError(
                "--until is required to start a freeze",
                hint=f"say when the freeze ends, as in `tiercast freeze --until 2h -m {shlex.quote(message)}`",
            )
        return _print_holds(console, form, "freeze", site)
    if not message:
        raise errors.UsageError(
            "a freeze needs a reason, which is shown to anyone whose change is rejected",
            hint="give the reason with -m, as in -m 'stocktaking'",
        )
    request = {"site": site, "message": message, **until.to_request_fields(end, console.clock.wall())}
    return _send(console, form, "freeze", request, "frozen")


@click.command(epilog=options.examples("tiercast thaw", "tiercast thaw --site north"))
@options.selector_option("--site", metavar="S", help="End the freeze of this site.", shell_complete=completion.sites)
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def thaw(site: str, form: str) -> int:
    """End the freeze of the whole system, or of one site.

    The command name `unfreeze` is an alias of `thaw`.
    """
    line = f"unfrozen: {f'site {site}' if site else 'everything'}"
    return _send(session.current(), form, "thaw", {"site": site}, line)


def _send(console: session.Session, form: str, verb: str, request: dict[str, Any], line: str) -> int:
    path = f"{api_client.CFG}/{urllib.parse.quote(verb)}"
    answer = console.post(path, request)
    printing.print_structured(console, form, answer.body)
    result = answer.as_(holds.Holds)
    console.message(line + _describe_end(result.holds, request))
    if result.unreached:
        console.message(
            "warning: the freeze has not reached these offline sites, which may start a change that they have "
            f"already received: {wording.listing(result.unreached, UNREACHED_LISTED)}"
        )
    return exits.Exit.OK


def _describe_end(current: Sequence[holds.Hold], request: Mapping[str, Any]) -> str:
    """Format the end time and the subject of a new maintenance period or freeze, as in ` until TIME: n7`. The
    caller appends this text to its confirmation message.

    The end time comes from `current`, the coordinator's list of maintenance periods and freezes. If the request did
    not start a period, return an empty string.
    """
    if not {"until", "seconds"} & request.keys():
        return ""
    last = request.get("names", ("",))[-1].rpartition(":")[2] or request.get("site", "")
    end = next((one.until for one in current if (one.server or one.site) == last.rpartition(",")[2]), None)
    subject = ", ".join(request.get("names", ())) or (f"site {last}" if last else "everything")
    return f"{'' if end is None else f' until {printing.format_time(end)}'}: {subject}"


def _print_holds(console: session.Session, form: str, kind: str, site: str = "") -> int:
    answer = console.client().call(api_client.Ask(path=f"{api_client.CFG}/holds"))
    matching = [
        one for one in answer.as_(holds.Holds).holds if one.kind == kind and name_lists.passes_filter(site, one.site)
    ]
    empty_list.report_unknown_names(console, console.client(), selection.Selector(site=site))
    if printing.print_structured(console, form, msgspec.json.encode({"holds": matching})):
        return exits.Exit.OK
    if matching:
        rows = [
            (
                one.kind,
                one.server or one.site or "everything",
                printing.format_time(one.until),
                one.author,
                one.message,
            )
            for one in matching
        ]
        console.say_coloured(printing.table(HEAD, rows))
    else:
        console.message("nothing is in maintenance" if kind == "maintenance" else "nothing is frozen")
    return exits.Exit.OK
