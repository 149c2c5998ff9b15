"""The `tiercast server export-keys` and `import-keys` commands, registered as entry points.

The passphrase comes from a prompt, a file or standard input, never from the command line.
"""

import os
import pathlib
import sys

import click

from tiercast.common import settings
from tiercast_cli.console import command_group, passphrase_option, yes_option
from tiercast_core.host import secret_input
lazy from tiercast.common import clock
lazy from tiercast_cli.local.coordinator import key_backup


@click.command(name="export-keys")
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="Write the encrypted backup to this file, which must not exist yet.",
)
@passphrase_option.OPTION
@command_group.dir_option
def export_keys(output: pathlib.Path, passphrase_file: str | None, directory: str | None) -> None:
    """Back up the system's keys and this server's identity to an encrypted file.

    The file is encrypted with a passphrase. The coordinator can keep running during the export.
    """
    passphrase = passphrase_option.read(passphrase_file, sys.stdin.buffer, new=True)
    if odd := secret_input.whitespace_warning(passphrase):
        click.echo(f"check the passphrase: {odd}", err=True)
    backup = key_backup.export(settings.find_layout(os.environ, directory), output, passphrase, clock.SystemClock())
    click.echo(f"exported  {output}  cluster {backup.cluster}  server {backup.server_id}  {len(backup.files)} files")
    click.echo("keep the backup file and the passphrase in separate places, and not on this machine", err=True)
    click.echo("to learn how to restore the backup, run: tiercast server import-keys --help", err=True)


@click.command(name="import-keys")
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@passphrase_option.OPTION
@command_group.dir_option
@yes_option.accepted
def import_keys(file: pathlib.Path, passphrase_file: str | None, directory: str | None) -> None:
    """Restore a backup made by `export-keys` into an empty directory.

    Run this command on a machine that has the address of the lost server. Then fetch the configuration from the
    running servers with `tiercast store recover --ask ADDRESS`. If you have a snapshot, add --snapshot to restore
    the history and tokens too.

    Keep the old machine switched off, because two servers must not share one identity.
    """
    layout = settings.find_layout(os.environ, directory)
    entered = passphrase_option.read_bytes(passphrase_file, sys.stdin.buffer, new=False)
    backup = key_backup.restore(layout, file.read_bytes(), entered)
    click.echo(f"restored  {layout.root}  cluster {backup.cluster}  server {backup.server_id}")
    click.echo("next:", err=True)
    click.echo(f"  tiercast store recover --dir {layout.quoted_root} --ask ADDRESS   (any running server)", err=True)
    click.echo(f"  tiercast server run --dir {layout.quoted_root}", err=True)
