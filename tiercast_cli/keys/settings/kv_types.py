"""Plans the markers that give a folder's keys the types and the order of their files. Does no I/O.

Invariant: markers change only together with something that the command shows.
"""

import collections
import functools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from tiercast.common import key_names, key_shapes, key_tree, key_types, limits, wording
from tiercast_cli.keys.settings import kv_changes, kv_sites_file, settings_keys


def build_markers(
    stored: kv_changes.Stored,
    plan: kv_changes.Plan,
    codes: key_types.Entries,
    schemas: Mapping[str, settings_keys.Schema],
    sections: Sequence[kv_sites_file.Section] | None,
) -> list[str]:
    """Return the absolute markers after an apply. `codes` has the keys of the files, and `sections` is None if the
    stored ones stay. Only the folders of the files get new markers.
    """
    texts = _resulting_texts(stored, plan)
    old = key_types.by_folder(name.removeprefix(plan.prefix) for name in _list_markers(stored))
    filled, given = key_tree.folders(texts), _group(codes)
    keeps_all = sections is None and any(one.has_sections for one in plan.schemas.stored)
    own = _place_sections(sections or (), given, codes)
    result = {folder: entries for folder, entries in old.items() if folder[:-1] in filled or (texts and not folder)}
    for folder in {*given, *own}:
        declared = key_types.list_declared(_find_shape(schemas, folder), {one[:-1] for one in given}, folder)
        kept = {
            name: declared[name] if declared.get(name) and set(declared[name]) != set(before) else before
            for name, before in old.get(folder, {}).items()
            if keeps_all or name in declared or folder + name in texts or folder + name in filled
        }
        new = given.get(folder, {})
        merged = _merge(kept, new | {name: one for name, one in own.get(folder, {}).items() if name not in new})
        result[folder] = merged | {name: one for name, one in declared.items() if name not in merged}
    return [one for folder, entries in result.items() for one in key_types.to_markers(plan.prefix + folder, entries)]


def _find_shape(schemas: Mapping[str, settings_keys.Schema], folder: str) -> key_shapes.Shape:
    covering = [name for name in schemas if not name or folder.startswith(f"{name}/")]
    if (start := max(covering, key=lambda name: schemas[name].is_owned, default=None)) is None:
        return settings_keys.NO_SCHEMA.shape
    return schemas[start].shape.at(filter(None, folder.removeprefix(start).split("/")))


def _group(codes: key_types.Entries) -> dict[str, key_types.Entries]:
    """Return the entries of each folder, which include its subfolders."""
    found = collections.defaultdict[str, key_types.Entries](dict)
    for name, own in codes.items():
        folder = ""
        for part in name.split("/"):
            found[folder].setdefault(part, own if folder + part == name else "")
            folder += f"{part}/"
    return dict(found)


def _place_sections(
    sections: Sequence[kv_sites_file.Section], folders: Collection[str], base: key_types.Entries
) -> dict[str, key_types.Entries]:
    """Return the entries for the keys of sections, each in the nearest folder of the base that all sites have."""
    removed = tuple({f"{name}/" for section in sections for name in section.removed})
    found, first = collections.defaultdict[str, key_types.Entries](dict), {one[:-1]: "" for one in folders} | base
    for section in sections:
        for name, codes in section.codes.items():
            above = (f"{one}/" for one in key_tree.folders([name]))
            anchor = max((one for one in above if one in folders and not one.startswith(removed)), key=len, default="")
            own, text = name.removeprefix(anchor), section.texts[name]
            usual = found[anchor].setdefault(own, first.setdefault(name, codes))
            if key_types.choose(text, usual) != (wanted := key_types.choose(text, codes)):
                found[anchor][key_types.name_exception(own, text)] = wanted
    return dict(found)


