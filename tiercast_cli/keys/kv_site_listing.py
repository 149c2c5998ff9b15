"""Prints the result of `tiercast kv get --site`."""

import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, wording
from tiercast_cli.console import exits, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_listing
from tiercast_cli.keys.settings import kv_schemas, kv_sites, site_text


def reject_other_sources(rev: int | None, socket: str | None) -> None:
    if rev or socket is not None:
        raise errors.UsageError("--site cannot be used with --rev or --local")


def get(  # noqa: PLR0913 the options of `kv get`
    console: session.Session, key: str, site: str, form: str, limit: int | None, *, prefix: bool, keys_only: bool
) -> int:
    """Print keys as `kv get` does, each with the section that it comes from."""
    name, found = key_names.absolute(key), kv_sites.read(console, key, site)
    selected = [one for one in found.values if (one.key.startswith(name) if prefix else one.key == name)]
    present = [one for one in selected if one.value is not None]
    shown = [(kv_sites.to_item(one), one.section) for one in present[:limit]]
    pages = [(kv.Ranged(revision=found.revision, items=tuple(item for item, _ in shown)), b"")]
    omitted = {"value": ""} if keys_only else {}
    items = [msgspec.structs.asdict(item) | {"section": section} | omitted for item, section in shown]
    whole = {"revision": found.revision, "items": items, "more": len(shown) < len(present)}
    if printing.print_structured(console, form, msgspec.json.encode(whole)):
        pass
    elif form == "name" or keys_only:
        kv_listing.print_names(console, pages)
    elif form == "value" or (form == "plain" and not prefix):
        kv_listing.print_values(console, pages, alone=form == "value" and not prefix)
        if form == "plain" and shown:
            console.message(kv_sites.describe_source("from", shown[0][1]))
    else:
        schemas = kv_schemas.read(console, key)
        rows = [
            (wording.escape_line_breaks(item.name), kv_listing.format_value(item, schemas), section or "base")
            for item, section in shown
        ]
        console.say_coloured(printing.table(("KEY", "VALUE", "SECTION"), rows))
    for one in (one for one in selected if one.value is None):
        console.message(f"{site_text.format_folder(one.key)} is {kv_sites.describe_source('removed by', one.section)}")
    if not present and not prefix:
        console.message(f"no such key at site {site}: {wording.escape_line_breaks(key)}")
        return exits.Exit.UNEXPECTED
    return exits.Exit.OK
