"""Finds the installed role types by their entry points, and checks each against the role interface when loading
it.
"""

import importlib.metadata
from collections.abc import Callable, Iterable
from typing import Any

from coordinator import names, role
from coordinator.host import logs
from coordinator.support import redaction

_LOG = logs.Log("catalogue")


def _log_load_failure(name: str, reason: str) -> None:
    _LOG.error("cannot load a role type", role_type=name, reason=reason)


def load(
    group: str = role.RoleType.ENTRY_POINTS, tell: Callable[[str, str], None] = _log_load_failure
) -> role.Catalogue:
    """Return all usable role types by name.

    If a role type cannot be loaded, it is omitted, and the callback `tell` receives its name and the reason.
    Documents that need that type are then rejected, but all other types keep working.
    """
    return load_from(importlib.metadata.entry_points(group=group), tell)


def load_from(
    entry_points: Iterable[importlib.metadata.EntryPoint],
    tell: Callable[[str, str], None] = _log_load_failure,
) -> role.Catalogue:
    """Load the role types from the given entry points, and return the usable types by name. The callback `tell`
    receives the name of each unusable type and the reason.
    """
    result: dict[names.RoleTypeName, role.RoleType] = {}
    for point in entry_points:
        value: Any = None
        try:
            value = point.load()
            reason = role.fault(value)
        except Exception as error:  # noqa: BLE001 a foreign module may raise anything at import
            reason = redaction.summary(error)
        if reason:
            tell(point.name, reason)
        else:
            result[names.RoleTypeName(point.name)] = value
    return result
