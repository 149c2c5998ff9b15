"""Detects the parts of an earlier change that a new document would revert, for example because it was edited from
an outdated copy.

The functions are pure and work on canonical bodies. A path is reported only if the active document still has the
value that the change set, and the new document has an earlier value. That value may be from just before the
change, or from an older revision that `holding` finds.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

_SECTIONS = msgspec.json.Decoder(dict[str, msgspec.Raw])

Place = tuple[str, ...]
"""Keys from the document down."""


class Found(msgspec.Struct, frozen=True):
    """What becomes of one change in the new document; both are empty where it stands there whole."""

    undone: tuple[Place, ...]
    """What stood there before the change stands there again."""
    replaced: tuple[Place, ...]
    """Something else does: new, or what an older revision had."""


def told(place: Place) -> str:
    """The path, for people."""
    return ".".join(place)


def places(before: bytes, after: bytes, active: bytes, target: bytes) -> Found:
    """Where `target` has no longer what the change from `before` to `after` made, and `active` still has."""
    bodies = tuple(_SECTIONS.decode(body) for body in (before, after, active, target))
    found = [one for name in _names(bodies) for one in _in_section(name, bodies)]
    return Found(
        tuple(place for place, is_undone in found if is_undone),
        tuple(place for place, is_undone in found if not is_undone),
    )


def holding(older: bytes, active: bytes, target: bytes, wanted: Iterable[Place]) -> frozenset[Place]:
    """Those of the places where `target` has what an older document had, or its lines where others changed them since."""
    bodies = tuple(_SECTIONS.decode(body) for body in (older, active, target))
    found = set[Place]()
    for place in wanted:
        before, present, new = (_at(body, place) for body in bodies)
        if before == new or _lines_taken_back([before, present, present, new]):
            found.add(place)
    return frozenset(found)


def touches(before: bytes, after: bytes, wanted: Iterable[Place]) -> bool:
    """Whether a change concerns one of the places."""
    bodies = tuple(_SECTIONS.decode(body) for body in (before, after))
    return any(_at(bodies[0], place) != _at(bodies[1], place) for place in wanted)


def _at(sections: Mapping[str, msgspec.Raw], place: Place) -> object:
    """None where nothing stands there."""
    found: Any = sections.get(place[0])
    for index, key in enumerate(place[1:], 1):
        if isinstance(found, msgspec.Raw):  # large maps are read entry by entry
            found = _SECTIONS.decode(found) if index == 1 and bytes(found).startswith(b"{") else _plain(found)
        found = found.get(key) if isinstance(found, dict) else None
    return _plain(found) if isinstance(found, msgspec.Raw) else found


_Bodies = tuple[Mapping[str, Any], ...]


def _names(bodies: _Bodies) -> list[str]:
    """Keys that the change touched and that the target has otherwise than the active document."""
    before, after, active, target = bodies
    keys = before.keys() | after.keys()
    return sorted(
        key for key in keys if before.get(key) != after.get(key) and active.get(key) != target.get(key)
    )


def _in_section(name: str, bodies: _Bodies) -> Iterator[tuple[Place, bool]]:
    """Large maps are read entry by entry: most entries are the same bytes on both sides."""
    raws = [body.get(name) for body in bodies]
    if all(raw is None or bytes(raw).startswith(b"{") for raw in raws):
        entries = tuple({} if raw is None else _SECTIONS.decode(raw) for raw in raws)
        for key in _names(entries):
            yield from _taken_back((name, key), [_plain(entry.get(key)) for entry in entries])
    else:
        yield from _taken_back((name,), [_plain(raw) for raw in raws])


def _plain(raw: msgspec.Raw | None) -> object:
    return None if raw is None else msgspec.json.decode(raw)


def _taken_back(place: Place, values: list[Any]) -> Iterator[tuple[Place, bool]]:
    """Places with whether they are undone."""
    before, after, active, target = values
    if before == after or active == target:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        maps = tuple(value if isinstance(value, dict) else {} for value in values)
        for key in _names(maps):
            yield from _taken_back((*place, key), [one.get(key) for one in maps])
    elif (active, target) == (after, before) or _lines_taken_back(values):
        yield place, True
    elif active == after:
        yield place, False


def _lines_taken_back(values: list[Any]) -> bool:
    """Of a text or a list in which others changed other lines meanwhile."""
    if not (all(isinstance(one, str) for one in values) or all(isinstance(one, list) for one in values)):
        return False
    before, after, active, target = (_lines(value) for value in values)
    added, removed = after - before, before - after
    in_force = added <= active and not removed & active
    return bool(added or removed) and in_force and not added & target and removed <= target


def _lines(value: str | list[Any]) -> set[bytes | str]:
    return set(value.split("\n")) if isinstance(value, str) else {msgspec.json.encode(one) for one in value}