def _merge(old: key_types.Entries, new: key_types.Entries) -> key_types.Entries:
    """Return all entries, with those of `new` in their order. The others stay in their places, so that two files for
    one folder do not reorder each other.
    """
    names, pending = list[str](), iter(new)
    for name in old:
        for following in pending if name in new else [name]:
            names.append(following)
            if following in old:
                break
    return {name: new[name] if name in new else old[name] for name in (*names, *pending)}


def _list_markers(stored: kv_changes.Stored) -> list[str]:
    return [key.decode(errors="replace") for key in stored.items if key_names.is_type_marker(key)]


def _resulting_texts(stored: kv_changes.Stored, plan: kv_changes.Plan) -> dict[str, str]:
    values = kv_changes.apply_changes(stored, plan.changes).items()
    return key_tree.drop_placeholders(
        {
            key.decode(errors="replace").removeprefix(plan.prefix): data.decode(errors="replace")
            for key, data in values
            if data is not None
        }
    )


def add_to_plan(
    stored: kv_changes.Stored,
    plan: kv_changes.Plan,
    markers: Iterable[str],
    sections: Sequence[kv_sites_file.Section] = (),
) -> None:
    """Let a complete plan replace the stored markers, and describe what that changes for a program.

    A key with a new type or place is written again, so that its history shows the change, and its programs answer.
    """
    before, after = set(_list_markers(stored)), set(markers)
    if before == after:
        return
    old, new, touched = key_types.Types(before), key_types.Types(after), [one.decode() for one in plan.rewritten]
    texts = {plan.prefix + name: text for name, text in _resulting_texts(stored, plan).items()}
    changed = {one.key for one in plan.changes}
    kept = {name: text for name, text in texts.items() if name.encode() not in changed}
    own = [(plan.prefix + name, text) for section in sections for name, text in section.texts.items()]
    is_new = bool(plan.section_changes)  # the difference then shows the values of the sections
    for name, text in dict.fromkeys((*kept.items(), *own)):
        was, now = (key_types.choose(text, one) or one[0] for one in (old.codes(name, text), new.codes(name, text)))
        if was != now and (kept.get(name) == text or not is_new):
            shown = kv_changes.format_key(name.encode())
            plan.retyped.append(f"~ type of {shown}: {key_types.NAMES[was]} -> {key_types.NAMES[now]}")
            touched.append(name)
    plan.retyped = list(dict.fromkeys(plan.retyped))  # a section can have the same change as the base
    # A folder without markers has had no order, so its first one is worth a line only if nothing else changes.
    placed = filter(new.has_place, texts) if before or plan.is_empty else ()
    document = _nest_names(name for name in placed if name.encode() in stored.items)
    for place, names in _find_moves(old.arrange(document), new.arrange(document), ""):
        shown = kv_changes.format_key(place.encode())
        plan.retyped.append(f"~ order of {shown}: {wording.escape_line_breaks(wording.listing(names))}")
        if not any(key.startswith(place.encode()) for key in changed):
            touched += [name for name in kept if name.startswith(place)][:1]
    if not plan.is_empty:
        room = max(limits.KV_TXN_CONDITIONS - len(changed), 0)
        for key in [name.encode() for name in dict.fromkeys(touched) if name in kept][:room]:
            if (item := stored.items.get(key)) and not item.lease:
                plan.hidden.append(kv_changes.KeyChange(key, item, item.data))
        for key in sorted(map(str.encode, before ^ after)):
            plan.hidden.append(kv_changes.KeyChange(key, item := stored.items.get(key), None if item else b""))


def _nest_names(names: Iterable[str]) -> dict[str, Any]:
    """Unlike `key_tree.nest`, this accepts any keys."""
    document: dict[str, Any] = {}
    for name in sorted(names):
        functools.reduce(lambda folder, part: folder.setdefault(part, {}), name.split("/"), document)
    return document


def _find_moves(old: Mapping[str, Any], new: Mapping[str, Any], folder: str) -> Iterator[tuple[str, list[str]]]:
    if list(old) != list(new):
        yield folder, list(new)
    for name, below in new.items():
        yield from _find_moves(old[name], below, f"{folder}{name}/")
