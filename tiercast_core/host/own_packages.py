"""Decides between a built-in command or role type and one of the same name from the user's own package.

The user's package wins, because a name that a later release adds must not replace what the user already had. The
built-in one stays available under the prefix `builtin:`.
"""

from collections.abc import Iterable
from typing import Final
lazy from importlib import metadata

from tiercast_core import _own_client
from tiercast_core.host import lazy_imports

PREFIX: Final = "builtin:"
_PACKAGES: Final = (*_own_client.PACKAGES, "bench")


def is_builtin(point: metadata.EntryPoint) -> bool:
    """Return whether an entry point belongs to Tiercast."""
    return point.module.partition(".")[0] in _PACKAGES


def prepare_for(*modules: str) -> None:
    """Prepare this process to run the code of these modules, if any of them belongs to a user."""
    if any(module.partition(".")[0] not in _PACKAGES for module in modules):
        lazy_imports.end()
        _own_client.finish_loading()


def find(points: Iterable[metadata.EntryPoint], name: str, *, builtin: bool) -> metadata.EntryPoint | None:
    """Return Tiercast's entry point with this name, or that of another package if `builtin` is false."""
    return next((point for point in points if point.name == name and is_builtin(point) == builtin), None)


def warning(group: str, point: metadata.EntryPoint) -> str:
    """Return the warning for a command of another package that hides a built-in command of `group`."""
    return (
        f"warning: `{group} {point.name}` comes from {point.module}; "
        f"to use the built-in command, run `{group} {PREFIX}{point.name}`"
    )
