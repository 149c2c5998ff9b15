"""Groups roles into the replica sets that `--keep` protects, and orders the restarts in a maintenance window.

Roles are replicas of each other in these cases:

- They share a template.
- They have no template and share a `group`.
- They have no template and share a type other than `process`. That type is excluded because it can run any program.
  The stages of a `tiercast/1` document count it as well; see `releases.rollout.planning.replicas`.

The module is pure, and the coordinator and the server agents both use it.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from tiercast.common import units
from tiercast_core import names
from tiercast_core.document import active_references, expansion, model, references, standby, topology

SYSTEM, SITE = "system", "site"
GIVE_UP = "1h"
"""The default of `restart_when.give_up`."""
_PROCESS = "process"

TurnGroup = tuple[str, ...]
Key = tuple[str, str]
"""The name of a replica set, and the site within which its replicas are counted. An empty site means that they
are counted across the whole system.
"""


def name_of(expanded: expansion.Expanded, role: expansion.PlacedRole) -> str:
    """Return the name of the replica set that a role belongs to."""
    template = expanded.document.roles[role.name].like
    if template or role.group:
        return template or f"group {role.group}"
    return f"role {role.name}" if role.type == _PROCESS else role.type


def takes_turns(settings: object, settings_turns: object) -> bool:
    """Return whether a role with these two parameters takes turns with its replicas to restart for new settings."""
    return bool(settings) and settings_turns is not False


def others_at_site(
    expanded: expansion.Expanded, server: names.ServerName, replica_set: str
) -> Iterator[tuple[names.ServerName, names.RoleName]]:
    """Yield the server and the role of each replica of a set that runs on another server of the same site."""
    place = topology.placement_of(expanded.document, server)
    for other in () if place is None else topology.servers_of(expanded.document, place.site):
        for role in () if other == server else expanded.by_server.get(other, ()):
            if role.running and name_of(expanded, role) == replica_set:
                yield other, role.name


def copy_stem(role: expansion.PlacedRole) -> str:
    """Return the name of a numbered copy without its number, or an empty string if the role is no numbered copy of a
    program without standbys.
    """
    stem, _, number = role.name.rpartition("-")
    return stem if number.isdecimal() and role.type == _PROCESS and not role.lease else ""


def turn_group(role: expansion.PlacedRole, template: str) -> TurnGroup | None:
    """Return what a role has in common with the roles that take turns with it on its server, or None if it takes none.

    Roles that start after different roles, or refer to different ones, are no copies of each other. One of them may
    need the other's new version in order to start.
    """
    if stem := copy_stem(role):
        return template, stem
    if role.type != _PROCESS or role.lease or not (template or role.group):
        return None
    return template or f"group {role.group}", "", str(role.params.get("start_after") or ""), *sorted(role.references)


def copies_on_server(
    role: expansion.PlacedRole, template: str, replicas: Iterable[expansion.PlacedRole]
) -> list[expansion.PlacedRole]:
    """Return those of a role's `replicas` that take turns with it on its server, including the role itself."""
    group = turn_group(role, template)
    return [one for one in replicas if group and one.server == role.server and turn_group(one, template) == group]


def shares_worker(expanded: expansion.Expanded, role: expansion.PlacedRole) -> bool:
    """Return whether a program shares its worker process, which switches all its roles to a revision together."""
    nodes = topology.roles_by_node(expanded, role.server) if role.node is not None and role.server else ()
    return any(len(roles) > 1 and role in roles for _, roles in nodes)


def count_at_other_sites(expanded: expansion.Expanded, site: names.SiteName, replica_set: str) -> int:
    """Return how many replicas of a set the document places outside a site."""
    roles = (role for role in expanded.roles.values() if role.running and role.site != site)
    return sum(name_of(expanded, role) == replica_set for role in roles)


def changing_roles(
    current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName
) -> tuple[tuple[names.RoleName, str], ...]:
    """Return the running roles of a server whose definition or worker process differs in the `wanted` document, each
    with the name of its replica set.
    """
    after = {role.name: (node.name, role) for node in topology.nodes(wanted, server) for role in node.roles}
    return tuple(
        (role.name, name_of(current, role))
        for node in topology.nodes(current, server)
        for role in node.roles
        if after.get(role.name) != (node.name, role)
        or active_references.changes_after_failover(current, wanted, role.name)
    )


def is_placement_changing(
    current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName, sets: Collection[str]
) -> bool:
    """Return whether a server hands a role over, takes one over, or gets its first replica of one of the `sets`. Such a
    server restarts before all turns, and its state before the change says nothing about its replicas.
    """
    before, after = ([role for role in one.by_server.get(server, ()) if role.running] for one in (current, wanted))
    known = {name_of(current, role) for role in before}
    added = {name_of(wanted, role) for role in after if not role.contest} - known
    return not added.isdisjoint(sets) or any(
        current.roles.get(role.name, role).server != wanted.roles.get(role.name, role).server
        for role in (*before, *after)
        if not role.contest
    )


