"""Warns if a change makes a program instance active or turns it into a standby. This can happen even if the
instance's own role does not change. The module is pure.
"""

from collections.abc import Iterator

from coordinator.config import expansion, references, standby
from coordinator.support import wording


def warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield warnings about changes to standby sets. There is one warning for each instance that leaves its set, and
    one for each set that combines previously independent instances.
    """
    before, after = standby.contests(old), standby.contests(new)
    if not before and not after:
        return
    old_sets, new_sets = _sets(old), _sets(new)
    for contest in before.values():
        yield from _leaving(contest, new_sets)
    for contest in after.values():
        running = [instance for instance in contest.instances if instance in old_sets]
        if len({old_sets[instance] for instance in running}) > 1:
            yield (
                f"{_listed(running)} have not been replicating each other's data. The first of these instances that is active stays active; "
                "the others restart as its standbys, which replaces their data"
            )


def _sets(expanded: expansion.Expanded) -> dict[standby.Instance, str]:
    """Return the standby set of every program instance. An instance without standbys forms its own set."""
    return {
        standby.Instance(placed.server, placed.name): placed.contest or placed.name
        for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds)
        if placed.server is not None
    }


def _leaving(contest: standby.Contest, new_sets: dict[standby.Instance, str]) -> Iterator[str]:
    staying = [instance for instance in contest.instances if instance in new_sets]
    if len({new_sets[instance] for instance in staying}) > 1:
        yield f"{_listed(staying)} no longer form one group, so more than one of them can be active"
    for instance in contest.instances:
        if staying and instance not in new_sets and contest.homes.get(instance.role) == instance.server:
            yield (
                f"{instance} stops. If it is the active instance, a synced standby ({_listed(staying)}) becomes active "
                "without a check that it has received the last writes; run `tiercast switchover` first to verify that the standby has those writes"
            )


def _listed(instances: list[standby.Instance]) -> str:
    return wording.listing(map(str, instances))
