"""Finds the variables with which a source pins single sites to their own version of an application. The module is pure.

The flat document cannot tell, because its templates have the values of the majority of the roles.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tiercast_core.document import applications, artifact_references
from tiercast_core.document.reading import section_index

Pins = Mapping[str, Mapping[str, str]]
"""The variables that pin each site, with their values."""
_VARIABLE = re.compile(r"\{var:([^{}]+)\}")


def by_application(files: section_index.Files) -> Mapping[str, Pins]:
    """Return the pins of each application. Raises `UsageError` if a file is unreadable.

    A site is pinned if it sets a variable that selects one of the application's artifacts. If the application has no
    artifacts, any variable could select its version, so every variable in the site's entry in the application counts.
    """
    whole = section_index.content(files)
    sections = {
        applications.DEFAULT: {"templates": _map(whole, "templates")},
        **_map(whole, section_index.KEY),
    }
    return {name: _pins(whole, section or {}) for name, section in sections.items()}


def _pins(whole: Mapping[str, Any], section: Mapping[str, Any]) -> Pins:
    references = list(_artifact_references(whole, section))
    selecting = _used_variables(references, {**_map(whole, "variables"), **_map(section, "variables")})
    result: dict[str, dict[str, str]] = {}
    for level in (whole, section) if references else (section,):
        for site, entry in _map(level, "sites").items():
            for name, value in _map(entry, "variables").items():
                if name in selecting or not references:
                    result.setdefault(site, {})[name] = _as_text(value)
    return result


def _artifact_references(whole: Mapping[str, Any], section: Mapping[str, Any]) -> Iterator[object]:
    """Yield the artifacts of an application's templates and of the templates that they extend."""
    templates = {**_map(whole, "templates"), **_map(section, "templates")}
    unread = list(_map(section, "templates"))
    while unread:
        template = templates.pop(unread.pop(), None) or {}
        yield from _map(_map(template, "params"), artifact_references.PARAMETER).values()
        unread += [template["like"]] if isinstance(template.get("like"), str) else []


def _used_variables(values: list[object], defaults: Mapping[str, Any]) -> set[str]:
    """Return the variables in some values, and those in the default values of these variables."""
    found, unread = set[str](), list(values)
    while unread:
        new = set(_VARIABLE.findall(_as_text(unread.pop()))) - found
        found |= new
        unread += map(defaults.get, new)
    return found


def _map(parent: object, key: str) -> Mapping[str, Any]:
    value = parent.get(key) if isinstance(parent, Mapping) else None
    return value if isinstance(value, Mapping) else {}


def _as_text(value: object) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
