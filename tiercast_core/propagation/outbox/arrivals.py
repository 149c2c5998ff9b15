"""Tells since when the entries of an outbox have been in the store, without a time for each entry.

Entries leave in the order in which they have arrived, so the number of those that are left identifies the oldest one.
"""

from collections.abc import Sequence

GROUPS = 12

Arrivals = Sequence[tuple[float, int]]
"""Groups of entries, the oldest first. Each has the time of its first arrival and its number of entries."""


def groups_of_newest_entries(arrivals: Arrivals, entries: int, unrecorded_at: float) -> list[tuple[float, int]]:
    """Return the groups of the newest `entries`. Those that no group covers have arrived by `unrecorded_at`."""
    groups: list[tuple[float, int]] = []
    for at, count in reversed(arrivals):
        if entries > 0:
            groups.insert(0, (at, min(count, entries)))
            entries -= count
    if entries > 0:
        groups.insert(0, (min([unrecorded_at, *(at for at, _count in arrivals)]), entries))
    return groups


def add_group(arrivals: Arrivals, entries: int, now: float) -> list[tuple[float, int]]:
    """Add a group. If there are too many, the two neighbours that span the shortest time become one."""
    groups = [*arrivals, (now, entries)]
    while len(groups) > GROUPS:
        ends = [*(at for at, _count in groups[2:]), now]
        _span_s, index = min((end - groups[index][0], index) for index, end in enumerate(ends))
        groups[index : index + 2] = [(groups[index][0], groups[index][1] + groups[index + 1][1])]
    return groups
