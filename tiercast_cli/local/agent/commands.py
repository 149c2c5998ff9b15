"""Defines `tiercast server ...`, the commands that act on this machine.

The `coordinator` package adds its own commands to the group through entry points. Commands raise `TiercastError`,
which the command line converts to a message and an exit code.
"""

import datetime as dt
import importlib.metadata
import os
import pathlib
from typing import Any

import click
lazy import msgspec

from tiercast import errors
from tiercast.common import settings
from tiercast_cli.console import command_group, yes_option
from tiercast_cli.local.agent import join_commands, role_commands, service_commands
from tiercast_core.host import file_status, own_packages
lazy from nodeagent.main import control_client, install_service, refresh_nodes, run_server, shared_start, stop_server
lazy from tiercast.api import group_states, measurements
lazy from tiercast_cli.local.agent import clean as cleaning
lazy from tiercast_core.host import metrics as host_metrics

GROUP = "tiercast.server"
"""The entry point group through which other packages add commands, such as `init` and `enroll`."""


class _PluginCommandGroup(command_group.Group):
    """A command group that also loads commands from entry points."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        result = {point.name for point in importlib.metadata.entry_points(group=GROUP)}
        return sorted(result.union(super().list_commands(ctx)))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        points = importlib.metadata.entry_points(group=GROUP)
        name = cmd_name.removeprefix(own_packages.PREFIX)
        point = own_packages.find(points, cmd_name, builtin=False) or own_packages.find(points, name, builtin=True)
        if point is None:
            return super().get_command(ctx, name)
        own_packages.prepare_for(point.module)
        command: click.Command = point.load()
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        own = own_packages.find(importlib.metadata.entry_points(group=GROUP), args[0], builtin=False)
        if own is not None and not ctx.resilient_parsing and self.get_command(ctx, own_packages.PREFIX + own.name):
            click.echo(own_packages.warning("tiercast server", own), err=True)
        return super().resolve_command(ctx, args)


@click.group(cls=_PluginCommandGroup)
def server() -> None:
    """Create, run and inspect the server on this machine."""


for _command in (
    *(join_commands.join, join_commands.leave, join_commands.check),
    *(service_commands.install, service_commands.uninstall),
    *(role_commands.logs, role_commands.restart, role_commands.run_job, role_commands.import_),
    role_commands.open_window,
):
    server.add_command(_command)


@server.command()
@command_group.dir_option
@click.option(
    "--identity",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help=(
        "Create the server from this identity file, which `server enroll` wrote. This option is needed only for the "
        "server's first start."
    ),
)
@click.option(
    "--at",
    "places",
    multiple=True,
    metavar="HOST:PORT",
    help=(
        "Also try this address to reach the system. Use this option if none of the server's stored addresses is still "
        "valid. Can be repeated."
    ),
)
@join_commands.LOCAL_ADDRESS
@join_commands.PROXY
@click.option(
    "--stop-nodes",
    is_flag=True,
    help=(
        "Stop the worker processes too on SIGTERM. If the server runs as PID 1 of a container, SIGTERM always stops "
        "the worker processes."
    ),
)
def run(
    directory: str | None,
    identity: pathlib.Path | None,
    places: tuple[str, ...],
    local_address: str | None,
    *,
    stop_nodes: bool,
    proxy: str | None = None,
) -> None:
    """Run this server in the foreground. SIGTERM stops the server agent and leaves the worker processes running."""
    layout = settings.find_layout(os.environ, directory)
    options: dict[str, Any] = {
        "directory": directory,
        "identity": identity and str(identity),
        "places": places,
        "local_address": local_address,
        "proxy": proxy,
        "stop_nodes": stop_nodes,
    }
    shared_start.restart(layout.root, options)

    raise SystemExit(run_server.start(**options))


@server.command()
@command_group.dir_option
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
def status(directory: str | None, output: str) -> None:
    """Show the status of this server. The command asks the local server agent, so it works while the server is
    offline.
    """
    answer = ask_server(directory, "status")
    if output == "json":
        click.echo(answer.decode())
        return
    _print_status(msgspec.json.decode(answer))


@server.command()
@command_group.dir_option
def metrics(directory: str | None) -> None:
    """Print this server's metrics in Prometheus format.

    The command asks the local server agent. Prometheus can scrape the same metrics from a web role at
    /metrics?server=NAME, with a token.
    """
    answer = ask_server(directory, "metrics")
    families = msgspec.json.decode(answer, type=tuple[measurements.Family, ...])
    click.echo(host_metrics.text(families), nl=False)


@server.command()
@command_group.dir_option
@click.option("--no-wait", is_flag=True, help="Return immediately instead of waiting for the server to stop.")
@click.option(
    "--on-shutdown",
    is_flag=True,
    help=(
        "Stop the server only if systemd is shutting the machine down. The unit that `server install` "
        "writes uses this option."
    ),
)
@yes_option.accepted
def stop(directory: str | None, *, no_wait: bool, on_shutdown: bool) -> None:
    """Stop this server's worker processes and then its server agent, and wait until all of them have exited.

    If the server agent is not running, the command stops the worker processes itself, and always waits.
    """
    if on_shutdown and not install_service.is_shutting_down(install_service.MACHINE):
        return
    layout = settings.find_layout(os.environ, directory)
    if stop_server.stop(layout, lambda line: click.echo(line, err=True), wait=not no_wait) or on_shutdown:
        return
    if not file_status.is_dir(layout.identity):
        hint = "pass the server's directory with --dir"
        raise errors.NotFoundError(f"no server found in {layout.root}", hint=hint)
    raise errors.UnreachableError(f"nothing to stop: no process of the server in {layout.root} is running")


@server.command()
@command_group.dir_option
@yes_option.accepted
def retry(directory: str | None) -> None:
    """Retry the roles and revisions that failed or were rejected on this server."""
    ask_server(directory, "retry")
    click.echo(
        "retrying the roles and revisions that failed or were rejected; check the result with `tiercast server "
        f"status{settings.dir_option(directory)}`",
        err=True,
    )


@server.command()
@command_group.dir_option
@click.argument("role", required=False)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
def clean(directory: str | None, role: str | None, *, yes: bool) -> None:
    """Delete the data that ROLE left on this server. Without ROLE, list the roles that left data.

    When a role is removed, disabled or moved, its data stays in state/ROLE/. ROLE must no longer run on this
    server.
    """
    present = cleaning.running_roles(ask_server(directory, "status"))
    layout = settings.find_layout(os.environ, directory)
    if role is None:
        click.echo(cleaning.format_leftover_table(layout, present))
    else:
        click.echo(cleaning.delete_removed_role_data(layout, role, present, sure=yes))


@server.command()
@command_group.dir_option
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Also restart worker processes that run your own programs: process roles and custom role types.",
)
@yes_option.accepted
def refresh(directory: str | None, *, everything: bool) -> None:
    """Restart this server's worker processes with the installed version of Tiercast.

    The worker processes restart one at a time, and the coordinator restarts last.

    After an upgrade, restart the server agent first. The worker processes keep running the old version until you
    run this command.
    """
    for line in refresh_nodes.refresh(lambda verb: ask_server(directory, verb), everything=everything):
        click.echo(line)


def ask_server(directory: str | None, verb: str, data: bytes = b"") -> bytes:
    """Send a request to the local server agent and return its response. Raises `NotFoundError` if the directory
    has no server, `UnreachableError` if the agent is not running, and `NotAllowedError` if it rejects the
    request.
    """
    return control_client.request(settings.find_layout(os.environ, directory), verb, data)


def _print_status(result: dict[str, Any]) -> None:
    click.echo(f"server    {result['server']} ({result['state']}, site {result['site'] or '-'})")
    click.echo(f"accepted  {result['accepted']} {result['digest'][:12]} {result['level']} {result['outcome']}")
    if result["detail"]:
        click.echo(f"reason    {result['detail']}")
    if result.get("program"):
        click.echo(f"program   {result['program']}")
    click.echo(f"parent    {result['parent'] or 'not connected'}")
    if result["turned_away"]:
        click.echo(f"          {''.join(item if item.isprintable() else '?' for item in result['turned_away'])}")
    if result["stale_since_s"] is not None:
        click.echo(f"stale     no heartbeat from the coordinator for {result['stale_since_s']:.0f} s")
    if result["certificate_until"]:
        until = dt.datetime.fromtimestamp(result["certificate_until"], dt.UTC).date()
        expiry_label = "EXPIRED" if result["certificate_expired"] else "until"
        click.echo(f"identity  {expiry_label} {until}")
    for group in msgspec.convert(result.get("groups", ()), tuple[group_states.Group, ...]):
        click.echo(f"group     {group.group}: {group.summary}")
    for node in result["nodes"]:
        click.echo(
            f"worker    {node['node']}  {node['state']}  pid {node['pid']}  restarts {node['restarts']}"
            + (f"  program {node['program'] or 'unknown'}" if node.get("outdated") else "")
        )
        for role in node["roles"]:
            line = f"  role    {role['role']}  {role['type']}  {role['health']}  {role['level']} {role['revision']}"
            click.echo(line + (f"  {role['code']}: {role['detail']}" if role["detail"] else ""))
