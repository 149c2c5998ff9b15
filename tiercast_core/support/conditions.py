"""Defines the three independent facts about a role, a server or a site: its health, its progress and its presence.

docs/reference/states.md describes the values. The module is pure.
"""

from collections.abc import Collection
from typing import NamedTuple

HEALTHY, DEGRADED, FAILED = "healthy", "degraded", "failed"
CURRENT, SCHEDULED, CHANGING = "current", "scheduled", "changing"
ONLINE, OFFLINE, NOT_INSTALLED = "online", "offline", "not_installed"
UNKNOWN = ""
"""The health and the progress of something that has never reported."""
WORDS = {
    "health": (FAILED, DEGRADED, HEALTHY),
    "progress": (CHANGING, SCHEDULED, CURRENT),
    "presence": (OFFLINE, NOT_INSTALLED, ONLINE),
}
"""The values of each fact, worst first."""


class Condition(NamedTuple):
    """The three facts. The health of something that is offline is the last known one."""

    health: str
    progress: str
    presence: str

    @property
    def is_ready(self) -> bool:
        """Whether everything is known to work and no change is in progress, although a change may be scheduled."""
        return self.health == HEALTHY and self.presence == ONLINE and self.progress != CHANGING


WELL = Condition(HEALTHY, CURRENT, ONLINE)
PLANNED = Condition(UNKNOWN, UNKNOWN, NOT_INSTALLED)


def combine_for_site(servers: Collection[Condition]) -> Condition:
    """Combine the conditions of a site's servers. Servers that are not installed have no effect on the result."""
    installed = {one for one in servers if one.presence != NOT_INSTALLED}
    if not installed:
        return PLANNED
    healths, progresses = {one.health for one in installed}, {one.progress for one in installed}
    presences = {one.presence for one in installed}
    if presences == {ONLINE, OFFLINE}:
        healths.add(DEGRADED)
    return Condition(
        next((health for health in WORDS["health"] if health in healths), UNKNOWN),
        next((progress for progress in WORDS["progress"] if progress in progresses), UNKNOWN),
        ONLINE if ONLINE in presences else OFFLINE,
    )
