"""Holds the state of the standby groups for the coordinator's request handlers, and the switchovers and retries
that the handlers request.
"""

from collections.abc import Container

import msgspec

from tiercast.api import group_states
from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import records, succession


class PendingSwitchover(msgspec.Struct, frozen=True):
    """A switchover that has not been carried out yet."""

    request: succession.Request
    until: float
    """The monotonic time at which the request expires, in seconds."""


class FailoverState(msgspec.Struct):
    """The state that `programs.active_roles` and the request handlers share. All mappings except `instances` are
    keyed by the name of the standby group.
    """

    sets: dict[str, tuple[records.Record, succession.View]] = {}
    limitations: dict[str, tuple[names.SiteName | None, str]] = {}
    """The standby groups whose active instance stops if the coordinator becomes unreachable, each with its site
    and the reason.
    """
    waits: dict[str, str] = {}
    """For each standby group, why no other instance is active yet."""
    instances: dict[tuple[names.ServerName, names.RoleName], str] = {}
    """The state of each instance, by server and role: `active`, `synced`, `standby`, `stopped` or `unknown`."""
    requests: dict[str, PendingSwitchover] = {}
    retries: set[str] = set()
    """The standby groups whose failed handover to another instance is to be retried."""
    groups: dict[str, group_states.Group] = {}

    def states(self, sites: Container[str] | None = None) -> list[group_states.Group]:
        """Return the state of each standby group, worst first. If `sites` is not None, only the groups at those sites
        are included.
        """
        return sorted(
            (one for one in self.groups.values() if sites is None or one.site in sites),
            key=group_states.sort_key,
        )

    def coordinator_dependent_groups(self, sites: Container[str] | None) -> dict[str, str]:
        """Return the standby groups that depend on the coordinator, each with the reason. The active instance of
        such a group stops if the coordinator becomes unreachable.

        If `sites` is not None, only the groups at those sites are included.
        """
        return {
            standby.display_name(name): reason
            for name, (site, reason) in sorted(self.limitations.items())
            if sites is None or (site is not None and site in sites)
        }

    def retry_failed_moves(self) -> None:
        """Request another attempt for every standby group whose last handover to another instance failed."""
        self.retries |= {name for name, (record, _view) in self.sets.items() if record.failure}

    def failure(self, name: str) -> str:
        """Return why a standby group's last handover to another instance was abandoned. Return an empty string if
        no handover failed, or if another attempt has been requested.
        """
        if name not in self.sets or name in self.retries:
            return ""
        record, pending = self.sets[name][0], self.requests.get(name)
        return "" if pending is not None and pending.request.applies_to(record) else record.failure
