"""Finds the secrets that a change rotates on several servers of one site. Those servers must switch together, because a
program with the old password cannot use a database with the new one.

The module is pure, and the coordinator and the server agents both use it.
"""

from collections.abc import Collection, Iterator, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import (
    active_references,
    expansion,
    identities,
    references,
    replica_sets,
    secret_references,
    standby,
    topology,
)

_Role = expansion.PlacedRole


class SharedSecret(msgspec.Struct, frozen=True):
    """A new version of a secret, and the roles of one site that use it."""

    reference: secret_references.Reference
    users: tuple[_Role, ...]

    @property
    def servers(self) -> frozenset[names.ServerName]:
        return frozenset(user.server for user in self.users if user.server)


def needs_matching_versions(users: Collection[_Role], expanded: expansion.Expanded) -> bool:
    """Return whether the users of a secret may depend on each other's version of it. That is not assumed for the
    replicas of one stateless program, so a staged rollout can try a new key on one of them.
    """
    sets = {replica_sets.name_of(expanded, user) if user.name in expanded.roles else "" for user in users}
    return len(sets) > 1 or any(map(identities.is_stateful, users))


def rotated_secrets(
    current: expansion.Expanded,
    wanted: expansion.Expanded,
    server: names.ServerName,
    *,
    includes_added: bool = False,
) -> Iterator[SharedSecret]:
    """Yield the secrets that get another version at a server's site, and that the server shares with other servers.
    With `includes_added`, a secret also counts if it is new only to this server.
    """
    new = secret_references.of_server(wanted, server) - secret_references.of_server(current, server)
    place = topology.placement_of(wanted.document, server) if new else None
    servers = () if place is None else topology.servers_of(wanted.document, place.site)
    before = {reference for one in servers for reference in secret_references.of_server(current, one)}
    roles = [role for one in servers for role in wanted.by_server.get(one, ()) if role.enabled]
    for reference in sorted(new):
        if includes_added or any(old.name == reference.name and old != reference for old in before):
            users = (role for role in roles if reference in secret_references.of_params(role.params))
            if len((shared := SharedSecret(reference, tuple(users))).servers) > 1:
                yield shared


def serving_users(
    shared: SharedSecret,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
    promoted: Collection[names.ServerName],
) -> tuple[_Role, ...]:
    """Return the users of a secret that serve the other users: those that are stateful, or to which another user
    refers. They switch first, so that a program whose readiness depends on its database can become ready.

    Of a standby set, only the active instance counts. If its other settings change too, all instances count, so that
    the standbys still try those settings first.
    """
    sets = {user.name: replica_sets.name_of(wanted, user) for user in shared.users}
    referred = {
        name
        for user in shared.users
        for name in map(references.role_of, user.references)
        if sets.get(name) != sets[user.name]
    }
    serving = [user for user in shared.users if user.name in referred or identities.is_stateful(user)]
    return tuple(user for user in serving if not _follows_active(user, current, wanted, promoted))


def _follows_active(
    user: _Role,
    current: expansion.Expanded,
    wanted: expansion.Expanded,
    promoted: Collection[names.ServerName],
) -> bool:
    instances = active_references.standby_instances(wanted, user)
    if not instances or not _change_only_secrets(instances, current):
        return False
    standby_group = standby.groups(wanted).get(standby.name_of(user))
    return standby_group is not None and user.server != replica_sets.active_server(standby_group, promoted)


def _change_only_secrets(roles: Sequence[_Role], current: expansion.Expanded) -> bool:
    return all(
        role.name in current.roles
        and _params_without_secrets(current.roles[role.name]) == _params_without_secrets(role)
        for role in roles
    )


def _params_without_secrets(role: _Role) -> dict[str, object]:
    return {name: value for name, value in role.params.items() if name != secret_references.PARAMETER}
