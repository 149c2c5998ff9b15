"""Finds the installed role types by their entry points, and checks each against the role interface when loading
it.
"""

import importlib.metadata
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from tiercast.common import redaction
from tiercast_core import names, role
from tiercast_core.document import references
from tiercast_core.host import logs, own_packages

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

    If the user's own package has a type `job`, that type keeps the name, and the built-in type is `builtin:job`.
    """
    result: dict[names.RoleTypeName, role.RoleType] = {}
    for point in sorted(
        entry_points, key=lambda point: point.name == references.JOB and not own_packages.is_builtin(point)
    ):
        value: Any = None
        try:
            value = point.load()
            reason = role.fault(value)
        except Exception as error:  # noqa: BLE001 a foreign module may raise anything at import
            reason = redaction.summary(error)
        if reason:
            tell(point.name, reason)
        elif point.name == references.JOB and references.JOB in result:
            result.setdefault(references.BUILTIN_JOB, result[references.JOB])
            result[references.JOB] = _with_shadowing_warning(value, point.module)
        else:
            result[names.RoleTypeName(point.name)] = value
    return result


def with_builtin_job(catalogue: role.Catalogue) -> role.Catalogue:
    """Add `builtin:job`, which a server must be able to run even if it lacks the package that hides `job`."""
    return (
        {references.BUILTIN_JOB: catalogue[references.JOB], **catalogue} if references.JOB in catalogue else catalogue
    )


def _with_shadowing_warning(own: role.RoleType, module: str) -> role.RoleType:
    warning = role.Doubt(
        (),
        f"the role type job comes from {module}",
        f"for the built-in type, write `type: {references.BUILTIN_JOB}`",
    )
    return msgspec.structs.replace(own, doubts=lambda params: (*own.doubts(params), warning))
