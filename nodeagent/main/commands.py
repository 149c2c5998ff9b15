"""`tiercast server ...`: the commands that act on this machine. The coordinator adds its commands through entry
points.

Errors are raised as `TiercastError`; the command line converts them to messages and exit codes in one place.
"""

import datetime as dt
import importlib.metadata
import os
import pathlib
from typing import Any

import click

from coordinator import errors
from coordinator.host import command_group, settings
from nodeagent.main import join_commands, service_commands

GROUP = "tiercast.server"
"""Entry points of further commands of this group: `init`, `enroll`."""

_DIR = click.option(
    "--dir",
    "directory",
    default=None,
    help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR).",
)


class _Group(command_group.Group):
    """A group with commands from packages that this one does not import."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        result = {point.name for point in importlib.metadata.entry_points(group=GROUP)}
        return sorted(result.union(super().list_commands(ctx)))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        for point in importlib.metadata.entry_points(group=GROUP, name=cmd_name):
            command: click.Command = point.load()
            return command
        return super().get_command(ctx, cmd_name)


@click.group(cls=_Group)
def server() -> None:
    """The server on this machine: create it, run it, show its status."""


for _command in (
    *(join_commands.join, join_commands.leave, join_commands.check),
    *(service_commands.install, service_commands.uninstall),
):
    server.add_command(_command)


def _settings(directory: str | None) -> tuple[settings.Settings, settings.Layout]:
    data = settings.read(os.environ, {"dir": directory})
    return data, settings.Layout(data.dir)


@server.command()
@_DIR
@click.option(
    "--identity",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="First start of an enrolled server: the file that `server enroll` wrote.",
)
@click.option(
    "--at",
    "places",
    multiple=True,
    metavar="HOST:PORT",
    help="Look for the system here too, if all addresses that this server knows have changed (repeatable).",
)
@join_commands.LOCAL_ADDRESS
@click.option(
    "--stop-nodes",
    is_flag=True,
    help="SIGTERM ends the nodes first. The first process of a container always does so.",
)
def run(
    directory: str | None,
    identity: pathlib.Path | None,
    places: tuple[str, ...],
    local_address: str | None,
    *,
    stop_nodes: bool,
) -> None:
    """Run this server in the foreground. SIGTERM ends the ServerShell and leaves its nodes running."""
    from nodeagent.main import run_server  # noqa: PLC0415 heavy, and only this command needs it

    result, layout = _settings(directory)
    if identity is not None:
        run_server.adopt_identity(layout, identity)
    if places:
        run_server.look_at(layout, places)
    raise SystemExit(run_server.run(layout, local_address, result.log_level, stop_nodes=stop_nodes))


@server.command()
@_DIR
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
def status(directory: str | None, output: str) -> None:
    """Show the status of this server; asks the local ServerShell, and works without a connection to any parent."""
    import msgspec  # noqa: PLC0415 as above

    answer = ask_server(directory, "status")
    if output == "json":
        click.echo(answer.decode())
        return
    _show(msgspec.json.decode(answer))


@server.command()
@_DIR
def metrics(directory: str | None) -> None:
    """Print the metrics of this server for Prometheus; asks the local ServerShell, as `status` does.

    Prometheus gets the same through a web role: /metrics?server=NAME, with a token.
    """
    import msgspec  # noqa: PLC0415 as above

    from coordinator.host import metrics as host_metrics  # noqa: PLC0415 as above
    from coordinator.support import measurements  # noqa: PLC0415 as above

    answer = ask_server(directory, "metrics")
    families = msgspec.json.decode(answer, type=tuple[measurements.Family, ...])
    click.echo(host_metrics.text(families), nl=False)


@server.command()
@_DIR
@click.option("--no-wait", is_flag=True, help="Return at once, without waiting for the end.")
@click.option(
    "--on-shutdown",
    is_flag=True,
    help="Do nothing unless systemd shuts the machine down; the unit of `server install` asks so.",
)
def stop(directory: str | None, *, no_wait: bool, on_shutdown: bool) -> None:
    """Stop every node of this server, then its ServerShell; returns once all have stopped."""
    from nodeagent.main import control_client, install_service  # noqa: PLC0415 as above

    if on_shutdown and not install_service.shuts_down(install_service.MACHINE):
        return
    ask_server(directory, "stop")
    if no_wait:
        click.echo("stopping: nodes first, then the ServerShell", err=True)
        return
    click.echo(
        f"stopping: waits up to {control_client.STOP_S:.0f} s for the nodes, then for the ServerShell",
        err=True,
    )
    _result, layout = _settings(directory)
    control_client.wait_for_end(layout, control_client.STOP_S)


@server.command()
@_DIR
def retry(directory: str | None) -> None:
    """Retry what was refused or failed on this server."""
    ask_server(directory, "retry")
    click.echo(
        f"tries again what was refused or failed; `tiercast server status{settings.given(directory)}` tells what comes of it",
        err=True,
    )


@server.command()
@_DIR
@click.argument("role", required=False)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
def clean(directory: str | None, role: str | None, *, yes: bool) -> None:
    """Delete the data that the program of ROLE has left on this server; without ROLE, list such data.

    A role that is removed, disabled or moved leaves its data in state/ROLE/. ROLE must not run here any more.
    """
    from nodeagent.main import clean as cleaning  # noqa: PLC0415 as above

    present = cleaning.running(ask_server(directory, "status"))
    _result, layout = _settings(directory)
    if role is None:
        click.echo(cleaning.table(layout, present))
    else:
        click.echo(cleaning.clean(layout, role, present, sure=yes))


@server.command()
@_DIR
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Restart nodes with other programs in them too: process roles and role types of your own.",
)
def refresh(directory: str | None, *, everything: bool) -> None:
    """After an upgrade: restart this server's nodes with the new program, one after the other, MIC last.

    Start the new program's ServerShell first; the nodes continue with the old program while it restarts.
    """
    from nodeagent.main import refresh_nodes  # noqa: PLC0415 as above

    for line in refresh_nodes.refresh(lambda verb: ask_server(directory, verb), everything=everything):
        click.echo(line)


def ask_server(directory: str | None, verb: str, data: bytes = b"") -> bytes:
    """The ServerShell's answer. Raises `NotFoundError`, `UnreachableError`, `NotAllowedError`."""
    from coordinator.host import disk  # noqa: PLC0415 as above
    from coordinator.trust import authority  # noqa: PLC0415 as above
    from nodeagent.main import control_client  # noqa: PLC0415 as above

    _result, layout = _settings(directory)
    if not layout.identity.is_dir():
        hint = "name the server's directory with --dir"
        raise errors.NotFoundError(f"no server lives in {layout.root}", hint=hint)
    identity = authority.Identity.load(disk.DirectoryDisk(layout.root))
    code, answer = control_client.ask(layout, identity.cluster, verb, data)
    if code:
        raise errors.NotAllowedError(f"the ServerShell answers {code}")
    return answer


