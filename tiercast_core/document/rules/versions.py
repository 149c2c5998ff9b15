"""Implements rule D13, which keeps a feature away from the components whose last known version is too old for it.

The rule is the same for every row of `tiercast_core.features`:

- A change is rejected if it begins to use a feature that a component on a connected server does not support.
- If that server is offline, or if the active document already needs the feature there, the change only causes a
  warning. Otherwise a server that cannot be upgraded at the moment would block every change.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from tiercast.common import wording
from tiercast_core import features, names, role
from tiercast_core.document import core_params, document_keys, expansion, references, topology
from tiercast_core.document.rules import change_rules


class InstalledVersions(msgspec.Struct, frozen=True):
    """The last known protocol versions of a server on which at least one component runs an older version."""

    agent: int
    workers: Mapping[names.NodeName, int] = {}
    """The worker processes that are older than the agent."""
    connected: bool = True


Older = Mapping[names.ServerName, InstalledVersions]


class FeatureUse(msgspec.Struct, frozen=True):
    """One place at which a document uses a feature."""

    subject: str
    """The key or parameter, such as `process.secrets`."""
    description: str
    feature: features.Feature
    role: expansion.PlacedRole | None = None


def newer_feature_uses(expanded: expansion.Expanded, catalogue: role.Catalogue, protocol: int) -> Iterator[FeatureUse]:
    """Yield everything in a document that is newer than `protocol`."""
    for key in document_keys.keys_newer_than_protocol(expanded.document, protocol):
        feature = features.Feature(protocol + 1, "key", key, features.AffectedComponents.EVERY)
        yield FeatureUse(key, f"the key {key}", feature)
    owners = {references.JOB: "", references.builtin_job_type_name(catalogue): references.JOB}
    for placed in (one for roles in expanded.by_server.values() for one in roles if one.enabled):
        for path, feature in features.newer_parameters(owners.get(placed.type, placed.type), placed.params, protocol):
            what = "the value of the parameter" if feature.matching else "the parameter"
            yield FeatureUse(f"{placed.type}.{path}", f"{what} {path} of roles of type {placed.type}", feature, placed)


def outdated_components(
    expanded: expansion.Expanded, older: Older
) -> Iterator[tuple[names.ServerName, int, topology.Node | None]]:
    """Yield the server and the protocol version of each older agent (with None) and worker process. A worker process
    is assumed to be as old as its agent unless it is known to be older.
    """
    for server, installed in older.items():
        yield server, installed.agent, None
        planned = {node.name: node for node in topology.nodes(expanded, server)} if server in expanded.by_server else {}
        for name in {**planned, **installed.workers}:
            yield (
                server,
                installed.workers.get(name, installed.agent),
                planned.get(name, topology.Node(name, ())),
            )


class Users(msgspec.Struct, frozen=True):
    """The roles, servers and sites that use one feature."""

    roles: frozenset[names.RoleName]
    servers: frozenset[names.ServerName | None]
    sites: frozenset[names.SiteName | None]

    @classmethod
    def from_roles(cls, roles: Collection[expansion.PlacedRole]) -> Users:
        """Return the users of a feature that these roles need."""
        return cls(
            frozenset(one.name for one in roles),
            frozenset(one.server for one in roles),
            frozenset(one.site for one in roles),
        )

    def needs_support_from(
        self, readers: features.AffectedComponents, server: names.ServerName, node: topology.Node | None
    ) -> bool:
        """Return whether a worker process of `server`, or its agent if `node` is None, must support the feature."""
        if features.AffectedComponents.EVERY in readers:
            return True
        if node is None:
            return features.AffectedComponents.AGENT in readers and server in self.servers
        return any(
            (features.AffectedComponents.WORKER in readers and one.name in self.roles and server in self.servers)
            or (features.AffectedComponents.RELAY in readers and one.type == core_params.IC and one.site in self.sites)
            or (features.AffectedComponents.COORDINATOR in readers and one.type == core_params.MIC)
            for one in node.roles
        )


def outdated_servers(
    feature: features.Feature,
    servers: Collection[names.ServerName],
    expanded: expansion.Expanded,
    older: Older,
) -> list[names.ServerName]:
    """Return the servers on which a component is too old for `servers` to use a feature."""
    users = Users.from_roles([one for server in servers for one in expanded.by_server.get(server, ())])
    users = msgspec.structs.replace(users, servers=frozenset(servers))
    return sorted({
        server
        for server, protocol, node in outdated_components(expanded, older)
        if protocol < feature.since and users.needs_support_from(feature.readers, server, node)
    })  # fmt: skip


def _too_old_servers_by_feature(
    expanded: expansion.Expanded, catalogue: role.Catalogue, older: Older, restarting: Collection[str]
) -> dict[tuple[str, str], set[names.ServerName]]:
    """Map the subject and the description of each feature in a document to the servers that are too old for it.

    An agent replaces a worker process that rejects a parameter. That is acceptable only if the change restarts all
    roles of the process anyway (`restarting`).
    """
    by_protocol: dict[int, list[tuple[names.ServerName, topology.Node | None]]] = {}
    for server, protocol, node in outdated_components(expanded, older):
        if protocol < max(features.RELEASES):
            by_protocol.setdefault(protocol, []).append((server, node))
    result: dict[tuple[str, str], set[names.ServerName]] = {}
    for protocol, readers in by_protocol.items():
        grouped: dict[tuple[str, str, features.AffectedComponents], list[expansion.PlacedRole]] = {}
        for use in newer_feature_uses(expanded, catalogue, protocol):
            roles = grouped.setdefault((use.subject, use.description, use.feature.readers), [])
            roles += [use.role] if use.role else []
        for (subject, description, needed), roles in grouped.items():
            users = Users.from_roles(roles)
            with_worker = needed | features.AffectedComponents.WORKER
            if servers := {
                server
                for server, node in readers
                if users.needs_support_from(needed if _is_restarted(node, restarting) else with_worker, server, node)
            }:
                result.setdefault((subject, description), set()).update(servers)
    return result


def _is_restarted(node: topology.Node | None, restarting: Collection[str]) -> bool:
    return node is None or all(one.name in restarting for one in node.roles)


def obstacles(
    active: expansion.Expanded,
    target: expansion.Expanded,
    catalogue: role.Catalogue,
    older: Older,
    restarting: Collection[str] = (),
) -> Iterator[change_rules.Obstacle]:
    """Check a change from the document `active` to `target` against rule D13. The change starts or restarts the
    roles in `restarting`.
    """
    needed = _too_old_servers_by_feature(target, catalogue, older, restarting)
    before = _too_old_servers_by_feature(active, catalogue, older, restarting) if needed else {}
    for (subject, description), servers in sorted(needed.items()):
        new = servers - before.get((subject, description), set())
        blocking = {server for server in new if older[server].connected}
        if blocking:
            message = (
                f"{description} cannot be read by the older version of Tiercast on {format_servers(blocking, older)}"
            )
            steps = (upgrade_advice(blocking, older), f"or remove {subject} from the document")
            yield change_rules.Obstacle("D13", subject, message, steps)
        if others := servers - blocking:
            message = (
                f"{description} cannot be read by the older version of Tiercast on {format_servers(others, older)}, "
                "so this revision takes effect there only after an upgrade"
            )
            yield change_rules.Obstacle("D13", subject, message, (), forbids=False)


def format_servers(servers: Iterable[names.ServerName], older: Older) -> str:
    """List servers with their oldest last known version, as in `n1 (0.13.0, offline)`."""
    return wording.listing(_describe_server(server, older[server]) for server in sorted(servers))


def _describe_server(server: names.ServerName, installed: InstalledVersions) -> str:
    oldest = min((installed.agent, *installed.workers.values()))
    where = "worker process of " if oldest < installed.agent else ""
    return f"{server} ({where}{features.release(oldest)}{'' if installed.connected else ', offline'})"


def upgrade_advice(servers: Iterable[names.ServerName], older: Older) -> str:
    """Return the advice for servers that are too old for a feature."""
    if all(older[server].agent >= max(features.RELEASES) for server in servers):
        return (
            "run `tiercast upgrade refresh`, which restarts the programs of these servers in their windows, then apply"
        )
    return "upgrade these servers, then apply; `tiercast servers -o wide` shows their versions"
