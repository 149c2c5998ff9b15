"""Compares `tiercast/2` sources, for the edits that the compiled document does not show: comments, and templates or
variables that no role uses.

Layout, the order of keys and the division into files never count as an edit. The module is pure.
"""

import collections
import functools
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from tiercast_core.document.compiler import upgrade
from tiercast_core.document.reading import section_index

_COMMENT = re.compile(r"(?:^|\s)(#.*\S)")
_VARIABLE = re.compile(r"\{var:([^\s{}]+)\}")
_ABSENT = msgspec.UNSET

type _Path = tuple[str, ...]


class Source:
    """The files of a valid source. They are parsed only if their lines cannot answer a question."""

    def __init__(self, files: section_index.Files) -> None:
        self.files = files

    @functools.cached_property
    def lines(self) -> collections.Counter[str]:
        return collections.Counter(
            filter(None, (one.strip() for file in self.files for one in section_index.lines(file)))
        )

    @functools.cached_property
    def comments(self) -> frozenset[str]:
        """The comments of the YAML files. In JSON, a `#` is always part of a string."""
        files = (file for file in self.files if "#" in file[1] and not file[1].lstrip("\ufeff \t\r\n").startswith("{"))
        lines = (line for file in files for line in section_index.lines(file) if "#" in line)
        return frozenset(match[1] for line in lines if (match := _COMMENT.search(line)))

    @property
    def content(self) -> Mapping[str, Any]:
        return _content(self.files)


@functools.lru_cache(maxsize=3)  # a plan and its apply both read the earlier, the active and the new source
def _content(files: section_index.Files) -> Mapping[str, Any]:
    whole: dict[str, Any] = {}
    for _, _, part in section_index.parts(files):
        for key, value in upgrade.with_nested_templates(part.value).items():
            whole[key] = whole[key] | (value or {}) if isinstance(whole.get(key), dict) else value
    return whole


class Fate(msgspec.Struct, frozen=True):
    """What a new source does to an earlier edit."""

    undone: tuple[_Path, ...] = ()
    """The paths that return to their state from before the edit."""
    undoes_comments: bool = False
    is_kept: bool = False
    """Whether the new source contains the whole edit, which shows that it was copied after that edit."""


def fate_of_edit(before: Source, after: Source, active: Source, new: Source) -> Fate:
    """Return what replacing the `active` source with the `new` one does to the edit from `before` to `after`."""
    added, removed = after.lines - before.lines, before.lines - after.lines
    if not (added & (active.lines - new.lines) or removed & (new.lines - active.lines)):
        return Fate(is_kept=bool(added or removed) and added <= active.lines)
    moved = _without_places(set(_leaves(new.content)).difference(_leaves(active.content)))
    paths = tuple(_undone_paths((), [one.content for one in (before, after, active, new)], moved))
    written, deleted = (after.comments - before.comments) & active.comments, before.comments - after.comments
    undoes_comments = bool(written or deleted - active.comments) and not written & new.comments
    return Fate(paths, undoes_comments and deleted <= new.comments)


def _undone_paths(path: _Path, values: list[Any], moved: collections.Counter[tuple[str, str]]) -> Iterator[_Path]:
    """Yield the paths at which the last of four `values` returns to the first one. A value that the new source has
    `moved` to another place or name is not lost.
    """
    before, after, active, new = values
    if before == after or active == new:
        return
    if all(isinstance(one, dict) for one in (after, active, new)):
        maps = [one if isinstance(one, dict) else {} for one in values]
        for key in sorted({*maps[0], *after}, key=str):
            yield from _undone_paths((*path, str(key)), [one.get(key, _ABSENT) for one in maps], moved)
    elif new is _ABSENT:
        if before is _ABSENT and not _without_places(_leaves(active, path)) <= moved:
            yield path
    elif (active, new) == (after, before):
        yield path


def _leaves(value: object, path: _Path = ()) -> Iterator[tuple[_Path, str]]:
    """Yield the path and the text of each value in nested maps."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from _leaves(item, (*path, str(key)))
    else:
        yield path, repr(value)


def _without_places(leaves: Iterable[tuple[_Path, str]]) -> collections.Counter[tuple[str, str]]:
    """Count values by their own key, whatever map they are in."""
    return collections.Counter((path[-1], value) for path, value in leaves)


def has_hidden_edit(old: Source, new: Source, compiled_templates: Collection[str]) -> bool:
    """Return whether two sources differ in a comment, or in a template or a variable that neither of them uses."""
    if old.comments != new.comments:
        return True
    text = "\n".join(text for one in (old, new) for _, text in one.files)
    if "templates" not in text and "variables" not in text:
        return False
    first, second = (dict(_definitions(one.content)) for one in (old, new))
    sites = (site for one in (old, new) for site in (one.content.get("sites") or {}).values())
    used = {("site_templates", site.get("like")) for site in sites if isinstance(site, dict)}
    used |= {("templates", name) for name in compiled_templates}
    used |= {("variables", name) for name in _VARIABLE.findall(text)}
    return any(first.get(key) != second.get(key) for key in {*first, *second} - used)


def _definitions(content: Mapping[str, Any]) -> Iterator[tuple[tuple[str, str], object]]:
    for section in (content, *(content.get(section_index.KEY) or {}).values()):
        for kind in ("templates", "site_templates", "variables"):
            yield from (((kind, name), value) for name, value in ((section or {}).get(kind) or {}).items())
