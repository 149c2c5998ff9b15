"""Defines `tiercast services`, which lists programs with their addresses and whether they are ready."""

from collections.abc import Iterator

import click
import msgspec

from tiercast import errors
from tiercast.api import service_messages
from tiercast.connection import local_socket, service_requests
from tiercast_cli.console import completion, empty_list, exits, options, session
from tiercast_cli.console.output import printing
from tiercast_core.document import selection

HEAD = ("ROLE", "STATE", "ADDRESS", "PORT", "SERVER", "SITE", "TEMPLATE")


@click.command(
    epilog=options.examples(
        "tiercast services --local shop",
        "tiercast services --local shop --watch -o json",
        "tiercast services --site b001",
    )
)
@click.argument("template", required=False, callback=options.not_empty)
@click.option(
    "--local",
    "is_local",
    is_flag=True,
    help="Ask the local server about its site instead of the coordinator.",
)
@click.option(
    "--dir",
    "directory",
    default=None,
    help="Ask the local server whose data is in this directory. This option implies --local.",
)
@options.selector_option(
    "--site", metavar="SITE", help="Show only the programs of this site.", shell_complete=completion.sites
)
@click.option("--watch", "is_watch", is_flag=True, help="Print the whole list again after each change.")
@options.system
@printing.output_option("table", "json", "yaml")
def services(
    template: str | None, directory: str | None, site: str, form: str, *, is_local: bool, is_watch: bool
) -> int:
    """List the roles of the type `process`, or those of one role template, with their addresses and states.

    The state is `ready`, `standby`, `down`, or `unknown` if the role's server does not respond. With --local, the
    command needs no token, and works while the site is offline. With --watch and `-o json`, each list is one line.
    """
    console, template = session.current(), template or ""
    if is_local or directory is not None:
        if site:
            raise errors.UsageError(
                "--site cannot be used with --local, because a server knows only its own site",
                hint="omit --local to ask the coordinator about any site",
            )
        lists = _read_locally(console, local_socket.path(console.environment, directory), template, is_watch=is_watch)
    else:
        lists = _read_from_coordinator(console, template, site)
    current = next(lists)
    if template and not current.services:
        console.message(f"no program uses the template {template}")
    if not is_watch:
        _print(console, current, form)
        return exits.Exit.OK
    with console.streaming():
        _print_update(console, current, form)
        for current in lists:
            if form == "table":
                console.say("")
            _print_update(console, current, form)
    return exits.Exit.OK


def _read_locally(
    console: session.Session, path: str, template: str, *, is_watch: bool
) -> Iterator[service_messages.ServiceList]:
    if not is_watch:
        return iter((local_socket.services(path, template),))
    return local_socket.watch_services(path, template, on_outage=lambda reason: console.progress(f"{reason}; retrying"))


def _read_from_coordinator(
    console: session.Session, template: str, site: str
) -> Iterator[service_messages.ServiceList]:
    client = console.client()
    lists = service_requests.watch(
        client,
        template,
        site,
        sleep=console.sleep,
        on_outage=lambda reason: console.progress(f"{reason}; retrying"),
    )
    first = next(lists)
    empty_list.report_unknown_names(console, client, selection.Selector(site=site), is_empty=not first.services)
    yield first
    yield from lists


def _print_update(console: session.Session, current: service_messages.ServiceList, form: str) -> None:
    if form == "json":
        console.say(msgspec.json.encode(current).decode())
        return
    if form == "yaml":
        console.say("---")
    _print(console, current, form)


def _print(console: session.Session, current: service_messages.ServiceList, form: str) -> None:
    if not printing.print_structured(console, form, msgspec.json.encode(current)):
        rows = [
            (one.role, one.state, one.address, str(one.port or ""), one.server, one.site, one.like)
            for one in current.services
        ]
        console.say_coloured(printing.colour_column(console, printing.table(HEAD, rows), 1))
