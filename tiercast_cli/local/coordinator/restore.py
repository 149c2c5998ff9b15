"""The `tiercast server restore` command, registered as an entry point."""

import os
import pathlib
import shlex
import sys

import click

from tiercast import errors
from tiercast.common import settings
from tiercast_cli.console import passphrase_option
from tiercast_cli.local.coordinator import recovery_options
from tiercast_core.support import dns_names
lazy from tiercast_cli.local.coordinator import archive_restore


@click.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@passphrase_option.OPTION
@recovery_options.listen_option(default="2m")
@recovery_options.REVISION
@click.option(
    "--address",
    default="",
    metavar="ADDRESS",
    help="Give the server this IP address or DNS name, if this machine does not have the address of the lost one.",
)
@click.option(
    "--isolated",
    is_flag=True,
    help="Create a copy for tests, which never contacts the system, runs no programs and sends no notifications.",
)
@recovery_options.SUPERSEDE
@recovery_options.YES
@click.option(
    "--dir",
    "directory",
    default=None,
    help="The server's directory, which must be empty (default /var/lib/tiercast, or TIERCAST_DIR).",
)
def restore(  # noqa: PLR0913 one parameter per option
    *,
    file: pathlib.Path,
    passphrase_file: str | None,
    listen_s: float,
    revision: int | None,
    address: str,
    yes: bool,
    directory: str | None,
    isolated: bool = False,
    supersede: bool = False,
) -> None:
    """Restore a lost coordinator from an archive of `tiercast backup create`.

    The command verifies the archive, lets the sites connect, and adopts the newest revision that the archive or a
    site has. If the command is interrupted, run it again.

    The command and the server's first start fail if the system has a working coordinator. Keep the old machine
    switched off, because two servers must not share one identity.
    """
    if address and (problem := dns_names.find_problem(address)):
        raise errors.UsageError(f"--address: {problem}")
    if isolated and dns_names.is_name(address):
        raise errors.UsageError("an isolated copy needs an IP address, because clients may know a DNS name")
    if isolated and (supersede or revision is not None):
        raise errors.UsageError(f"--isolated cannot be combined with {'--supersede' if supersede else '--revision'}")
    layout = settings.find_layout(os.environ, directory)
    passphrase = passphrase_option.read(passphrase_file, sys.stdin.buffer, new=False)
    request = archive_restore.Request(file, passphrase, layout, listen_s, address, supersede)
    run = f"tiercast server run{settings.dir_option(directory)}"
    if isolated:
        contexts_file = archive_restore.restore_isolated(request, click.echo, recovery_options.print_progress)
        click.echo(
            f"next:\n  {run}\n  TIERCAST_CONTEXT_FILE={shlex.quote(str(contexts_file))} tiercast status", err=True
        )
        return
    archive_restore.restore(
        request,
        lambda found: recovery_options.confirm_recovery(found, revision, yes=yes),
        click.echo,
        recovery_options.print_progress,
    )
    click.echo(f"next: {run}; then check `tiercast status`", err=True)
