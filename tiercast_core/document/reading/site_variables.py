"""Compares and edits the variables that source files set for single sites. The module is pure.

A change that edits nothing else is a *pin*. All functions raise `UsageError` if a file is unreadable.
"""

import contextlib
import functools
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from tiercast import errors
from tiercast_core.document import model
from tiercast_core.document.reading import application_sections, section_index
from tiercast_core.document.reading.section_index import KEY, Files

Path = tuple[str, ...]
"""`sites.SITE.variables.NAME`, at the top level or below an application."""
Edits = Mapping[Path, object]
"""The new value of each edited variable, or `msgspec.UNSET` if the variable is removed."""


class _Content(NamedTuple):
    variables: Mapping[Path, object]
    rest: Mapping[str, object]


def find_edits(active: Files, staged: Files, requested: Files) -> Edits:
    """Return the edits of a pin, or nothing if `requested` is no pin. The pin is based on `staged` if it contains any
    part of that release, and otherwise on `active`.
    """
    old, release, new = map(_read_content, (active, staged, requested))
    contains_release = old.rest != new.rest or any(
        new.variables.get(path, msgspec.UNSET) == value for path, value in _compare(old, release).items()
    )
    base = release if contains_release else old
    return _compare(base, new) if base.rest == new.rest else {}


def apply_edits(files: Files, edits: Edits, candidates: Iterable[Files]) -> Files:
    """Return the files with some edits. The first of the `candidates` that has the right content is preferred, because
    a rewritten file loses comments.
    """
    variables, rest = _read_content(files)
    changes = {path: value for path, value in edits.items() if variables.get(path, msgspec.UNSET) != value}
    edited = {path: value for path, value in {**variables, **changes}.items() if value is not msgspec.UNSET}
    for candidate in candidates if changes else ():
        with contextlib.suppress(errors.UsageError):
            if _read_content(candidate) == (edited, rest):
                return candidate
    for path, value in changes.items():
        files = application_sections.with_value(files, path, value)
    return files


def _compare(old: _Content, new: _Content) -> Edits:
    paths = sorted(model.changed_names(old.variables, new.variables))
    return {path: new.variables.get(path, msgspec.UNSET) for path in paths}


@functools.lru_cache(maxsize=4)  # the active, the staged and the uploaded files, and a candidate
def _read_content(files: Files) -> _Content:
    whole = section_index.join_data(part for _, _, part in section_index.parts(files, needs_marks=True))
    owners: dict[Path, Any] = {(): whole} | {(KEY, name): section for name, section in _entries(whole, KEY).items()}
    variables = {}
    for prefix, owner in owners.items():
        sites = _entries(owner, "sites")
        for site, entry in list(sites.items()):
            for name, value in _entries(entry, "variables").items():
                variables[(*prefix, "sites", site, "variables", name)] = value
            if isinstance(entry, dict):
                sites[site] = {key: value for key, value in entry.items() if key != "variables"}
        if prefix and isinstance(owner, dict):  # an application's entry for a site has only variables
            owner["sites"] = {site: entry for site, entry in sites.items() if entry}
    return _Content(variables, whole)


def _entries(parent: object, key: str) -> dict[str, Any]:
    value = parent.get(key) if isinstance(parent, dict) else None
    return value if isinstance(value, dict) else {}
