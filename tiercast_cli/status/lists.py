"""Defines the list commands `sites`, `servers`, `nodes` and `roles`."""

import collections
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
import msgspec

from tiercast.api import base, group_states, views
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import empty_list, exits, fleet, options, session
from tiercast_cli.console.output import artifact_text, condition_text, machine_text, printing, role_text
from tiercast_cli.status import status
from tiercast_core.document import selection
from tiercast_core.support import conditions, states

_STRUCTURED = frozenset({"json", "yaml"})


@click.command()
@options.system
@printing.output_option("table", "json", "yaml", "name")
def sites(form: str) -> int:
    """List sites with their health, progress and presence."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{api_client.CFG}/status"))
    view = answer.as_(base.StatusView)
    if printing.print_structured(console, form, bytes(answer.as_(dict[str, msgspec.Raw])["sites"])):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(item.site for item in view.sites))
    else:
        rows = [
            (
                one.site,
                *condition_text.cells(one),
                str(sum(one.counts.values())),
                str(one.ready),
            )
            for one in view.sites
        ]
        console.say_coloured(condition_text.table(console, ("SITE", *condition_text.HEAD, "SERVERS", "READY"), rows))
    return exits.Exit.OK


@click.command()
@status.NOT_CONVERGED
@options.system
@printing.output_option("table", "wide", "json", "yaml", "name")
@fleet.selector_options
def servers(selector: selection.Selector, form: str, *, not_converged: bool) -> int:
    """List servers, including those that are not assigned to a site (state `parked`)."""
    console = session.current()
    client = console.client()
    whole = fleet.fetch_all_pages(client, "servers", selector, {"not_converged": "true" if not_converged else ""})
    empty_list.report_unknown_names(console, client, selector, is_empty=not whole["servers"])
    if form in _STRUCTURED:
        console.say(printing.format_structured(form, msgspec.json.encode(whole["servers"])) or "")
        return exits.Exit.OK
    result = msgspec.convert(whole["servers"], tuple[base.ServerView, ...])
    if form == "name":
        console.say("\n".join(item.server for item in result))
    else:
        wide = form == "wide"
        rows = [(*status.server_row(item, wide=wide), *(_wide_cells(item) if wide else ())) for item in result]
        head = (
            *status.SERVER_HEAD,
            *(("LEVEL", "ONLINE", "ROLES", "VERSION", *machine_text.HEAD) if wide else ()),
        )
        console.say_coloured(condition_text.table(console, head, rows))
    return exits.Exit.OK


def _wide_cells(server: base.ServerView) -> tuple[str, ...]:
    online = "yes" if server.linked else "no"
    return server.level, online, ", ".join(server.roles), status.versions(server), *machine_text.cells(server)


@click.command()
@options.system
@printing.output_option("table", "wide", "tree", "json", "yaml", "name")
@fleet.selector_options
def nodes(selector: selection.Selector, form: str) -> int:
    """List worker processes and whether their roles are ready."""
    console = session.current()
    whole = fleet.fetch_all_pages(console.client(), "nodes", selector)
    view = msgspec.convert({**whole, "next": ""}, views.NodesView)
    if form == "tree":
        console.say_coloured(list(_tree(console, view.nodes)))
    else:
        _print_nodes(console, form, whole, view)
    empty_list.report_unknown_names(console, console.client(), selector, is_empty=not view.nodes)
    return exits.Exit.OK


def _print_nodes(console: session.Session, form: str, whole: dict[str, Any], view: views.NodesView) -> None:
    rows = [
        (
            item.node,
            states.label(item.state),
            item.site,
            item.server,
            ", ".join(item.roles) if form == "wide" else str(len(item.roles)),
        )
        for item in view.nodes
    ]
    _print(console, form, whole, (("NODE", "STATE", "SITE", "SERVER", "ROLES"), rows))
    if form in {"table", "wide"}:
        total = wording.count(view.total, "worker process", "worker processes")
        console.message(f"{total}: {format_counts(view.counts)}")


@click.command()
@options.selector_option("--type", "kind", metavar="TYPE", help="Show only roles of this type.")
@options.application("Show only the roles of this application.")
@options.system
@printing.output_option("table", "wide", "json", "yaml", "name")
@fleet.selector_options
def roles(selector: selection.Selector, kind: str, form: str) -> int:
    """List enabled roles and whether they are ready."""
    console = session.current()
    whole = fleet.fetch_all_pages(console.client(), "roles", selector, {"type": kind})
    view = msgspec.convert({**whole, "next": ""}, views.RolesView)
    wide, has_groups = form == "wide", any(item.group for item in view.roles)
    listed = view.roles if form == "name" else (*view.roles, *view.removed)
    has_changes = any(item.progress in {conditions.SCHEDULED, conditions.CHANGING} for item in listed)
    has_artifacts = bool(view.artifacts) or any(item.artifacts for item in view.removed)
    rows = [
        (
            item.role,
            condition_text.role_state(item),
            *([item.progress] if has_changes else ()),
            item.type,
            item.site,
            item.server,
            *([item.node] if wide else ()),
            *([", ".join(item.artifacts)] if has_artifacts else ()),
            *([_group_cell(item)] if has_groups else ()),
            _reason(item),
        )
        for item in listed
    ]
    head = (
        "ROLE",
        "STATE",
        *(["PROGRESS"] if has_changes else ()),
        "TYPE",
        "SITE",
        "SERVER",
        *(["NODE"] if wide else ()),
        *(["ARTIFACTS"] if has_artifacts else ()),
        *(["GROUP"] if has_groups else ()),
        "REASON",
    )
    _print(console, form, whole, (head, rows))
    if form in {"table", "wide"}:
        _print_role_totals(console, view, wide=wide)
    empty_list.report_unknown_names(console, console.client(), selector, is_empty=not rows)
    if kind and (not rows or "," in kind):
        empty_list.report_unused_role_type(console, console.client(), kind)
    return exits.Exit.OK


def _print_role_totals(console: session.Session, view: views.RolesView, *, wide: bool) -> None:
    for name in view.counts:
        counts = collections.Counter(condition_text.role_state(row) for row in view.roles if row.type == name)
        console.message(f"{name}: {format_counts(counts)}")
    if view.artifacts:
        console.message(artifact_text.versions(view.artifacts))
    for group in dict.fromkeys(item.group for item in view.roles if item.group):
        if wide or group.state != group_states.PROTECTED:
            console.message(session.clean(f"group {group.group}: {group.summary}"))
    if view.removed_left_out:
        console.message(f"not listed: {wording.count(view.removed_left_out, 'more removed role')}; use --site")


def _reason(row: views.RoleRow) -> str:
    offline = "its server is not connected" if condition_text.role_state(row) == conditions.OFFLINE else ""
    return "; ".join(filter(None, (row.reason or offline, role_text.failed_run(row))))


def _group_cell(row: views.RoleRow) -> str:
    """Format a role's standby group, as in `cache (active, protected)`."""
    group = row.group
    if group is None:
        return ""
    is_active = (group.active, group.active_server) == (row.role, row.server)
    part = "active, " if is_active else "standby, " if group.active else ""
    return f"{group.group} ({part}{group.label})"


