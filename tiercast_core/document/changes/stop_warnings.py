"""Warns when a change stops a program that may take long to stop. The module is pure."""

import collections
from collections.abc import Iterator

from tiercast.common import limits, wording
from tiercast_core.document import expansion, long_stops
from tiercast_core.document.changes import diff


def long_timeout_warnings(old: expansion.Expanded, difference: diff.Difference) -> Iterator[str]:
    """Yield one warning for each long stop. A program stops with the parameters that it runs with."""
    by_limit: dict[tuple[str, str], list[str]] = collections.defaultdict(list)
    for change in difference.roles:
        placed = old.roles.get(change.role) if change.old and change.action is not diff.RoleAction.HOT else None
        if placed is not None and long_stops.drain_timeout_s(placed.type, placed.params) > limits.SHORT_STOP_S:
            stop = {"timeout": f"{limits.STOP_TIMEOUT_S:g}s", **placed.params["stop"]}
            keys = [key for key in ("delay", "timeout") if key in stop]
            limit = " plus ".join(str(stop[key]) for key in keys), " and ".join(f"`stop.{key}`" for key in keys)
            by_limit[limit].append(change.role)
    for (duration, parameters), roles in by_limit.items():
        yield f"the change may wait up to {duration} for {wording.listing(roles)} to stop ({parameters})"
