"""Keeps a number in a variable as its author spelled it. YAML would turn the version 1.10 into 1.1, and 007 into 7."""

from collections.abc import Callable, Iterator
from typing import Any

from tiercast.api import findings

_OWNERS = ("site_templates", "sites", "servers", "roles", "applications")

Spelling = Callable[[findings.Path], str]


def keep_spelling(owner: dict[str, Any], spelling: Spelling, path: findings.Path = ()) -> dict[findings.Path, float]:
    """Replace each number in a variable with its source text if the number would print differently. The data is
    modified in place. Return the replaced numbers by path, because file templates calculate with them.
    """
    numbers: dict[findings.Path, float] = {}
    if "variables" in owner:
        numbers |= _respell(owner["variables"], spelling, (*path, "variables"))
    for section in _OWNERS:
        items = owner.get(section)
        for name, item in items.items() if isinstance(items, dict) else ():
            if isinstance(item, dict):
                numbers |= keep_spelling(item, spelling, (*path, section, name))
    return numbers


def _respell(container: object, spelling: Spelling, path: findings.Path) -> Iterator[tuple[findings.Path, float]]:
    if not isinstance(container, dict | list):
        return
    for key, value in list(container.items() if isinstance(container, dict) else enumerate(container)):
        if type(value) not in {int, float}:
            yield from _respell(value, spelling, (*path, key))
        elif (written := spelling((*path, key))) not in {"", str(value)}:
            container[key] = written
            yield (*path, key), value
