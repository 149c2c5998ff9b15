"""Decides when a Raft group may be raised to a higher feature level. This module does no I/O.

Every released version supports the levels up to `commands.RELEASED`, so the group is raised to such a level as soon
as all members report support. A higher level locks out older versions. The group is raised to a higher level when
an administrator requests it, or automatically after all members have supported the level for `RISE_AFTER_S`.

Invariants:

- A level is proposed only while every member has reported support for that level on its current connection.
- An offline member blocks the upgrade.
- If a member returns with an older version, the waiting period starts again.
"""

from collections.abc import Iterable
from typing import Final

from coordinator.store import commands

RISE_AFTER_S: Final = commands.RISE_AFTER_S


class Levels:
    """The feature levels that the members of one group have reported."""

    def __init__(self, others: Iterable[str], now: float) -> None:
        self._others = tuple(others)
        self._connected: dict[str, int] = {}
        """The level that each member reported on its current connection."""
        self._last: dict[str, int] = {}
        """The level that each member reported most recently, even if it has disconnected since."""
        self._since = {commands.LEVEL: now} if not self._others else {}
        """The time since which all members have supported a feature level. The key is the highest level that all of
        them support.
        """

    def record_level(self, member: str, level: int | None, now: float) -> None:
        """Record the highest feature level that a member supports. A `level` of None means that the member has
        disconnected.
        """
        if level is None:
            self._connected.pop(member, None)
            return
        self._connected[member] = self._last[member] = level
        if all(other in self._last for other in self._others):
            common = min((commands.LEVEL, *self._last.values()))
            self._since = {common: self._since.get(common, now)}

    @property
    def common_level(self) -> int:
        """Return the highest level that all members support, or 0 if a member has not reported its level."""
        if any(other not in self._connected for other in self._others):
            return 0
        return min((commands.LEVEL, *self._connected.values()))

    def next_upgrade_at(self, current_level: int) -> float | None:
        """Return the time of the Raft group's next automatic upgrade, or None if no upgrade is pending. An upgrade
        counts only if older versions do not support the new feature level. `current_level` is the group's current
        level.
        """
        common = self.common_level
        return self._since[common] + RISE_AFTER_S if common > max(current_level, commands.RELEASED) else None

    def due_upgrade(self, current_level: int, now: float) -> commands.RaiseLevel | None:
        """If an upgrade of the Raft group's feature level is due, return the command that the leader should
        propose. Otherwise return None. `current_level` is the group's current level.
        """
        common, upgrade_at = self.common_level, self.next_upgrade_at(current_level)
        if upgrade_at is not None and now < upgrade_at:
            common = commands.RELEASED
        return commands.RaiseLevel(common) if common > current_level else None
