"""Defines `tiercast describe`, which shows the details of one server or one role."""

import urllib.parse
from collections.abc import Iterator, Sequence

import click

from tiercast import errors
from tiercast.api import base, findings, programs
from tiercast.common import durations
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, fleet, options, session
from tiercast_cli.console.output import condition_text, machine_text, printing, role_text
from tiercast_cli.status import status
from tiercast_core.document import selection


def _complete_server_or_role(context: click.Context, parameter: click.Parameter, begun: str) -> list[str]:
    return [*completion.servers(context, parameter, begun), *completion.roles(context, parameter, begun)]


@click.command(epilog=options.examples("tiercast describe n1", "tiercast describe web1"))
@click.argument("name", metavar="SERVER|ROLE", shell_complete=_complete_server_or_role)
@options.system
@printing.output_option("table", "json", "yaml")
def describe(name: str, form: str) -> int:
    """Show the details of a server or a role.

    For a server, the command shows the machine's load, memory, disks and clock, and lists the server's worker
    processes and roles. For an offline server, the command shows the last known state and how old that state is. For a
    role, the command shows how often the role's program has restarted and how it last exited.
    """
    console = session.current()
    answer, is_server = _fetch_server_or_role(console.client(), name)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if is_server:
        console.say_coloured(list(_server_lines(console, answer.as_(base.Described))))
    else:
        role = answer.as_(programs.RoleDescribed)
        console.say_coloured(list(role_text.describe(console, role)))
        if role.state is None and role.enabled and role.server:
            console.message(f"hint: for the last known state, run `tiercast describe {role.server}`")
    return exits.Exit.OK


def _fetch_server_or_role(client: api_client.Client, name: str) -> tuple[api_client.Answer, bool]:
    """Fetch the description of the server or role with this name. Return the response, and True if the name belongs
    to a server.
    """
    not_found = {}
    for kind in ("servers", "roles"):
        try:
            path = f"{api_client.CFG}/{kind}/{urllib.parse.quote(name, safe='')}"
            return client.call(api_client.Ask(path=path)), kind == "servers"
        except errors.TiercastError as error:
            if api_client.code_of(error) != "not_found":
                raise
            not_found[kind] = error
    servers = [server.server for server in fleet.servers(client, selection.Selector())]
    roles = [row["role"] for row in fleet.fetch_all_pages(client, "roles", selection.Selector())["roles"]]
    likely_kind = "roles" if findings.nearest(name, [*servers, *roles]) in roles else "servers"
    raise errors.NotFoundError(f"there is no server or role {name}", hint=not_found[likely_kind].hint)


def _server_lines(console: session.Session, view: base.Described) -> Iterator[str]:
    server = view.server
    facts = {
        "site": server.site or "-",
        "address": view.address or "-",
        "revision": f"{status.format_revisions(server, wide=True)} ({server.level})" if server.revision else "none yet",
        "version": status.versions(server),
    }
    if not view.reason:
        if view.accepted and view.accepted != server.revision:
            facts["revision"] += f", accepted {view.accepted}"
        facts |= {"parent": view.parent or "-", "boot": str(view.boot)}
    yield (
        f"{session.clean(server.server)}  {condition_text.format_line(console, server)}  "
        f"{session.clean(status.reason_of(server))}"
    )
    yield from (f"  {name + ':':<10}{session.clean(value)}" for name, value in facts.items() if value)
    yield from (f"  {'settings:':<10}{session.clean(cause)}" for cause in server.old_settings or ())
    if view.outbox:
        yield f"  {'outbox:':<10}{session.clean(machine_text.outbox(view.outbox, is_current=not view.reason))}"
    if view.untaken:
        yield f"  {'untaken:':<10}{session.clean(machine_text.format_pending(view.untaken))}"
    if server.machine:
        yield ""
        yield from machine_text.describe(server.machine)
    if view.reason:
        yield ""
        yield from _last_known(view)
    if view.nodes:
        yield ""
        yield from _role_table_lines(console, view.nodes)


def _last_known(view: base.Described) -> Iterator[str]:
    """Yield the lines that describe the last known state of a server that did not respond."""
    server = view.server
    if not server.revision:
        yield "This server has not reported any revision yet."
        return
    if server.linked or server.since_s is None:
        yield "The server did not respond. This is its last reported state."
    else:
        yield (
            "The server is offline. This is its last known state, from "
            f"{durations.format_duration(server.since_s)} ago."
        )
    if view.last_roles:
        rows = [
            (role.role, role_text.state_of(role), role.type, role.revision, role_text.detail_of(role))
            for role in view.last_roles
        ]
        yield from printing.table(("ROLE", "LAST STATE", "TYPE", "REVISION", "DETAIL"), rows)


def _role_table_lines(console: session.Session, nodes: Sequence[base.NodeView]) -> Iterator[str]:
    """Yield the lines of a table that lists a server's roles, grouped by worker process."""
    now = console.clock.wall()
    rows = [_role_row(role, now) for node in nodes for role in node.roles]
    head = ("ROLE", "HEALTH", "TYPE", "LEVEL", "REVISION", "RESTARTS", "DETAIL")
    [header], *row_lines = printing.table_rows(head, rows, indent=2)
    remaining = iter(row_lines)
    yield f"  {header}"
    for node in nodes:
        state = [node.state, f"pid {node.pid}" if node.pid else "", printing.count(node.restarts, "restart")]
        yield f"{session.clean(node.node)}  {session.clean(', '.join(filter(None, state)))}"
        for _ in node.roles:
            yield from (f"  {line}" for line in printing.colour_column(console, [header, *next(remaining)], 1)[1:])


def _role_row(role: base.RoleView, now: float) -> tuple[str, ...]:
    return (
        role.role,
        role_text.state_of(role),
        role.type,
        role.level,
        role.revision,
        _restarts(role.program, now),
        role_text.detail_of(role),
    )


def _restarts(program: base.ProgramView | None, now: float) -> str:
    """Format the restarts of a program, as in `3, last 5 m ago: crash`."""
    if program is None or not program.restarts:
        return "" if program is None else "0"
    ago = durations.format_duration(max(0.0, now - program.ended))
    return f"{program.restarts}, last {ago} ago: {program.why}" if program.why else str(program.restarts)
