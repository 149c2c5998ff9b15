"""Keeps a number in a variable as its author spelled it. YAML would turn the version 1.10 into 1.1, and 007 into 7."""

from collections.abc import Callable
from typing import Any

from coordinator.config import findings

_OWNERS = ("site_templates", "sites", "servers", "roles")

Spelling = Callable[[findings.Path], str]


def keep_spelling(owner: dict[str, Any], spelling: Spelling, path: findings.Path = ()) -> None:
    """Replace each number in a variable with its source text if the number would print differently. The data is
    modified in place.
    """
    if "variables" in owner:
        _respell(owner["variables"], spelling, (*path, "variables"))
    for section in _OWNERS:
        items = owner.get(section)
        for name, item in items.items() if isinstance(items, dict) else ():
            if isinstance(item, dict):
                keep_spelling(item, spelling, (*path, section, name))


def _respell(container: Any, spelling: Spelling, path: findings.Path) -> None:  # noqa: ANN401 plain data
    if not isinstance(container, dict | list):
        return
    for key, value in list(container.items() if isinstance(container, dict) else enumerate(container)):
        if type(value) not in {int, float}:
            _respell(value, spelling, (*path, key))
        elif (written := spelling((*path, key))) not in {"", str(value)}:
            container[key] = written
