"""Prints a folder, the values of one site, or a folder's sections as a file for `tiercast kv apply`."""

import collections
import contextlib
from collections.abc import Iterator, Mapping
from typing import Final

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import key_names, key_secrets, key_tree, wording
from tiercast.connection import key_requests
from tiercast_cli.console import exits, session
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_apply, kv_changes, kv_file, kv_schemas, kv_sites, kv_sites_file, site_text

_USE_LINES: Final = "`tiercast kv export` without -o can copy any keys"


def print_file(console: session.Session, prefix: str, form: str, site: str | None, *, sections: bool) -> int:
    """Raises `RefusedError` if no file can hold the keys."""
    folder = kv_apply.to_folder(prefix)
    if sections and site is not None:
        raise errors.UsageError("--site and --sites cannot be used together")
    if sections:
        _print_sections(console, folder, form)
    elif site is not None:
        values = [one for one in kv_sites.read(console, folder, site).values if one.key.startswith(folder)]
        items = (kv_sites.to_item(one) for one in values if one.value is not None)
        markers = {
            key: one
            for key, one in kv_changes.read_keys(console, folder).items.items()
            if key_names.is_type_marker(key)
        }
        own = {key_requests.key_bytes(one): one for one in items}
        _print_keys(console, folder, form, own | markers, _list_sources(values))
    else:
        stored = kv_changes.read_keys(console, folder)
        _print_keys(console, folder, form, stored.items, site_text.describe_export(stored.overriding_sites))
    return exits.Exit.OK


def _print_keys(
    console: session.Session, folder: str, form: str, items: Mapping[bytes, kv.Item], notes: list[str]
) -> None:
    stored = kv_apply.without_transient(items, kv_requests.read_usage(console), notes)
    if binary := [key for key, item in stored.items() if item.encoding]:
        raise errors.RefusedError(f"these keys are not text: {kv_changes.list_keys(binary)}", hint=_USE_LINES)
    texts = key_tree.drop_placeholders({item.key.removeprefix(folder): item.value for item in stored.values()})
    hidden = {item.key.removeprefix(folder): "" for key, item in stored.items() if key_names.is_type_marker(key)}
    secrets = dict.fromkeys(key_secrets.list_secrets(hidden), key_secrets.PLACEHOLDER)
    notes += kv_changes.describe_keys(
        [(folder + name).encode() for name in secrets], f"wrote {key_secrets.PLACEHOLDER} for {{}} that a secret holds"
    )
    with _refusing(_USE_LINES):
        console.raw(
            kv_file.format_file(texts | secrets | hidden, form, folder, kv_schemas.read(console, folder).stored)
        )
    known = texts | hidden
    markers = [key for key, item in stored.items() if item.key.removeprefix(folder) not in known]
    notes += kv_changes.describe_keys(markers, "left out {} marking a folder")
    console.message("\n".join((*notes, f"exported {wording.count(len(texts), 'key')}")))


def _list_sources(values: list[site_values.Value]) -> list[str]:
    found = collections.defaultdict(list)
    for one in (one for one in values if one.section):
        found["removed by" if one.value is None else "from", one.section].append(one.key.encode())
    return [
        f"{kv_sites.describe_source(verb, section)}: {kv_changes.list_keys(keys, len(keys))}"
        for (verb, section), keys in found.items()
    ]


def _print_sections(console: session.Session, folder: str, form: str) -> None:
    found = kv_sites.read(console, folder)
    if found.prefix != folder:
        owner = site_text.format_folder(found.prefix)
        raise errors.UsageError(f"the sections belong to the whole folder {owner}", hint=f"export {owner} instead")
    stored = kv_changes.read_keys(console, folder).items.values()
    base = {item.key.removeprefix(folder): item.value for item in stored if not (item.encoding or item.lease)}
    sections = [kv_sites_file.Section(one.selector, one.optional, one.values, one.removed) for one in found.sections]
    with _refusing(""):
        console.raw(kv_sites_file.format_file(sections, form, folder, kv_schemas.read(console, folder).stored, base))
    console.message(f"exported {wording.count(len(sections), 'section')}")


@contextlib.contextmanager
def _refusing(hint: str) -> Iterator[None]:
    try:
        yield
    except key_tree.ShapeError as error:
        raise errors.RefusedError(error.message, hint="; ".join(filter(None, (error.hint, hint)))) from None
