"""Finds out which replicas a change restarts, and which replicas are up. `config.replica_sets` defines the sets."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping

from coordinator import names
from coordinator.config import expansion, replica_sets
from coordinator.config.changes import diff
from coordinator.mic.config import document_source, kept_source
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation import convergence, restart_gate, role_states
from coordinator.propagation.protocol import objects

Stops = tuple[tuple[names.RoleName, str], ...]
"""The roles that a restart stops on one server, each with the name of its replica set."""


def restarts(
    ctx: context.RequestContext, document: document_source.Prepared, difference: diff.Difference
) -> dict[names.ServerId, tuple[str, ...]]:
    """Map each server to the replica sets of the roles that the change restarts on that server.

    In `tiercast/1`, all roles of one type that have no template are replicas of each other, as in release 0.2.0.
    """
    by_type = not kept_source.has_second_schema(ctx, document.texts)
    admissions, expanded = membership.by_name(ctx.state.content), ctx.state.expanded
    by_server: dict[names.ServerId, tuple[str, ...]] = {}
    for change in difference.roles:
        if (
            change.action is diff.Action.RESTART
            and change.old is not None
            and change.old.server in admissions
        ):
            server = admissions[change.old.server].server_id
            role = expanded.roles[change.role]
            sets = _counted_in(expanded, role) if by_type else (replica_sets.name_of(expanded, role),)
            by_server[server] = (*by_server.get(server, ()), *sets)
    return by_server


def already_failing(ctx: context.RequestContext, difference: diff.Difference) -> tuple[names.RoleName, ...]:
    """Return the roles that are failing now and that the change does not touch."""
    facts = ctx.master.convergence.facts.values()
    failing = {role for server in facts for role in down(server) or ()}
    return tuple(sorted(failing - {change.role for change in difference.roles}))


def down(facts: convergence.Facts, *, is_untouched: bool = False) -> frozenset[names.RoleName] | None:
    """Return the roles of a server that are not ready. Return None if no role of the server is known to be ready.

    Set `is_untouched` if the server has not started the new revision. The server's status report for the earlier
    revision is then still valid.
    """
    ack = facts.ack
    if facts.sync is convergence.Sync.CONVERGED:
        return frozenset()
    if ack is None or not (is_untouched or facts.sync in {convergence.Sync.FAILED, convergence.Sync.HELD}):
        return None
    return role_states.not_ready(ack, is_untouched=is_untouched)


def budget(
    ctx: context.RequestContext, sets: Collection[str], expanded: expansion.Expanded | None = None
) -> restart_gate.Budget:
    """Return the state of the replicas in `sets`, according to the latest acks. The replicas are those of the
    document `expanded`, or else those of the active document.
    """
    expanded, view = expanded or ctx.state.expanded, ctx.master.convergence
    ids = {entry.name: server for server, entry in view.asked.items()}

    def health(role: expansion.PlacedRole) -> restart_gate.Health:
        server = ids.get(names.ServerName(role.server or ""))
        if server is None or server in view.excused:
            return restart_gate.Health.OFFLINE
        facts = view.facts[server]
        if not facts.links:  # a server may disconnect while it restarts
            is_expected = facts.sync is convergence.Sync.APPLYING
            return restart_gate.Health.DOWN if is_expected else restart_gate.Health.OFFLINE
        not_ready = None if facts.ack is None else role_states.not_ready(facts.ack)
        is_ready = not_ready is not None and role.name not in not_ready
        return restart_gate.Health.READY if is_ready else restart_gate.Health.DOWN

    return restart_gate.Budget(
        restart_gate.Replica(role.name, name, server, names.SiteName(role.site or ""), health(role))
        for server, roles in (expanded.by_server.items() if sets else ())
        for role in roles
        for name in _counted_in(expanded, role)
        if name in sets and role.running
    )


def last_replicas(
    ctx: context.RequestContext,
    stops: Mapping[names.ServerId, Stops],
    keep: int,
    keep_per: str,
    wanted: expansion.Expanded | None = None,
) -> dict[names.ServerId, tuple[restart_gate.Shortfall, ...]]:
    """Return the connected servers whose restart leaves fewer than `keep` replicas, because other replicas of their
    site are offline. A plan must announce these restarts, which then do not wait (`Conditions.ignores_offline`).
    """
    view, result = ctx.master.convergence, {}
    known = budget(ctx, {name for roles in stops.values() for _, name in roles}, wanted)
    for server, roles in stops.items():
        entry = view.asked[server]
        restart = restart_gate.Restart(entry.name, entry.site, objects.Conditions("", keep, keep_per), roles)
        shortfalls = tuple(
            shortfall
            for shortfall in (known.shortfalls(restart) if view.facts[server].links else ())
            if any(
                one.health is restart_gate.Health.OFFLINE and one.site == entry.site
                for one in shortfall.missing
            )
        )
        if shortfalls:
            result[server] = shortfalls
    return result


def on_server(
    expanded: expansion.Expanded,
    server: names.ServerName,
    not_ready: Collection[str] | None,
    sets: Collection[str],
) -> tuple[Counter[str], Counter[str]]:
    """Count the replicas on one server for each replica set in `sets`. Return two counters: the replicas that are
    up, and all replicas.

    `not_ready` lists the server's roles that are not ready. If `not_ready` is None, no role is ready.
    """
    up, total = Counter[str](), Counter[str]()
    for role in expanded.by_server.get(server, ()):
        for name in _counted_in(expanded, role):
            if name in sets and role.running:
                total[name] += 1
                up[name] += not_ready is not None and role.name not in not_ready
    return up, total


def _counted_in(expanded: expansion.Expanded, role: expansion.PlacedRole) -> Iterator[str]:
    name = replica_sets.name_of(expanded, role)
    yield name
    if name != role.type and not expanded.document.roles[role.name].like:
        yield role.type  # see `restarts`