def is_losing_replica(
    current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName, keep: int
) -> bool:
    """Return whether a change removes a server's last replica of a set that its site keeps. Such a server restarts
    after all turns, so that the replica serves while the others restart.

    That does not apply if the change also moves a role of the server, because moves have their own order. If the change
    alters the server's instance of a standby set, it applies only if the site cannot otherwise keep `keep` replicas up.
    """
    kept = {name_of(wanted, role) for role in wanted.by_server.get(server, ()) if role.running}
    before = [role for role in current.by_server.get(server, ()) if role.running]
    lost = {name_of(current, role) for role in before} - kept
    remaining = [others for name in lost if (others := list(others_at_site(wanted, server, name)))]
    if not remaining or is_placement_changing(current, wanted, server, ()):
        return False
    changing = {role for role, _ in changing_roles(current, wanted, server)}
    has_instance = any(role.lease and role.name in changing for role in before)
    return not has_instance or any(_falls_below(keep, one, current, wanted) for one in remaining)


def _falls_below(
    keep: int,
    replicas: Collection[tuple[names.ServerName, names.RoleName]],
    current: expansion.Expanded,
    wanted: expansion.Expanded,
) -> bool:
    """Return whether the restart of one server leaves fewer than `keep` of these replicas up."""
    roles = {role for _, role in replicas}
    stopped = (
        roles.intersection(role for role, _ in changing_roles(current, wanted, server))
        for server in {server for server, _ in replicas}
    )
    return any(one and len(replicas) - len(one) < keep for one in stopped)


def without_added_replicas(
    current: expansion.Expanded, wanted: expansion.Expanded, site: names.SiteName
) -> expansion.Expanded:
    """Return a view of `wanted` in which the replicas that it adds outside a site do not run. The site cannot rely on
    them, because they may start much later. A replica that is renamed or moved is not an addition.
    """
    running, added = {name for name, role in current.roles.items() if role.running}, []
    for name, role in wanted.roles.items():
        if name in running or not role.running or role.server is None or role.site == site:
            continue
        former = (name_of(current, one) for one in current.by_server.get(role.server, ()) if one.running)
        if name_of(wanted, role) not in former:
            added.append(role)
    return _without_roles(wanted, added)


def without_servers(expanded: expansion.Expanded, servers: Iterable[names.ServerName]) -> expansion.Expanded:
    """Return a view of a document in which these servers run no replica."""
    return _without_roles(expanded, [role for one in servers for role in expanded.by_server.get(one, ())])


def _without_roles(expanded: expansion.Expanded, omitted: Collection[expansion.PlacedRole]) -> expansion.Expanded:
    if not omitted:
        return expanded
    roles, by_server = dict(expanded.roles), dict(expanded.by_server)
    for role in omitted:
        assert role.server is not None
        by_server[role.server] = tuple(one for one in by_server[role.server] if one.name != role.name)
        if roles[role.name].server == role.server:  # a second instance has the name of the first
            roles[role.name] = msgspec.structs.replace(role, enabled=False)
    return msgspec.structs.replace(expanded, roles=roles, by_server=by_server)


def move_rank(current: expansion.Expanded, wanted: expansion.Expanded, server: names.ServerName) -> int:
    """Return the position of a server among the servers between which roles move. A lower number restarts earlier.

    A role that others depend on starts on its new server first. That is a role to which another role refers, or one of
    several replicas. Any other role stops on its old server first, so that it never runs twice.
    """
    arriving, leaving = (
        [
            role
            for role in here.by_server.get(server, ())
            if role.running and not role.contest and there.roles.get(role.name, role).server != server
        ]
        for here, there in ((wanted, current), (current, wanted))
    )
    if any(_is_depended_on(wanted, role) for role in arriving):
        return 0
    return 2 if arriving or any(_is_depended_on(current, role) for role in leaving) else 1


def _is_depended_on(expanded: expansion.Expanded, role: expansion.PlacedRole) -> bool:
    name = name_of(expanded, role)
    return any(
        (other.site == role.site and name_of(expanded, other) == name)
        or role.name in map(references.role_of, other.references)
        for other in expanded.roles.values()
        if other.running and other.name != role.name
    )


def max_postponement_s(role: expansion.PlacedRole) -> float:
    """Return for how long a role may postpone a planned restart (`restart_when`), or 0."""
    check = role.params.get("restart_when") if role.type == _PROCESS else None
    return units.parse_duration_s(check.get("give_up", GIVE_UP)) if isinstance(check, Mapping) else 0.0


@model.cached_on_argument
def postponing_roles(document: model.Document) -> frozenset[names.RoleName]:
    """Return the roles that may postpone a planned restart."""
    roles = [role for role in expansion.expand(document).roles.values() if "restart_when" in role.params]
    distinct = {(role.type, id(role.params)): role for role in roles}
    keys = {key for key, role in distinct.items() if max_postponement_s(role)}
    return frozenset(role.name for role in roles if (role.type, id(role.params)) in keys)


