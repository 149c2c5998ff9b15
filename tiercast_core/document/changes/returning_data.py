"""Checks a data set that starts again after none of its instances has run (rule D15). The module is pure.

An instance leaves its copy on its server. If the data set continued on other instances afterwards, that copy is
outdated. The earlier revisions show this, and the coordinator's record of the last active instance shows it for longer.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from tiercast.common import wording
from tiercast_core.document import expansion, standby
from tiercast_core.document.rules import change_rules

Instances = frozenset[standby.Instance]
Revision = Mapping[standby.Instance, Instances]
"""The running programs of one revision, each with all instances of its data set."""


class DataSetHistory(msgspec.Struct, frozen=True):
    """The history of a data set that a change starts. All instances are given by their identities."""

    instances: Instances
    """The instances that the change starts."""
    last: Instances = frozenset()
    """The last instances of the data set to which `instances` belonged, if the stored revisions show them."""
    last_active: standby.Instance | None = None
    """The last active instance that the coordinator has recorded for the standby set."""


def trace_last_copies(instances: Instances, revisions: Iterable[Revision]) -> Instances:
    """Follow the data of some instances from the first of `revisions`, in which one of them ran, to its last copies."""
    for revision in revisions:
        if not (continued := frozenset(one for successor in instances for one in revision.get(successor, ()))):
            break
        instances = continued
    return instances


def stale_data_obstacles(pasts: Sequence[DataSetHistory], new: expansion.Expanded) -> Iterator[change_rules.Obstacle]:
    """Yield an obstacle for each data set that would start without the copy that was written last."""
    for past in pasts:
        roles = [placed for one in sorted(past.instances) if (placed := standby.role_of(new, one))]
        if not roles:
            continue
        subject = wording.listing(f"{one.name} on {one.server}" for one in roles)
        if past.last and past.last.isdisjoint(past.instances):
            is_running = any(standby.role_of(new, one) for one in past.last)
            message = (
                f"{subject} would start with outdated data, because {_format_instances(past.last)} "
                "kept running after its removal"
            )
            steps = (
                f"add {_format_instances(past.last)} again, and apply",
                "then add the other instances as standbys, which copy the current data",
            )
            yield change_rules.Obstacle("D15", roles[0].name, message, steps, forbids=not is_running)
        elif others := _possibly_newer(past):
            message = (
                f"{subject} may start with outdated data or none; to continue with the last writes, add "
                f"{_format_instances(others)} too"
            )
            yield change_rules.Obstacle("D15", roles[0].name, message, (), forbids=False)


def _possibly_newer(past: DataSetHistory) -> Instances:
    """Return the instances that are not started although they may have been active last."""
    active = past.last_active
    if active is not None and (active in past.last or not past.last):
        return frozenset({active}) - past.instances
    return past.last - past.instances


def _format_instances(instances: Instances) -> str:
    return wording.listing(map(str, sorted(instances)))
