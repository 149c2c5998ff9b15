"""Warns when a change stops a program that may take long to stop. The module is pure."""

import collections
from collections.abc import Iterator

from coordinator.config import expansion, long_stops
from coordinator.config.changes import diff
from coordinator.support import wording


def long_timeout_warnings(old: expansion.Expanded, difference: diff.Difference) -> Iterator[str]:
    """Yield one warning for each long `stop.timeout`. A program stops with the parameters that it runs with."""
    by_timeout: dict[str, list[str]] = collections.defaultdict(list)
    for change in difference.roles:
        placed = old.roles.get(change.role) if change.old and change.action is not diff.RoleAction.HOT else None
        if placed is not None and long_stops.excessive_timeout_s(placed.type, placed.params):
            by_timeout[placed.params["stop"]["timeout"]].append(change.role)
    for timeout, roles in by_timeout.items():
        yield f"the change may wait up to {timeout} for {wording.listing(roles)} to stop (`stop.timeout`)"
