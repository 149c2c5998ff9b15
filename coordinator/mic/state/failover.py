"""What the coordinator's request handlers know about the sets of standbys, and what they ask of them."""

from collections.abc import Container

import msgspec

from coordinator import names
from coordinator.config import standby
from coordinator.propagation.failover import records, succession


class Pending(msgspec.Struct, frozen=True):
    """A switchover that has not been carried out yet."""

    request: succession.Request
    until: float
    """The monotonic second at which the request expires."""


class Board(msgspec.Struct):
    """Shared between `programs.active_roles` and the handlers. Mappings other than `instances` are keyed by the name of the set."""

    sets: dict[str, tuple[records.Record, succession.View]] = {}
    limitations: dict[str, tuple[names.SiteName | None, str]] = {}
    """The site of a group whose active instance stops if it loses the coordinator, and the reason."""
    waits: dict[str, str] = {}
    """Why no other instance of a set is active yet."""
    instances: dict[tuple[names.ServerName, names.RoleName], str] = {}
    """The state of each instance, by server and role: `active`, `synced`, `standby`, `stopped` or `unknown`."""
    requests: dict[str, Pending] = {}
    retries: set[str] = set()
    """The sets whose failed move is to be tried again."""

    def dependent_groups(self, sites: Container[str] | None) -> dict[str, str]:
        """Return the limitations by the name of the group, for these sites or for all."""
        return {
            standby.title(name): reason
            for name, (site, reason) in sorted(self.limitations.items())
            if sites is None or (site is not None and site in sites)
        }

    def retry_failed_moves(self) -> None:
        """Let every abandoned handover of a move be tried again."""
        self.retries |= {name for name, (record, _view) in self.sets.items() if record.failure}

    def failure(self, name: str) -> str:
        """Return why the last handover of a set was abandoned, unless another attempt has been requested."""
        if name not in self.sets or name in self.retries:
            return ""
        record, pending = self.sets[name][0], self.requests.get(name)
        return "" if pending is not None and pending.request.applies_to(record) else record.failure
