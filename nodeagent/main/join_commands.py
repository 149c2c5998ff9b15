"""`tiercast server join`, `leave` and `check`: make this machine a server, remove it from the system, or check it.

Light to import: each command loads its implementation when it is used.
"""

import os
import pathlib
import sys
import time

import click

from coordinator import errors
from coordinator.host import secret_input, settings
from coordinator.support import endpoints

_DIR = click.option(
    "--dir",
    "directory",
    default=None,
    help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR).",
)


def _an_address(_context: click.Context, _parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None and not endpoints.is_address(value):
        raise click.BadParameter(f"not an IP address (got {value[:80]!r})")
    return value


LOCAL_ADDRESS = click.option(
    "--local-address",
    default=None,
    callback=_an_address,
    help="Dial from this address (for servers that share one machine).",
)
STDIN = "-"
LINE_CHARACTERS = 4096  # a pipe holds that much without a reader; our lines have 147


def _layout(directory: str | None) -> settings.Layout:
    return settings.Layout(settings.read(os.environ, {"dir": directory}).dir)


@click.command()
@click.argument("line")
@click.option(
    "--at",
    "places",
    multiple=True,
    required=True,
    metavar="HOST:PORT",
    help="Address of MIC, an IC, or any server of the system; may be repeated.",
)
@click.option(
    "--timeout", default="2m", show_default=True, help="Retry for this time while there is no answer."
)
@click.option("--any-clock", is_flag=True, help="Join even if this machine's clock is wrong.")
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
@LOCAL_ADDRESS
@_DIR
def join(  # noqa: PLR0913 one parameter per option
    *,
    line: str,
    places: tuple[str, ...],
    timeout: str,
    any_clock: bool,
    output: str,
    local_address: str | None,
    directory: str | None,
) -> None:
    """Make this machine a server with the LINE of `tiercast token create` (`-`: from standard input).

    After a lost answer, repeat the command with the same line; the secret in it is never sent.
    """
    if line == STDIN:
        (line,) = secret_input.piped(sys.stdin.buffer, new=True)
    elif line in sys.argv and len(line) < LINE_CHARACTERS and pathlib.Path(sys.argv[0]).is_file():
        _hidden(line)
    from coordinator.host import clock, durations  # noqa: PLC0415 heavy from here on, and only this needs it
    from coordinator.trust import join_lines  # noqa: PLC0415
    from nodeagent.main import disk_space, join_client, join_server  # noqa: PLC0415 as above

    os.umask(0o077)  # all files created here are private to this user
    layout = _layout(directory)
    wanted = join_server.Wanted(
        join_lines.parse(line),
        tuple(dict.fromkeys(join_client.place(place) for place in places)),
        durations.seconds(timeout),
        any_clock=any_clock,
        local_address=local_address,
    )
    means = join_server.Means(clock.SystemClock(), clock.SystemRandom(), time.sleep, _print)
    with disk_space.wanted(layout.root, "say the same line again: it is the same server"):
        joined = join_server.join(layout, wanted, means)
    if output == "json":
        click.echo(join_server.as_json(joined))
    else:
        click.echo(f"joined  {joined.name}  id {joined.server_id}  {joined.state}")
    if joined.again:
        _print("this directory is that server by this very line already")
    _print("next:")
    _print(f"  tiercast server run --dir {layout.word}")
    if joined.name.endswith(joined.server_id) and joined.name != joined.server_id:
        _print(f"  elsewhere: tiercast server accept {joined.server_id} NAME   (it has no name yet)")


def _print(text: str) -> None:
    click.echo(text, err=True)


def _hidden(line: str) -> None:
    """Restart this process with the line in a pipe: every user of the machine can read a command line while the
    process runs.
    """
    reading, writing = os.pipe()
    os.write(writing, line.encode() + b"\n")
    os.close(writing)
    os.dup2(reading, 0)
    words = [STDIN if word == line else word for word in sys.argv[1:]]
    os.execv(sys.executable, [sys.executable, sys.argv[0], *words])  # noqa: S606 this very program


@click.command()
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation; required without a terminal.")
@_DIR
def leave(directory: str | None, *, yes: bool) -> None:
    """Remove this server from the system permanently: stop its nodes, inform MIC, and delete its identity here."""
    from nodeagent.main import disk_space, leave_system  # noqa: PLC0415 as above

    layout = _layout(directory)
    report = leave_system.rehearsed(layout)
    _print(f"server {report.name} leaves for ever; its name may be given to another machine")
    if report.placed:
        _print(
            f"  revision {report.version.revision} names it: its roles stop, and it will show as not enrolled"
        )
    if not yes:
        if not sys.stdin.isatty():
            raise errors.UsageError(
                "nothing was changed: there is no terminal for a confirmation", hint="confirm with --yes"
            )
        click.confirm("leave?", abort=True, err=True)
    with disk_space.wanted(layout.root, "say it again"):
        leave_system.leave(layout, _print)
    click.echo(f"left  {report.name}")
    for kept in leave_system.kept(layout):
        _print(f"  {kept} stays; delete it when it is not needed")


@click.command()
@click.option("--address", default=None, help="Address by which other servers will reach this machine.")
@click.option(
    "--at",
    "place",
    default=None,
    metavar="HOST:PORT",
    help="Server whose clock is compared with this machine's.",
)
@click.option("-o", "output", type=click.Choice(["table", "json"]), default="table")
@LOCAL_ADDRESS
@_DIR
def check(  # the options of one check
    *, directory: str | None, address: str | None, place: str | None, output: str, local_address: str | None
) -> int:
    """Check whether this machine can be a server: address, ports, clock, disk, descriptors. Use it before `init` or
    `join`. Exit 1 if not.
    """
    from coordinator.host import clock  # noqa: PLC0415 as above
    from nodeagent.main import check_machine, join_client  # noqa: PLC0415 as above

    request = check_machine.Asked(
        _layout(directory).root, address, None if place is None else join_client.place(place), local_address
    )
    result = check_machine.look(request, clock.SystemClock())
    click.echo(check_machine.as_json(result) if output == "json" else check_machine.as_table(result))
    return check_machine.exit_code(result)
