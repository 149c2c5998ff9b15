"""Finds the standby sets: the sets of program instances in which one instance is active and the others are
standbys.

A set is either the roles of a `group` that have a `standby` command, or one role with `standby_on`, which runs on
two servers under one name. A role belongs to at most one set, and stays in that set during a move to another
server. The module is pure.
"""

import fnmatch
from collections.abc import Iterable, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, leases, references

GROUP = expansion.GROUP
STARTING, NEW_SECRET = "starting", "new secret"
"""The two reasons for which a standby cannot be expected to be synced: the active instance is starting, or only one
of the two instances has received a new secret so far.
"""
_LAST = 2**63


class Instance(msgspec.Struct, frozen=True, order=True):
    """An instance of a program, identified by its role and its server."""

    server: names.ServerName
    role: names.RoleName

    def __str__(self) -> str:
        return f"{self.role} on {self.server}"


class Marker(msgspec.Struct, frozen=True, array_like=True):
    """Identifies one copy of a program's data. A marker without an id means that the data is missing."""

    id: str = ""
    count: int = 0
    """A counter that increases while the copy is in use, so that an old image of the copy can be recognised."""

    def continues(self, earlier: Marker) -> bool:
        """Return whether this marker belongs to the same copy as `earlier`, and is at least as recent."""
        return self.id == earlier.id and self.count >= earlier.count


class StandbyGroup(msgspec.Struct, frozen=True):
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
    only_voters: tuple[str, ...] = ()
    """The name patterns of the servers that may vote. If there are none, every server of the site may vote."""
    excluded_voters: tuple[str, ...] = ()
    incumbents: tuple[Instance, ...] = ()
    """The instances that the previous revision already ran. Only `with_previous_instances` sets this field."""
    independent: tuple[Instance, ...] = ()
    """The former instances that keep running without `standby`. Only `remaining_group` sets this field."""

    def may_vote(self, server: names.ServerName) -> bool:
        """Return whether the document lets a server that runs no instance of the set vote."""
        is_named = not self.only_voters or any(fnmatch.fnmatchcase(server, one) for one in self.only_voters)
        return is_named and not any(fnmatch.fnmatchcase(server, one) for one in self.excluded_voters)

    @property
    def is_role_group(self) -> bool:
        """Return whether the standby set is formed by a `group` of roles, as opposed to a single role with
        `standby_on`.
        """
        return self.name.startswith(GROUP)


def groups(expanded: expansion.Expanded) -> Mapping[str, StandbyGroup]:
    """Return all standby sets of two or more instances, by name."""
    members: dict[str, list[expansion.PlacedRole]] = {}
    for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds):
        if placed.lease:
            members.setdefault(name_of(placed), []).append(placed)
    return {name: _build_group(name, roles) for name, roles in sorted(members.items())}


def groups_by_identity(expanded: expansion.Expanded) -> Mapping[str, StandbyGroup]:
    """Return the standby sets as their voters know them, which is by the identities of the sets and of their roles."""
    members: dict[str, list[expansion.PlacedRole]] = {}
    for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds):
        if placed.lease:
            members.setdefault(identity_of(placed), []).append(_named_by_identity(placed))
    return {name: _build_group(name, roles) for name, roles in sorted(members.items())}


def declares_data(params: expansion.Params) -> bool:
    """Return whether a program is stateful. The parameters need not be valid."""
    return "standby" in params or params.get("stateful") is True or implies_data(params)


def implies_data(params: expansion.Params) -> bool:
    """Return whether a program is stateful only because it has a `data_directory`."""
    return "data_directory" in params and "stateful" not in params and "standby" not in params