def _show(result: dict[str, Any]) -> None:
    click.echo(f"server    {result['server']} ({result['state']}, site {result['site'] or '-'})")
    click.echo(
        f"accepted  {result['accepted']} {result['digest'][:12]} {result['level']} {result['outcome']}"
    )
    if result["detail"]:
        click.echo(f"reason    {result['detail']}")
    if result.get("program"):
        click.echo(f"program   {result['program']}")
    click.echo(f"parent    {result['parent'] or 'none now'}")
    if result["turned_away"]:
        click.echo(
            f"          {''.join(item if item.isprintable() else '?' for item in result['turned_away'])}"
        )
    if result["stale_since_s"] is not None:
        click.echo(f"stale     no fresh state of MIC for {result['stale_since_s']:.0f} s")
    if result["certificate_until"]:
        until = dt.datetime.fromtimestamp(result["certificate_until"], dt.UTC).date()
        word = "EXPIRED" if result["certificate_expired"] else "until"
        click.echo(f"identity  {word} {until}")
    for node in result["nodes"]:
        click.echo(
            f"node      {node['node']}  {node['state']}  pid {node['pid']}  restarts {node['restarts']}"
            + (f"  program {node['program'] or 'before 0.2.0'}" if node.get("outdated") else "")
        )
        for role in node["roles"]:
            line = f"  role    {role['role']}  {role['type']}  {role['health']}  {role['level']} {role['revision']}"
            click.echo(line + (f"  {role['code']}: {role['detail']}" if role["detail"] else ""))
