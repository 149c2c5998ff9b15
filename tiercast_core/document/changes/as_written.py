"""Shows the settings that the compiler stores in `tiercast.*` labels under the keys that the user has written.

The result is only for display. The rules and the JSON of a plan use the difference between the stored documents.
"""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core.document import receivers, rollout_settings
from tiercast_core.document.changes import diff, renames

_LABELS = "labels"
_INTERNAL = f"{_LABELS}.tiercast."
_SECTIONS = {label: label.removeprefix("tiercast.") for label in (rollout_settings.ROLLOUT_LABEL, receivers.LABEL)}


def without_internal_labels(stored: diff.Difference) -> diff.Difference:
    """Return a difference without internal labels. A changed `rollout` or `notify` section becomes a changed setting,
    and a rename becomes one change. The compiler chooses the `schema` of a stored document by the features that it
    uses, so that setting is left out beside another change.
    """
    stored = renames.merge_renames(stored)
    others = tuple(change for change in stored.settings if change.path != "schema")
    if others != stored.settings and (others or stored.roles or stored.templates or stored.idle):
        stored = msgspec.structs.replace(stored, settings=others)
    sites, servers = _items(stored.sites), _items(stored.servers)
    if (sites, servers) == (stored.sites, stored.servers):
        return stored
    settings = stored.settings
    for name in _SECTIONS.values():
        if sections := [change for site in sites for change in site.changes if change.path == name]:
            sections += (change for change in settings if change.path == name)
            old, new = _section([one.old for one in sections]), _section([one.new for one in sections])
            settings = (*(one for one in settings if one.path != name), *diff.changed_values(old, new, name))
            sites = tuple(_without_section(sites, name))
    return msgspec.structs.replace(stored, sites=sites, servers=servers, settings=settings)


def path(keys: Sequence[str]) -> str:
    """Return the dotted path of a value of the document, such as `sites.north.window`."""
    if len(keys) == 4 and keys[2] == _LABELS and keys[3] in _SECTIONS:
        return _SECTIONS[keys[3]]
    return ".".join(keys).replace(f".{_INTERNAL}", ".", 1)


def _items(items: Sequence[diff.SiteOrServerChange]) -> tuple[diff.SiteOrServerChange, ...]:
    return tuple(
        msgspec.structs.replace(item, changes=tuple(_changes(item.changes)))
        if any(change.path.startswith(_LABELS) for change in item.changes)
        else item
        for item in items
    )


def _changes(changes: Sequence[diff.Change]) -> Iterator[diff.Change]:
    for change in changes:
        is_whole = change.path == _LABELS  # the first label was added, or the last one removed
        for one in diff.changed_values(change.old or {}, change.new or {}, _LABELS) if is_whole else (change,):
            yield diff.Change(one.path.removeprefix(_INTERNAL), one.old, one.new)


def _section(values: Sequence[Any]) -> Mapping[str, Any]:
    """Return the section among these values, which hold it either as a map or as the JSON of a label."""
    for value in filter(None, values):
        with contextlib.suppress(msgspec.DecodeError):
            return value if isinstance(value, Mapping) else msgspec.json.decode(value, type=dict[str, Any])
    return {}


def _without_section(sites: Sequence[diff.SiteOrServerChange], name: str) -> Iterator[diff.SiteOrServerChange]:
    for site in sites:
        changes = tuple(change for change in site.changes if change.path != name)
        if changes or not site.changes:
            yield msgspec.structs.replace(site, changes=changes)