def group_of(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> StandbyGroup | None:
    """Return the standby set of a role, or None if the role has no other instance."""
    return groups(expanded).get(name_of(placed)) if placed.lease else None


def remaining_group(
    expanded: expansion.Expanded, name: str, holder: names.RoleName, instances: Iterable[Instance] = ()
) -> StandbyGroup | None:
    """Return the standby set `name` after a change has reduced the set to one instance. Return None if no instance
    remains. The arguments and the result use identities.

    `holder` is the role that was active before the change. That role counts as the remaining instance even if it no
    longer belongs to a group. Failing that, one of the set's `instances` counts, even without a `standby` command.
    """
    every = [one for one in expanded.by_type.get(references.PROCESS, ()) if "standby" in one.params]
    grouped = [one for one in every if identity_of(one) == name]
    alone = [one for one in every if one.identity == holder and not one.lease]
    former = {one: role_of(expanded, one) for one in sorted(instances, key=lambda one: one.role != holder)}
    roles = [one for one in grouped if one.identity == holder] or alone or grouped
    roles = roles or [one for one in former.values() if one is not None and not one.lease]
    if not roles:
        return None
    others = ((one, placed) for one, placed in former.items() if placed is not roles[0])
    independent = tuple(one for one, placed in others if placed and "standby" not in placed.params)
    return msgspec.structs.replace(_build_group(name, [_named_by_identity(roles[0])]), independent=independent)


def with_previous_instances(standby_group: StandbyGroup, previous: expansion.Expanded) -> StandbyGroup:
    """Return a recorded set together with those of its instances that the revision `previous` already ran."""
    incumbents = tuple(one for one in standby_group.instances if role_of(previous, one) is not None)
    return msgspec.structs.replace(standby_group, incumbents=incumbents)


def role_of(expanded: expansion.Expanded, instance: Instance) -> expansion.PlacedRole | None:
    """Return the role of an instance that is given by its identity, or None if the document does not run that program
    on that server.
    """
    for placed in expanded.by_server.get(instance.server, ()):
        if placed.identity == instance.role and placed.enabled and placed.type == references.PROCESS:
            return placed
    return None


def name_of(placed: expansion.PlacedRole) -> str:
    """Return the name of the standby set to which an instance belongs."""
    return placed.contest or f"{GROUP}{placed.group}"


def identity_of(placed: expansion.PlacedRole) -> str:
    """Return the identity of an instance's standby set, which stays the same when the group or the role is renamed."""
    if not name_of(placed).startswith(GROUP):
        return placed.identity
    return f"{GROUP}{placed.params.get(expansion.GROUP_IDENTITY) or placed.group}"


def _named_by_identity(placed: expansion.PlacedRole) -> expansion.PlacedRole:
    return placed if placed.identity == placed.name else msgspec.structs.replace(placed, name=placed.identity)


def display_name(name: str) -> str:
    """Return the name of a standby set as users see it, which is the name of its group or its role."""
    return name.removeprefix(GROUP)


def _build_group(name: str, roles: list[expansion.PlacedRole]) -> StandbyGroup:
    ordered = sorted(roles, key=_preference_sort_key)
    addresses = {_instance(placed): placed.address for placed in ordered}
    lease_s = max(leases.seconds(placed.lease or leases.FOR_EVER, leases.LEASE_S) for placed in ordered)
    primary_servers = {placed.name: _instance(placed).server for placed in ordered if not placed.second}
    sites = {placed.site for placed in ordered}
    site = sites.pop() if len(sites) == 1 else None
    only, excluded = _voter_patterns(ordered, "only"), _voter_patterns(ordered, "exclude")
    return StandbyGroup(name, tuple(addresses), addresses, lease_s, primary_servers, site, only, excluded)


def _voter_patterns(roles: list[expansion.PlacedRole], key: str) -> tuple[str, ...]:
    """Collect one list of the parameter `voters` from all roles of a set. Malformed values are ignored."""
    choices = (placed.params.get("voters") for placed in roles)
    lists = (choice.get(key) for choice in choices if isinstance(choice, Mapping))
    patterns = (one for listed in lists if isinstance(listed, list | tuple) for one in listed)
    return tuple(dict.fromkeys(one for one in patterns if isinstance(one, str)))


def _instance(placed: expansion.PlacedRole) -> Instance:
    assert placed.server is not None
    return Instance(placed.server, placed.name)


def _preference_sort_key(placed: expansion.PlacedRole) -> tuple[bool, int, str]:
    return (placed.second, _LAST if placed.order is None else placed.order, placed.name)
