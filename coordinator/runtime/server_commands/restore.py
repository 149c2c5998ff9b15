"""The `tiercast server restore` command, registered as an entry point."""

import os
import pathlib
import sys

import click

from coordinator.host import passphrase_option
from coordinator.runtime.server_commands import recovery_options
from tiercast import errors
from tiercast.common import endpoints, settings


@click.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@passphrase_option.OPTION
@recovery_options.listen_option(default="2m")
@recovery_options.REVISION
@click.option(
    "--address",
    default="",
    metavar="ADDRESS",
    help="Give the server this IP address, if this machine does not have the address of the lost one.",
)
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
) -> None:
    """Restore a lost coordinator from an archive of `tiercast backup create`.

    The command verifies the archive, lets the sites connect, and adopts the newest revision that the archive or a
    site has. If the command is interrupted, run it again.

    Keep the old machine switched off, because two servers must not share one identity.
    """
    from coordinator.runtime.server_commands import archive_restore  # noqa: PLC0415 heavy, and only this needs it

    if address and not endpoints.is_address(address):
        raise errors.UsageError(f"--address: {address[:80]!r} is not an IP address")
    layout = settings.ServerDirectoryLayout(settings.read(os.environ, {"dir": directory}).dir)
    passphrases = passphrase_option.read(passphrase_file, sys.stdin.buffer, new=False)
    archive_restore.restore(
        archive_restore.Request(file, passphrases, layout, listen_s, address),
        lambda found: recovery_options.confirm_recovery(found, revision, yes=yes),
        click.echo,
        recovery_options.print_progress,
    )
    click.echo(f"next: tiercast server run{settings.dir_option(directory)}; then check `tiercast status`", err=True)
