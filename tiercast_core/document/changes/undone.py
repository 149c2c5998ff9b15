"""Detects where a new document would revert an earlier change, typically because the document was edited from an
outdated copy.

A path is reported only if both of these conditions hold:

- The active document still has the value that the earlier change set.
- The new document has an older value. That value may be from just before the change, or from a still older revision
  (see `paths_reset_to_older`).

The compiler moves a value between a template and its roles, depending on how many roles share the value. Roles are
therefore compared with the values that they inherit. The functions are pure and work on the canonical encoding of
documents.
"""

import functools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core.document.changes import as_written

_SECTIONS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_LARGE = ("sites", "servers", "roles", "structure")

Place = tuple[str, ...]
"""A path of keys from the root of the document."""


class UndonePaths(msgspec.Struct, frozen=True):
    """The parts of one earlier change that the new document reverts or overwrites. Both fields are empty if the
    new document keeps the whole change.
    """

    undone: tuple[Place, ...]
    """The paths that the new document resets to the value that they had just before the earlier change."""
    replaced: tuple[Place, ...]
    """The paths at which the new document overwrites the earlier change with some other value, which may be new or
    from an older revision.
    """


class Change:
    """The change from an active document to a new one. The functions of this module read only the entries that this
    change touches, so they give the same result for documents from which all other entries have been removed.
    """

    def __init__(self, active: bytes, target: bytes) -> None:
        old, new = _Values(active), _Values(target)
        self.keys = {
            name: _changed_keys(old.entries(name), new.entries(name)) if old.section(name) != new.section(name) else []
            for name in _LARGE
        }
        """The names of the changed entries in each large section."""
        self.active, self.target = self._narrow_values(old), self._narrow_values(new)

    def narrow(self, body: bytes) -> bytes:
        """Return a document without the roles, servers and sites that the change does not touch."""
        return self._narrow_values(_Values(body))

    def _narrow_values(self, values: _Values) -> bytes:
        sections: dict[str, object] = dict(values.sections)
        for name in sections.keys() & self.keys.keys():
            entries = values.entries(name) if self.keys[name] else {}
            sections[name] = {key: entries[key] for key in self.keys[name] if key in entries}
        return msgspec.json.encode(sections)


