"""Works out how a change that has been written to its folder goes back.

Invariant: going back never overwrites a later write, even one that has stored the same value again.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import record
from tiercast.api import site_values
from tiercast.common import key_names, key_types

_SECTION, _VALUE, _REMOVED = range(3)
_PRESENT: Final = "present"

_Parts = dict[tuple[str, int, str], str]
"""Sections as independent parts, by their selector, their kind and their name."""


class Present(NamedTuple):
    """What has become of a folder since the change was written."""

    values: Mapping[bytes, bytes]
    written: Collection[bytes]
    """The names of the keys that have been written or deleted since."""
    schema: bytes | None
    """It is empty if the folder has none, and None if it has been written since."""
    sections: Sequence[bytes]
    """The later versions of the sections, which end with the current one."""


def invert(stored: record.Record, present: Present) -> tuple[record.FolderPatch, list[str]]:
    """Return what to write, and the names of the parts that stay because of later writes."""
    old, new = stored.old, stored.new
    kept = {name for name, value in new.values.items() if name in present.written or present.values.get(name) != value}
    retyped = {_folder_of(name) for name in present.written if key_names.is_type_marker(name)}
    kept.update(name for name in new.values if key_names.is_type_marker(name) and _folder_of(name) in retyped)
    values = {name: value for name, value in old.values.items() if name not in kept}
    names = [name.decode(errors="backslashreplace") for name in sorted(kept) if not key_names.is_type_marker(name)]
    schema = old.schema if present.schema == new.schema else None
    if schema is None and new.schema is not None:
        names.append("the schema")
    text = None
    if old.sections is not None and new.sections is not None:
        text, selectors = _invert_sections(old.sections, new.sections, present.sections)
        names += (f"the section {one}" for one in selectors)
    return record.FolderPatch(values, schema, text), names


def _folder_of(marker: bytes) -> str:
    return key_types.folder_of(marker.decode(errors="replace"))


def _invert_sections(old_text: bytes, new_text: bytes, later_texts: Sequence[bytes]) -> tuple[bytes, list[str]]:
    if all(text == new_text for text in later_texts):
        return old_text, []
    old, new, later = split(old_text), split(new_text), [split(text) for text in later_texts]
    result, kept = dict(later[-1]), set()
    for part in {part for part, _ in old.items() ^ new.items()}:
        head = part[0], _SECTION, ""
        if any(one.get(part) != new.get(part) or (head in one) != (head in new) for one in later):
            kept.add(part[0])
        elif part in old:
            result[part] = old[part]
        else:
            del result[part]
    return _join(result, _order(old, new, later[-1])), sorted(kept)


def rebase_sections(old_text: bytes, new_text: bytes, onto_text: bytes) -> bytes:
    """Make the change from `old_text` to `new_text` to other sections."""
    old, new, onto = split(old_text), split(new_text), split(onto_text)
    result = {part: value for part, value in onto.items() if part in new or part not in old}
    result |= dict(new.items() - old.items())
    selectors = [[selector for selector, kind, _ in one if kind == _SECTION] for one in (onto, new)]
    return _join(result, list(dict.fromkeys((*selectors[0], *selectors[1]))))


def _order(old: _Parts, new: _Parts, current: _Parts) -> list[str]:
    """Return the selectors in their earlier order, unless a later write has added or moved one."""
    before, written, now = ([selector for selector, kind, _ in one if kind == _SECTION] for one in (old, new, current))
    return list(dict.fromkeys((*before, *now) if now == written else (*now, *before)))


def split(text: bytes) -> _Parts:
    parts: _Parts = {}
    for selector, one in sections.Sections(text).by_selector.items():
        parts[selector, _SECTION, ""] = "optional" if one.optional else _PRESENT
        parts |= {(selector, _VALUE, name): value for name, value in one.values.items()}
        parts |= {(selector, _REMOVED, name): _PRESENT for name in one.removed}
    return parts


def _join(parts: _Parts, order: Sequence[str]) -> bytes:
    grouped: dict[str, tuple[dict[str, str], ...]] = {}
    for (selector, kind, name), value in sorted(parts.items()):
        grouped.setdefault(selector, ({}, {}, {}))[kind][name] = value
    items = [
        site_values.NewSection(
            selector=selector,
            values=own[_VALUE],
            removed=tuple(own[_REMOVED]),
            optional=own[_SECTION].get("", _PRESENT) != _PRESENT,
        )
        for selector in order
        if (own := grouped.get(selector))
    ]
    return msgspec.json.encode(items) if items else b""


def describe(stored: record.Record) -> tuple[site_values.ValueChange, ...]:
    """Return the values that a running change replaces in the base and in each section."""

    def decode(value: bytes | None) -> str | None:
        return None if value is None else value.decode(errors="backslashreplace")

    values = ((name, one) for name, one in stored.new.values.items() if not key_names.is_type_marker(name))
    rows = [("", decode(name), decode(stored.old.values[name]), decode(one)) for name, one in values]
    old, new = split(stored.old.sections or b""), split(stored.new.sections or b"")
    changed = sorted({part for part, _ in old.items() ^ new.items() if part[1] == _VALUE})
    rows += ((part[0], part[2], old.get(part), new.get(part)) for part in changed)
    return tuple(
        site_values.ValueChange(key=f"{stored.change.prefix}{name}", old=before, new=after, section=selector)
        for selector, name, before, after in rows
    )
