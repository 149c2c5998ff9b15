"""Decides which roles or worker processes may stop first, so that they stop in the reverse of their start order."""

from collections.abc import Collection, Mapping


def start_after(role_type: str, params: Mapping[str, object]) -> tuple[str, ...]:
    """Return the roles that a role's `start_after` parameter lists. `params` need not have been validated;
    malformed values are ignored.
    """
    value = params.get("start_after") if role_type == "process" else None
    return tuple(name for name in value if isinstance(name, str)) if isinstance(value, list | tuple) else ()


def first_to_stop[Name: str](stopping: Mapping[Name, Collection[str]]) -> frozenset[Name]:
    """Return the roles or worker processes that may stop first. A role or process may stop only after
    everything that depends on it has stopped.

    `stopping` maps the name of each role or process that must stop to the names that it depends on. If a dependency
    cycle would make all of them wait, all of them may stop.
    """
    needed = {other for name, dependencies in stopping.items() for other in dependencies if other != name}
    return frozenset(name for name in stopping if name not in needed) or frozenset(stopping)
