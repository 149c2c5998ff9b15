"""Reads the values by site of owned folders, for `tiercast kv get --site`, `kv export` and `kv import`."""

import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import key_names, wording
from tiercast.connection import key_requests
from tiercast_cli.console import session
from tiercast_cli.console.output import key_lines
from tiercast_cli.keys.settings import kv_schemas, site_text


def reject_empty(site: str | None) -> None:
    if site == "":
        raise errors.UsageError("--site is empty", hint="name a site")


def read(console: session.Session, key: str, site: str | None = None) -> site_values.FolderSites:
    """Return the values by site of the owned folder that contains a key, and warn of its invalid sites. Raises
    `RefusedError` if the given site does not have the folder.
    """
    reject_empty(site)
    ask = key_requests.get("sites", {"key": key, **({"site": site} if site else {})})
    found = console.client().call(ask).as_(site_values.FolderSites)
    for group, text in zip(found.invalid, site_text.describe_invalid(found.prefix, found.invalid), strict=True):
        if site and not group.has_values:
            raise errors.RefusedError(text, hint="correct the site's labels, or the sections with `tiercast kv apply`")
        console.message(f"warning: {text}")
    return found


def read_owned_folders(console: session.Session, prefix: str) -> list[key_lines.Folder]:
    """Return the owned folders that lie within a prefix."""
    found = []
    for one in kv_schemas.read(console, prefix).stored:
        if one.owned and one.prefix.startswith(key_names.absolute(prefix)):
            sections = msgspec.json.encode(read(console, one.prefix).sections if one.has_sections else ())
            found.append(key_lines.to_folder(one.prefix, one.text.encode(), sections))
    return found


def to_item(value: site_values.Value) -> kv.Item:
    """Convert a value that the site has. If the value is in base64, the key of an item is too."""
    fields = {name: getattr(value, name) for name in kv.Item.__struct_fields__}
    if value.encoding:
        fields["key"] = key_requests.to_base64(value.key.encode())
    return kv.Item(**fields)


def describe_source(words: str, section: str) -> str:
    names = {"": "the base", site_values.KEPT: "an earlier version of the folder, which the site keeps"}
    names[site_values.STAGED] = "a staged change that is still running"
    return f"{words} {names.get(section, f'the section {wording.escape_line_breaks(section)}')}"
