"""The `tiercast backup export` command. It is not part of the CLI's package, because it reads the store's format."""

import json
import os
import pathlib
import sys

import click

from coordinator.host import passphrase_option
from coordinator.support import key_lines
from tiercast import errors
from tiercast.common import key_names, wording


@click.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@click.argument("prefix", default="")
@passphrase_option.OPTION
def export(file: pathlib.Path, prefix: str, passphrase_file: str | None) -> None:
    """Print the keys in an archive as JSON lines, which `tiercast kv import` can read.

    The output is what `tiercast kv export PREFIX` would have printed at the time of the backup. The command needs no
    server. It verifies the archive's store before it prints anything, and does not read the artifacts.
    """
    from coordinator.host import backup_archive  # noqa: PLC0415 heavy, and only this command needs them
    from coordinator.runtime.store import files  # noqa: PLC0415
    from coordinator.store import commands  # noqa: PLC0415

    if hint := key_names.leading_slash_hint(prefix):
        raise errors.UsageError(f"only keys under {key_names.ROOT} can be exported from a backup", hint=hint)
    start = os.fsencode(key_names.absolute(prefix))
    passphrases = passphrase_option.read(passphrase_file, sys.stdin.buffer, new=False)
    with file.open("rb") as opened:
        reader = backup_archive.Reader(opened, passphrases)
        items = [item for _key, item in files.load_archived(reader).state.keys.pairs(start, commands.prefix_end(start))]
    lasting, is_terminal = [item for item in items if not item.lease], sys.stdout.isatty()
    for item in lasting:
        line = key_lines.format_line(item.key, item.value)
        # A terminal would interpret the control characters outside ASCII.
        sys.stdout.buffer.write((json.dumps(json.loads(line)) + "\n" if is_terminal else line).encode())
    sys.stdout.buffer.flush()
    summary = f"exported {wording.count(len(lasting), 'key')}"
    if leased := len(items) - len(lasting):
        summary += f"; skipped {wording.count(leased, 'key')} attached to a lease"
    click.echo(f"backup of {wording.format_time(reader.manifest.created)}: {summary}", err=True)
