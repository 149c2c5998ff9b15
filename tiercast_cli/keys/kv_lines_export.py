"""Defines `tiercast kv export`, which prints the JSON lines that `kv_copy` describes and imports."""

import itertools
from collections.abc import Iterator
from typing import Final

import click

from tiercast import errors
from tiercast.api import kv as api_kv
from tiercast.common import key_names
from tiercast.connection import key_requests
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import key_lines, printing
from tiercast_cli.keys.settings import kv_schemas, kv_sites
lazy from tiercast_cli.keys.settings import kv_export

ATTEMPTS: Final = 10  # while schemas or sections change


@click.command("export")
@click.argument("prefix", default="")
@click.option("--site", metavar="NAME", help="Print the values that this site has in an owned folder, as YAML.")
@click.option("--sites", is_flag=True, help="Print the sections of an owned folder, as a file for `kv apply --sites`.")
@click.option("--base", is_flag=True, help=key_lines.BASE_HELP)
@options.system
@printing.output_option("lines", "yaml", "json")
def export(
    prefix: str, form: str = "lines", site: str | None = None, *, sites: bool = False, base: bool = False
) -> int:
    """Print keys and their values as JSON lines for `kv import`, or with -o as a file for `kv apply`.

    If you omit PREFIX, all keys are printed. The export is consistent, because all keys are read at the same store
    revision. Keys that have a TTL or a lease are skipped, because they expire. The lines include the schema and the
    sections of each owned folder within PREFIX.
    """
    console = session.current()
    if base and (sites or site is not None):
        raise errors.UsageError("--base cannot be used with --site or --sites")
    if form != "lines" or sites or site is not None:
        return kv_export.print_file(console, prefix, "yaml" if form == "lines" else form, site, sections=sites)
    folders, pages = ([], _read_pages(console, prefix)) if base else _read_with_folders(console, prefix)
    for folder in folders:
        console.raw(key_lines.format_folder(folder))
    count = leased = 0

    def split(page: api_kv.Ranged) -> tuple[list[tuple[bytes, bytes]], Iterator[bytes]]:
        nonlocal count, leased
        lasting = [(key_requests.key_bytes(item), item.data) for item in page.items if not item.lease]
        count, leased = count + len(lasting), leased + len(page.items) - len(lasting)
        return lasting, map(key_requests.key_bytes, () if base else page.types or ())

    for text in key_lines.format_pages(map(split, pages)):
        console.raw(text)
    skipped_note = f"; skipped {printing.count(leased, 'key')} attached to a lease" if leased else ""
    console.message(f"exported {key_lines.describe_count(count, len(folders))}{skipped_note}")
    if count and prefix.startswith("/") and not prefix.startswith(key_names.ROOT):
        console.message("these are system keys, which cannot be imported")
    return exits.Exit.OK


def _read_pages(console: session.Session, prefix: str) -> Iterator[api_kv.Ranged]:
    return (page for page, _body in key_requests.pages(console.client(), {"key": prefix, "prefix": True}))


def _read_with_folders(console: session.Session, prefix: str) -> tuple[list[key_lines.Folder], Iterator[api_kv.Ranged]]:
    """Return the owned folders as they were at the revision of the keys. Raises `RefusedError` if values by site would
    be lost, and `ConflictError` if the folders keep changing.
    """
    before = kv_sites.read_owned_folders(console, prefix)
    for _ in range(ATTEMPTS):
        first = next(pages := _read_pages(console, prefix))
        if first.overriding_sites:
            owner = kv_schemas.read(console, prefix).find_owner(absolute := key_names.absolute(prefix))
            if owner is not None and owner.prefix != absolute:
                raise key_lines.partial_folder_error(owner.prefix)
        if (after := kv_sites.read_owned_folders(console, prefix)) == before:
            return after, itertools.chain([first], pages)
        before = after
    raise errors.ConflictError("other clients keep changing a schema or sections", hint="run the export again")