def keys(name: str, site: str, keep_per: str) -> tuple[Key, ...]:
    """Return the scopes in which a replica is counted for `--keep`: its site, the whole system, or both if
    `keep_per` is empty.
    """
    scopes = {SYSTEM: ("",), SITE: (site,)}.get(keep_per, (site, ""))
    return tuple((name, scope) for scope in scopes)


def min_available(key: Key, keep: int, keep_per: str) -> int:
    """Return how many replicas of a replica set must stay up. `key` says whether the number is for one site or for
    the whole system.

    If `keep_per` is empty, the whole system needs `keep` replicas, and each site needs at most one.
    """
    return min(keep, 1) if key[1] and not keep_per else keep


def restart_order(
    expanded: expansion.Expanded, keep: int, keep_per: str, promoted: Collection[names.ServerName] = ()
) -> dict[names.ServerName, int]:
    """Compute the order in which servers restart during a maintenance window. Return a turn number for each server,
    starting at 0. Servers with the same number can restart together.

    - Servers share a turn only if enough replicas stay up (see `min_available`).
    - Every server gets a turn, even if restarting that one server leaves too few replicas running.
    - Standbys restart before their active instance, unless a standby's server also runs an active instance.

    If an instance runs on one of the `promoted` servers, that instance is assumed to be active. Otherwise, the
    first instance by `order` is assumed to be active.
    """
    standbys = standby_servers(expanded, frozenset(promoted)) if keep else {}
    on_server = {
        server: Counter(
            key for role in roles if role.running for key in keys(name_of(expanded, role), role.site or "", keep_per)
        )
        for server, roles in sorted(expanded.by_server.items(), key=lambda item: (item[0] in standbys, item[0]))
    }
    totals = Counter(key for counts in on_server.values() for key in counts.elements())
    restarting, first_free = Counter[tuple[Key, int]](), Counter[Key]()
    result: dict[names.ServerName, int] = {}
    for server, counts in on_server.items():
        spare = {key: totals[key] - min_available(key, keep, keep_per) for key in counts}
        after_standbys = (result[other] + 1 for other in standbys.get(server, ()) if other in result)
        turn = max((0, *after_standbys, *(first_free[key] for key in counts)))
        while any(0 < restarting[key, turn] > spare[key] - count for key, count in counts.items()):
            turn += 1
        result[server] = turn
        for key, count in counts.items():
            restarting[key, turn] += count
            while restarting[key, first_free[key]] >= max(1, spare[key]):
                first_free[key] += 1
    return result


def standby_servers(
    expanded: expansion.Expanded, promoted: Collection[names.ServerName]
) -> dict[names.ServerName, set[names.ServerName]]:
    """Return, for each server with an active instance, the servers that run the standbys of that instance."""
    by_active: dict[names.ServerName, set[names.ServerName]] = {}
    for standby_group in standby.groups(expanded).values():
        active = active_server(standby_group, promoted)
        by_active.setdefault(active, set()).update(
            one.server for one in standby_group.instances if one.server != active
        )
    return by_active


def active_server(standby_group: standby.StandbyGroup, promoted: Collection[names.ServerName]) -> names.ServerName:
    """Return the server that is assumed to run the active instance of a standby set; see `restart_queue`."""
    servers = [instance.server for instance in standby_group.instances]
    return next((server for server in servers[1:] if server in promoted), servers[0])


class ReplicaDistribution:
    """Knows at which sites the replicas of each set run, and therefore who can tell when a server's turn has come."""

    def __init__(self, expanded: expansion.Expanded, promoted: Collection[names.ServerName]) -> None:
        self._expanded = expanded
        self.standbys = standby_servers(expanded, frozenset(promoted))
        self._sizes: dict[str, Counter[str]] = {}
        for role in expanded.roles.values():
            if role.running:
                self._sizes.setdefault(name_of(expanded, role), Counter())[role.site or ""] += 1

    def is_local(self, server: names.ServerName, sets: Collection[str], keep: int, keep_per: str) -> bool:
        """Return whether the site relay sees everything that must precede a server's restart of these replica sets."""
        others = {other for name in sets for other, _ in others_at_site(self._expanded, server, name)}
        return (
            bool(not others or topology.site_relays(self._expanded, server))
            and others.issuperset(self.standbys.get(server, ()))
            and all(self._sites_keep_enough(name, keep, keep_per) for name in sets)
        )

    def _sites_keep_enough(self, name: str, keep: int, keep_per: str) -> bool:
        """Return whether the whole system keeps enough replicas up as long as every site does."""
        sizes = list(self._sizes.get(name, {}).values())
        if keep_per:
            return keep_per == SITE or len(sizes) <= 1
        return sum(size > 1 for size in sizes) >= min(keep, sum(sizes) - 1)