def _changed_keys(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    changed = [key for key, value in new.items() if old.get(key) != value]
    return changed + [key for key in old.keys() - new.keys() if old[key] is not None]


def format_path(place: Place) -> str:
    """Format a path for a message."""
    return as_written.path(place)


def find_undone_paths(before: bytes, after: bytes, active: bytes, target: bytes) -> UndonePaths:
    """Check whether a new document (`target`) would revert or overwrite an earlier change, and return the affected
    paths. `before` and `after` are the documents before and after the earlier change. A path is reported only if
    the `active` document still has the value from that change.
    """
    bodies = tuple(_SECTIONS.decode(body) for body in (before, after, active, target))
    conflicts = [one for name in _keys_changed_twice(bodies) for one in _section_conflicts(name, bodies)]
    return UndonePaths(
        tuple(place for place, is_undone in conflicts if is_undone),
        tuple(place for place, is_undone in conflicts if not is_undone),
    )


def paths_reset_to_older(older: bytes, active: bytes, target: bytes, wanted: Iterable[Place]) -> frozenset[Place]:
    """Find the values that the new document `target` resets to an earlier revision (`older`), and return their
    paths. Only the paths in `wanted` are examined.

    A multi-line text counts as reset if `target` restores the lines from `older`, even if other lines have been
    edited since.
    """
    documents = tuple(map(_Values, (older, active, target)))
    paths = set[Place]()
    for place in wanted:
        before, present, new = (document.value_at(place) for document in documents)
        if before == new or _reverts_lines([before, present, present, new]):
            paths.add(place)
    return frozenset(paths)


def without_side_effects(
    found: Sequence[Place],
    bodies: tuple[bytes, bytes, bytes, bytes],
    renamed_roles: Collection[str],
    omitted_templates: Collection[str] = (),
    has_new_template: bool = False,
) -> tuple[Place, ...]:
    """Return those of the undone paths that are not a side effect of a removal, of a rename or of the compiler.

    `bodies` holds the same four documents as for `find_undone_paths`, but they must be whole. `renamed_roles` holds the
    names that roles have in the active document and lose in the new one. `omitted_templates` are still in the new
    source, but a `count` of 0 has left them without roles. `has_new_template` means that the earlier change has written
    one of them.
    """
    before, after, active, target = map(_Values, bodies)
    added = ((name, key) for name in _LARGE for key in after.entries(name) if key not in before.entries(name))
    # An outdated copy has none of the entries that the earlier change has added.
    knows_change = has_new_template or any(
        key in target.entries(name) or (name == "roles" and key in renamed_roles) for name, key in added
    )

    def is_undone(place: Place) -> bool:
        if place[0] == "templates" and len(place) > 1 and place[1] in omitted_templates:
            return False
        if place[0] == "applications" and place[2:] == ("templates",) and omitted_templates:
            return False
        if place[0] == "templates" and len(place) > 2:
            return _reaches_a_role(place, active, target)
        if place[0] in _LARGE and len(place) > 1 and place[1] not in target.entries(place[0]):
            return not (knows_change or place[1] in before.entries(place[0]))
        return not (knows_change and place[0] == "structure")

    return tuple(filter(is_undone, found))


def _reaches_a_role(place: Place, active: _Values, target: _Values) -> bool:
    """Return whether a role inherits a template's value in both documents, or else whether the template is unused."""
    is_used = False
    for role in active.entries("roles").keys() & target.entries("roles").keys():
        if target.own_value(("roles", role, "like")) == place[1]:
            is_used, own = True, ("roles", role, *place[2:])
            if _is_inherited(active.own_value(own), active.own_value(place), target.own_value(place)) and _is_inherited(
                target.own_value(own), active.own_value(place), target.own_value(place)
            ):
                return True
    return not is_used


def _is_inherited(own: object, old: object, new: object) -> bool:
    """Return whether a role with the value `own` notices that its template's value changes from `old` to `new`."""
    if not isinstance(own, dict):
        return own is None and old != new
    old, new = (one if isinstance(one, dict) else {} for one in (old, new))
    return any(_is_inherited(own.get(key), old.get(key), new.get(key)) for key in {*old, *new})


def change_touches_paths(before: bytes, after: bytes, wanted: Iterable[Place]) -> bool:
    """Return whether the change from `before` to `after` affects one of the paths in `wanted`."""
    old, new = _Values(before), _Values(after)
    return any(old.value_at(place) != new.value_at(place) for place in wanted)


class _Values:
    """Looks up values in an encoded document. Each section is split into its entries only once."""

    def __init__(self, body: bytes) -> None:
        self.sections = _SECTIONS.decode(body)
        self._entries: dict[str, Mapping[str, msgspec.Raw]] = {}
        self._plain = functools.cache(msgspec.json.decode)

    def section(self, name: str) -> msgspec.Raw | None:
        return self.sections.get(name)

    def entries(self, name: str) -> Mapping[str, msgspec.Raw]:
        if name not in self._entries:
            section = self.section(name)
            is_map = section is not None and bytes(section).startswith(b"{")
            self._entries[name] = _SECTIONS.decode(section) if section and is_map else {}
        return self._entries[name]

    def value_at(self, place: Place) -> object:
        """Return the value at a path, or None if there is none. A role inherits from its template."""
        value = self.own_value(place)
        if value is None and place[0] == "roles" and len(place) > 2:
            like = self.own_value((*place[:2], "like"))
            return self.own_value(("templates", like, *place[2:])) if isinstance(like, str) else None
        return value

    def own_value(self, place: Place) -> object:
        if len(place) == 1:
            return _decode_raw(self.section(place[0]))
        value = self._plain(bytes(self.entries(place[0]).get(place[1], b"null")))
        for key in place[2:]:
            value = value.get(key) if isinstance(value, dict) else None
        return value


_Bodies = tuple[Mapping[str, Any], ...]


def _keys_changed_twice(bodies: _Bodies) -> list[str]:
    """Return the keys of a map that are modified twice: by an earlier change and again by the new document.
    `bodies` holds four versions of the map: before the earlier change, after it, in the active document and in the
    new document.
    """
    before, after, active, target = bodies
    return sorted(key for key in _changed_keys(before, after) if active.get(key) != target.get(key))


def _section_conflicts(name: str, bodies: _Bodies) -> Iterator[tuple[Place, bool]]:
    """Yield `(path, is_reverted)` for each conflict between the new document and an earlier change, in the section
    `name`. `is_reverted` is True if the new document reverts the change, and False if it overwrites the change.

    A map is compared entry by entry, because most entries of a large map are unchanged and need not be decoded.
    """
    raws = [body.get(name) for body in bodies]
    if all(raw is None or bytes(raw).startswith(b"{") for raw in raws):
        entries = tuple({} if raw is None else _SECTIONS.decode(raw) for raw in raws)
        known: dict[tuple[bytes, ...], list[tuple[Place, bool]]] = {}  # many roles are equal
        templates = [_decode_raw(body.get("templates")) or {} for body in bodies] if name == "roles" else []
        for key in _keys_changed_twice(entries):
            versions = tuple(bytes(entry.get(key, b"null")) for entry in entries)
            if versions not in known:
                values = list(map(msgspec.json.decode, versions))
                values = _as_inherited(values, templates) if templates else values
                known[versions] = list(_conflicts_below((), values))
            yield from (((name, key, *below), is_reverted) for below, is_reverted in known[versions])
    else:
        yield from _conflicts_below((name,), [_decode_raw(raw) for raw in raws])


def _as_inherited(roles: list[Any], templates: list[Any]) -> list[Any]:
    """Complete the versions of a role with the inherited values of the settings that any version has itself."""
    inherited = [role and known.get(role.get("like")) for role, known in zip(roles, templates, strict=True)]
    return [role and filled for role, filled in zip(roles, _with_inherited(roles, inherited), strict=True)]


def _with_inherited(own: list[Any], inherited: list[Any]) -> list[Any]:
    maps = [one for one in own if isinstance(one, dict)]
    if not maps or any(one is not None and not isinstance(one, dict) for one in own):
        return [fallback if one is None else one for one, fallback in zip(own, inherited, strict=True)]
    columns = {
        key: _with_inherited(
            *([one.get(key) if isinstance(one, dict) else None for one in side] for side in (own, inherited))
        )
        for key in set().union(*maps)
    }
    result = []
    for index, one in enumerate(own):
        values = {key: column[index] for key, column in columns.items() if column[index] is not None}
        result.append(values or one)
    return result


def _decode_raw(raw: msgspec.Raw | None) -> object:
    return None if raw is None else msgspec.json.decode(raw)


def _conflicts_below(place: Place, values: list[Any]) -> Iterator[tuple[Place, bool]]:
    """Yield `(path, is_reverted)` for each conflict between the new document and an earlier change, at or below the
    path `place`. `is_reverted` is True if the new document reverts the change, and False if it overwrites the
    change.
    """
    before, after, active, target = values
    if before == after or active == target:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        maps = tuple(value if isinstance(value, dict) else {} for value in values)
        for key in _keys_changed_twice(maps):
            yield from _conflicts_below((*place, key), [one.get(key) for one in maps])
    elif (active, target) == (after, before) or _reverts_lines(values):
        yield place, True
    elif active == after:
        yield place, False


def _reverts_lines(values: list[Any]) -> bool:
    """Return whether the new document undoes an earlier change to a text or list. The comparison covers only the
    lines that the earlier change added or removed, so other lines may have been edited since.
    """
    if not (all(isinstance(one, str) for one in values) or all(isinstance(one, list) for one in values)):
        return False
    before, after, active, target = (_lines(value) for value in values)
    added, removed = after - before, before - after
    in_force = added <= active and not removed & active
    return bool(added or removed) and in_force and not added & target and removed <= target


def _lines(value: str | list[Any]) -> set[bytes | str]:
    return set(value.split("\n")) if isinstance(value, str) else {msgspec.json.encode(one) for one in value}
