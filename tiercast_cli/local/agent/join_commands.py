"""Defines the commands `tiercast server join`, `leave` and `check`.

Each command imports its implementation only when it runs, so that importing this module is fast.
"""

import os
import pathlib
import sys
import time

import click

from tiercast import errors
from tiercast.common import endpoints, settings
from tiercast_cli.console import command_group, yes_option
from tiercast_core.host import secret_input
lazy from nodeagent.main import (
    check_machine,
    disk_space,
    install_service,
    join_client,
    join_server,
    leave_system,
    systemd_unit,
)
lazy from tiercast.common import clock, durations
lazy from tiercast_cli.local.agent import service_commands
lazy from tiercast_core.host import proxy_setting
lazy from tiercast_core.trust import join_lines


def _validate_address(_context: click.Context, _parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None and not endpoints.is_address(value):
        raise click.BadParameter(f"{value[:80]!r} is not an IP address")
    return value


LOCAL_ADDRESS = click.option(
    "--local-address",
    default=None,
    callback=_validate_address,
    help=(
        "Use this source address for outgoing connections. This option is needed if several servers share one machine."
    ),
)
PROXY = click.option(
    "--proxy",
    default=None,
    envvar="TIERCAST_PROXY",
    metavar="URL",
    help=(
        "Reach other sites through this HTTP proxy (or TIERCAST_PROXY). The server stores the setting; "
        "an empty value removes it."
    ),
)
STDIN = "-"
LINE_CHARACTERS = 4096  # a pipe holds that much without a reader; our lines have 147


@click.command()
@click.argument("line")
@click.option(
    "--at",
    "places",
    multiple=True,
    required=True,
    metavar="HOST:PORT",
    help="Join through this address: the coordinator, a site relay or any server of the system (repeatable).",
)
@click.option("--timeout", default="2m", show_default=True, help="How long to keep retrying if no server responds.")
@click.option("--any-clock", is_flag=True, help="Join even if this machine's clock is wrong.")
@click.option("--now", is_flag=True, help="Also install and start the systemd service.")
@click.option("--quiet", is_flag=True, help="Do not print the command that starts the server.")
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
@LOCAL_ADDRESS
@PROXY
@command_group.dir_option
@yes_option.accepted
def join(  # noqa: PLR0913 one parameter per option
    *,
    line: str,
    places: tuple[str, ...],
    timeout: str,
    any_clock: bool,
    quiet: bool,
    output: str,
    local_address: str | None,
    directory: str | None,
    proxy: str | None = None,
    now: bool = False,
) -> None:
    """Join this machine to a system as a server. LINE is a join token from `tiercast token create`; pass `-` to
    read it from standard input.

    If the command is interrupted, run it again with the same token. The token's secret is never sent over the
    network.
    """
    if now and local_address:
        raise errors.UsageError("--now cannot be combined with --local-address, which the service does not use")
    if line == STDIN:
        line = secret_input.read_stdin(sys.stdin.buffer)
    elif line in sys.argv and len(line) < LINE_CHARACTERS and pathlib.Path(sys.argv[0]).is_file():
        _reexec_without_token(line)
    os.umask(0o077)  # all files created here are private to this user
    layout = settings.find_layout(os.environ, directory)
    wanted = join_server.JoinOptions(
        join_lines.parse(line),
        tuple(dict.fromkeys(join_client.parse_address(place) for place in places)),
        durations.parse_seconds(timeout),
        any_clock=any_clock,
        proxy=proxy_setting.parse(proxy),
        local_address=local_address,
    )
    dependencies = join_server.Dependencies(clock.SystemClock(), clock.SystemRandom(), time.sleep, _print)
    with disk_space.translate_full_disk(layout.root, "run the command again with the same join token"):
        joined = join_server.join(layout, wanted, dependencies)
    if output == "json":
        click.echo(join_server.as_json(joined))
    else:
        click.echo(f"joined  {joined.name}  id {joined.server_id}  {joined.state}")
    if joined.again:
        _print("  this server had already joined with this token")
    if now:
        _start_service(layout)
    elif not quiet:
        _print("next:")
        _print(f"  tiercast server run --dir {layout.quoted_root}")
    if joined.name.endswith(joined.server_id) and joined.name != joined.server_id:
        _print(
            f"  the server has no name yet; as an administrator, run: tiercast server accept {joined.server_id} NAME"
        )


def _start_service(layout: settings.ServerDirectoryLayout) -> None:
    wanted = install_service.InstallOptions(layout, systemd_unit.name(service_commands.UNIT), now=True)
    try:
        for line in install_service.install(install_service.MACHINE, wanted, None):
            _print(line)
    except errors.TiercastError:
        _print("the server has joined, but its service was not started; to start the server, run:")
        _print(f"  tiercast server run --dir {layout.quoted_root}")
        raise


def _print(text: str) -> None:
    click.echo(text, err=True)


def _reexec_without_token(line: str) -> None:
    """Re-execute this command with the join token on standard input instead of in its arguments, because every user
    of the machine can read the arguments of a running process.
    """
    reading, writing = os.pipe()
    os.write(writing, line.encode() + b"\n")
    os.close(writing)
    os.dup2(reading, 0)
    words = [STDIN if word == line else word for word in sys.argv[1:]]
    os.execv(sys.executable, [sys.executable, sys.argv[0], *words])  # noqa: S606 this very program


@click.command()
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation; required without a terminal.")
@click.option("--strand", is_flag=True, help="Leave even if the outbox has undelivered entries.")
@command_group.dir_option
def leave(directory: str | None, *, yes: bool, strand: bool) -> None:
    """Remove this server from the system permanently. The command stops the worker processes, notifies the
    coordinator and deletes the server's identity.
    """
    layout = settings.find_layout(os.environ, directory)
    report = leave_system.dry_run(layout)
    _print(f"server {report.name} will leave the system permanently; its name can then be given to another machine")
    if report.placed:
        _print(
            f"  the server is still listed in revision {report.version.revision}; its roles will stop, and it will be "
            "shown as not installed"
        )
    if report.backlog and not (strand or leave_system.saved_response(layout)):
        raise errors.RefusedError(
            f"{report.backlog}; the server cannot deliver them after it has left",
            hint="wait until everything is delivered, or add --strand to leave the entries on this disk",
        )
    if not yes:
        if not sys.stdin.isatty():
            raise errors.UsageError(
                "leaving the system must be confirmed, but there is no terminal to ask for confirmation",
                hint="confirm with --yes",
            )
        click.confirm("leave?", abort=True, err=True)
    with disk_space.translate_full_disk(layout.root, "run the command again"):
        leave_system.leave(layout, _print)
    click.echo(f"left  {report.name}")
    for path in leave_system.remaining_paths(layout):
        _print(f"  {path} was kept; delete it when you no longer need it")


@click.command()
@click.option(
    "--address", default=None, help="The DNS name or IP address at which other servers will reach this machine."
)
@click.option(
    "--at",
    "place",
    default=None,
    metavar="HOST:PORT",
    help="Compare this machine's clock with the clock of the server at this address.",
)
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
@LOCAL_ADDRESS
@command_group.dir_option
def check(  # the options of one check
    *, directory: str | None, address: str | None, place: str | None, output: str, local_address: str | None
) -> int:
    """Check whether this machine is suitable as a server: its address, ports, clock, disk and open-file limit.

    Run this command before `init` or `join`. The command exits with code 1 if a check fails.
    """
    request = check_machine.CheckOptions(
        settings.find_layout(os.environ, directory).root,
        address,
        None if place is None else join_client.parse_address(place),
        local_address,
    )
    result = check_machine.run_checks(request, clock.SystemClock())
    click.echo(check_machine.as_json(result) if output == "json" else check_machine.as_table(result))
    return check_machine.exit_code(result)
