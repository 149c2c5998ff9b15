"""The `tiercast backup export` command. It is not part of the CLI's package, because it reads the store's format."""

import io
import itertools
import json
import os
import pathlib
import sys
from collections.abc import Callable, Iterator, Mapping

import click

from tiercast import errors
from tiercast.common import key_names, wording
from tiercast_cli.console import passphrase_option
from tiercast_cli.console.output import key_lines
lazy from coordinator.runtime.store import files
lazy from coordinator.state import keys
lazy from coordinator.store import commands
lazy from tiercast_core.host import backup_archive
lazy from tiercast_core.propagation.keys import site_table


@click.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@click.argument("prefix", default="")
@click.option("--base", is_flag=True, help=key_lines.BASE_HELP)
@passphrase_option.OPTION
def export(file: pathlib.Path, prefix: str, passphrase_file: str | None, *, base: bool) -> None:
    """Print the keys in an archive as JSON lines, which `tiercast kv import` can read.

    The output is what `tiercast kv export PREFIX` would have printed at the time of the backup. The command needs no
    server. It verifies the archive's store before it prints anything, and does not read the artifacts.
    """
    if hint := key_names.leading_slash_hint(prefix):
        raise errors.UsageError(f"only keys under {key_names.ROOT} can be exported from a backup", hint=hint)
    start = os.fsencode(key_names.absolute(prefix))
    passphrase = passphrase_option.read(passphrase_file, sys.stdin.buffer, new=False)
    with file.open("rb") as opened:
        reader = backup_archive.Reader(opened, passphrase)
        stored = files.load_archived(reader).state.keys

    def read(own: bytes) -> dict[bytes, bytes]:
        return {key: item.value for key, item in stored.pairs(own, commands.prefix_end(own))}

    folders = [] if base else list(_find_folders(read, start))
    items = [item for _key, item in stored.pairs(start, commands.prefix_end(start))]
    markers = [item.key for item in items if not (base or item.value) and key_names.is_type_marker(item.key)]
    items = [item for item in items if item.value or not key_names.is_type_marker(item.key)]
    lasting, is_terminal = [(item.key, item.value) for item in items if not item.lease], sys.stdout.isatty()
    lines = (line for text in key_lines.format_pages([(lasting, markers)]) for line in io.StringIO(text, newline="\n"))
    for line in itertools.chain(map(key_lines.format_folder, folders), lines):
        # A terminal would interpret the control characters outside ASCII.
        sys.stdout.buffer.write((json.dumps(json.loads(line)) + "\n" if is_terminal else line).encode())
    sys.stdout.buffer.flush()
    summary = f"exported {key_lines.describe_count(len(lasting), len(folders))}"
    if leased := len(items) - len(lasting):
        summary += f"; skipped {wording.count(leased, 'key')} attached to a lease"
    click.echo(f"backup of {wording.format_time(reader.manifest.created)}: {summary}", err=True)


def _find_folders(read: Callable[[bytes], Mapping[bytes, bytes]], prefix: bytes) -> Iterator[key_lines.Folder]:
    """Yield the owned folders within a prefix. Raises `RefusedError` if values by site would be lost."""
    sections = read(keys.KV_SECTIONS)
    for key, schema in read(keys.KV_SCHEMAS).items():
        folder = keys.folder_of_record(key)
        found = key_lines.to_folder(
            folder.decode(), schema, sections.get(keys.folder_record(keys.KV_SECTIONS, folder), b"[]")
        )
        names = (folder + name.encode() for one in found.sections for name in (*one.values, *one.removed))
        if folder.startswith(prefix):
            yield found
        elif any(site_table.overlaps(name, prefix) for name in names):
            raise key_lines.partial_folder_error(found.folder)
