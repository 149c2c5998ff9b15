"""Finds the entries of a mapping that a section drops without `!override`.

Mappings are merged key by key. If either side has a mapping as a single key, the later side replaces it as a whole.
"""

import collections
import contextlib
import functools
import itertools
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from coordinator.keyspace.sites import evaluation, sections
from tiercast.api import site_values
from tiercast.common import key_names
from tiercast_core import names

NAMED: Final = 20  # entries of one loss
_REPLACED: Final = sentinel("_REPLACED")
"""Stands for a name with `!reset` or `!override`."""

_Path = tuple[str, ...]
_Folder = dict[str, Any]
"""Has the bytes of each key, and another such mapping for each subfolder."""


def find(content: evaluation.FolderState, sites: sections.Sites) -> tuple[site_values.Loss, ...]:
    """Call it in a thread."""
    own, base = content.sections, content.base
    if not own:
        return ()
    merger, comparison = sections.Merger(own, base), _Comparison(content)
    found: dict[tuple[str, _Path, tuple[str, ...], int], list[names.SiteName]] = collections.defaultdict(list)
    for earlier, following in _steps(content, sites).items():
        old = _nest((name.decode(errors="replace"), value) for name, value in merger.merge(earlier).over(base).items())
        for selector, members in following.items():
            for path, entries, count in comparison.of_folders(old, _nest_section(own.by_selector[selector]), ()):
                found[selector, path, entries, count] += members
    folder = base.folder.decode()
    return tuple(
        site_values.Loss(key=folder + "/".join(path), section=one, entries=lost, count=count, sites=tuple(sorted(at)))
        for (one, path, lost, count), at in found.items()
    )


def _steps(
    content: evaluation.FolderState, sites: sections.Sites
) -> Mapping[_Path, Mapping[str, list[names.SiteName]]]:
    """Return the sites of each section that changes a mapping, by the selectors that precede the section."""
    own = content.sections
    inherited = itertools.chain(
        (
            (name.decode(errors="replace"), value.decode(errors="replace"))
            for name, value in content.base.values.items()
        ),
        *(own.by_selector[one].values.items() for one in own.labels),
    )
    mappings = {name.partition("/")[0] for name, text in inherited if "/" in name or text.lstrip().startswith("{")}
    if not mappings:
        return {}
    changing = {
        selector
        for selector, section in own.by_selector.items()
        if not mappings.isdisjoint([name.partition("/")[0] for name in section.values])
    }
    steps: dict[_Path, dict[str, list[names.SiteName]]] = collections.defaultdict(dict)
    for site, selectors in own.matching_by_site(sites).items():
        for index in () if changing.isdisjoint(selectors) else range(len(selectors)):
            if selectors[index] in changing:
                steps[selectors[:index]].setdefault(selectors[index], []).append(site)
    for selector in filter(changing.__contains__, own.unmatched(sites)):
        steps[()][selector] = []
    return steps


def _nest(items: Iterable[tuple[str, bytes]]) -> _Folder:
    """A folder wins over a key of the same name, which only stands for it."""
    root: _Folder = {}
    for name, value in items:
        if key_names.is_type_marker(name):
            continue
        *parents, last = name.split("/")
        folder = root
        for parent in parents:
            if not isinstance(folder.get(parent), dict):
                folder[parent] = {}
            folder = folder[parent]
        if last:
            folder.setdefault(last, value)
    return root


def _nest_section(section: site_values.Section) -> _Folder:
    root = _nest((name, text.encode()) for name, text in section.values.items())
    for *parents, last in (name.split("/") for name in section.removed):
        with contextlib.suppress(KeyError, TypeError):  # the section sets nothing beside that name
            functools.reduce(dict.__getitem__, parents, root)[last] = _REPLACED
    return root


class _Comparison:
    def __init__(self, content: evaluation.FolderState) -> None:
        self._shape = content.checkers[-1].shape  # of the folder's own schema
        self._decoded: dict[tuple[_Path, bytes], object] = {}

    def of_folders(self, old: _Folder, new: _Folder, path: _Path) -> Iterator[tuple[_Path, tuple[str, ...], int]]:
        """Yield each replaced mapping that loses entries, with the first of them and their number."""
        for name in filter(old.__contains__, new):
            if isinstance(old[name], dict) and isinstance(new[name], dict):
                yield from self.of_folders(old[name], new[name], (*path, name))
            elif lost := list(self._lacking(old[name], new[name], (*path, name), "")):
                entries = itertools.chain.from_iterable(some for some, _ in lost)
                yield (*path, name), tuple(itertools.islice(entries, NAMED)), sum(count for _, count in lost)

    def _lacking(self, old: object, new: object, path: _Path, shown: str) -> Iterator[tuple[list[str], int]]:
        if new is _REPLACED or not (before := self._entries(old, path)):
            return
        after = self._entries(new, path)
        kept = [name for name in after if name in before]
        if count := len(before) - len(kept):
            yield list(itertools.islice((shown + name for name in before if name not in after), NAMED)), count
        for name in kept:
            yield from self._lacking(before[name], after[name], (*path, name), f"{shown}{name}/")

    def _entries(self, value: object, path: _Path) -> Mapping[str, object]:
        """Return the entries of a folder, of a key or of a part of a key's value."""
        if isinstance(value, bytes) and value.lstrip().startswith(b"{"):
            if (path, value) not in self._decoded:
                self._decoded[path, value] = self._shape.at(path).decode(value.decode(errors="replace"))
            value = self._decoded[path, value]
        return value if isinstance(value, dict) else {}