def _tree(console: session.Session, nodes: Sequence[views.NodeRow]) -> Iterator[str]:
    """Yield the lines of a tree of sites, servers, worker processes and roles. `nodes` must be sorted by site and
    then by server.
    """
    for site, of_site in itertools.groupby(nodes, key=lambda row: row.site):
        yield session.clean(site)
        servers = [
            (name, list(server_nodes)) for name, server_nodes in itertools.groupby(of_site, key=lambda row: row.server)
        ]
        for index, (server, server_nodes) in enumerate(servers):
            last = index == len(servers) - 1
            yield f"{'└─' if last else '├─'} {session.clean(server)}"
            for number, node in enumerate(server_nodes):
                twig = "└─" if number == len(server_nodes) - 1 else "├─"
                roles = session.clean(", ".join(node.roles))
                yield (
                    f"{'   ' if last else '│  '}{twig} {session.clean(node.node)}  "
                    f"{console.coloured(states.label(node.state))}  {roles}"
                )


def format_counts(counts: Mapping[str, int]) -> str:
    """Format the number of items in each state, as in `12 ready, 1 failed`."""
    return states.format_counts(counts) or "none"


def _print(
    console: session.Session,
    form: str,
    whole: dict[str, Any],
    table: tuple[Sequence[str], Sequence[Sequence[str]]],
) -> None:
    head, rows = table
    if form in _STRUCTURED:
        console.say(printing.format_structured(form, msgspec.json.encode(whole)) or "")
    elif form == "name":
        console.say("\n".join(row[0] for row in rows))
    else:
        console.say_coloured(printing.colour_column(console, printing.table(head, rows), head.index("STATE")))
