"""Finds the standby sets: the sets of program instances in which one instance is active and the others are
standbys.

A set is either the roles of a `group` that have a `standby` command, or one role with `standby_on`, which runs on
two servers under one name. A role belongs to at most one set, and stays in that set during a move to another
server. The module is pure.
"""

from collections.abc import Mapping

import msgspec

from coordinator import names
from coordinator.config import expansion, leases, references

GROUP = expansion.GROUP
_LAST = 2**63


class Instance(msgspec.Struct, frozen=True, order=True):
    """An instance of a program, identified by its role and its server."""

    server: names.ServerName
    role: names.RoleName

    def __str__(self) -> str:
        return f"{self.role} on {self.server}"


class Contest(msgspec.Struct, frozen=True):
    """A standby set: several instances of a program, of which one is active."""

    name: str
    """The name of the standby set: the name of its role, or `group:` followed by the name of its group."""
    instances: tuple[Instance, ...]
    """The instances in order of preference: sorted by `order`, with the instances from `standby_on` last."""
    addresses: Mapping[Instance, str]
    lease_s: float
    """How long the active instance may run without a renewal of its lease; 0 means indefinitely."""
    homes: Mapping[names.RoleName, names.ServerName] = {}
    """The server on which the document's structure places each role."""
    site: names.SiteName | None = None
    """The site of all instances, or None if they are on several sites."""

    @property
    def grouped(self) -> bool:
        """Return whether the standby set is formed by a `group` of roles, as opposed to a single role with
        `standby_on`.
        """
        return self.name.startswith(GROUP)


def contests(expanded: expansion.Expanded) -> Mapping[str, Contest]:
    """Return all standby sets of two or more instances, by name."""
    members: dict[str, list[expansion.PlacedRole]] = {}
    for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds):
        if placed.lease:
            members.setdefault(name_of(placed), []).append(placed)
    return {name: _contest(name, roles) for name, roles in sorted(members.items())}


def contest_of(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Contest | None:
    """Return the standby set of a role, or None if the role has no other instance."""
    return contests(expanded).get(name_of(placed)) if placed.lease else None


def remaining(expanded: expansion.Expanded, name: str, holder: names.RoleName) -> Contest | None:
    """Return the standby set `name` after a change has reduced the set to one instance. Return None if no instance
    remains.

    `holder` is the role that was active before the change. That role counts as the remaining instance even if it no
    longer belongs to a group.
    """
    every = [one for one in expanded.by_type.get(references.PROCESS, ()) if "standby" in one.params]
    grouped = [one for one in every if f"{GROUP}{one.group}" == name]
    alone = [one for one in every if one.name == holder and not one.lease]
    roles = [one for one in grouped if one.name == holder] or alone or grouped
    return _contest(name, roles[:1]) if roles else None


def name_of(placed: expansion.PlacedRole) -> str:
    """Return the name of the standby set to which an instance belongs."""
    return placed.contest or f"{GROUP}{placed.group}"


def title(name: str) -> str:
    """Return the name of a standby set as users see it, which is the name of its group or its role."""
    return name.removeprefix(GROUP)


def _contest(name: str, roles: list[expansion.PlacedRole]) -> Contest:
    ordered = sorted(roles, key=_preference)
    addresses = {_instance(placed): placed.address for placed in ordered}
    lease_s = max(leases.seconds(placed.lease or leases.FOR_EVER, leases.LEASE_S) for placed in ordered)
    homes = {placed.name: _instance(placed).server for placed in ordered if not placed.second}
    sites = {placed.site for placed in ordered}
    return Contest(
        name, tuple(addresses), addresses, lease_s, homes, sites.pop() if len(sites) == 1 else None
    )


def _instance(placed: expansion.PlacedRole) -> Instance:
    assert placed.server is not None
    return Instance(placed.server, placed.name)


def _preference(placed: expansion.PlacedRole) -> tuple[bool, int, str]:
    return (placed.second, _LAST if placed.order is None else placed.order, placed.name)
