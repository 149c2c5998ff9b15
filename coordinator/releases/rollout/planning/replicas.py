"""Finds out which replicas a change restarts, and which replicas are up. `document.replica_sets` defines the sets."""

from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from coordinator.releases.revisions import document_source, kept_source
from coordinator.request import context, health
from coordinator.restarts import rotations
from coordinator.state import membership, rollout_record
from tiercast_core import names
from tiercast_core.document import expansion, model, replica_sets, topology
from tiercast_core.document.changes import diff
from tiercast_core.propagation import convergence, restart_gate, role_states
from tiercast_core.propagation.protocol import objects

_Health = restart_gate.Health

Stops = tuple[tuple[names.RoleName, str], ...]
"""The roles that a restart stops on one server, each with the name of its replica set."""


def restarts(
    ctx: context.RequestContext, document: document_source.Prepared, difference: diff.Difference
) -> dict[names.ServerId, tuple[str, ...]]:
    """Map each server to the replica sets of the roles that the change restarts or stops on that server.

    In `tiercast/1`, all roles of one type that have no template are replicas of each other.

    The servers that share a rotated secret are left out. They get the revision together, and take turns on their own.
    """
    by_type = not kept_source.uses_tiercast2_rules(ctx, document.texts)
    admissions, expanded = membership.by_name(ctx.state.content), ctx.state.expanded
    by_server: dict[names.ServerId, tuple[str, ...]] = {}
    sharing = rotations.servers_sharing_secret(ctx, difference)
    for change in difference.roles:
        for location in () if change.action is diff.RoleAction.MOVE else change.interrupted_locations:
            if location.server not in admissions or location.server in sharing:
                continue
            server = admissions[location.server].server_id
            role = expanded.roles[change.role]
            sets = _replica_sets_of(expanded, role) if by_type else (replica_sets.name_of(expanded, role),)
            by_server[server] = (*by_server.get(server, ()), *sets)
    return by_server


def unready_roles(facts: convergence.Facts, *, is_untouched: bool = False) -> frozenset[names.RoleName] | None:
    """Return the roles of a server that are not ready. Return None if no role of the server is known to be ready.

    Set `is_untouched` if the server has not started the new revision. The server's status report for the earlier
    revision is then still valid.
    """
    ack = facts.ack
    if facts.sync is convergence.Sync.CONVERGED:
        return frozenset()
    if ack is None or not (is_untouched or facts.sync in {convergence.Sync.FAILED, convergence.Sync.HELD}):
        return None
    return role_states.unready_roles(ack, is_untouched=is_untouched)


def list_replicas(
    ctx: context.RequestContext,
    sets: Collection[str],
    expanded: expansion.Expanded,
    not_ready: Callable[[names.ServerId], Collection[str] | None],
) -> tuple[restart_gate.Replica, ...]:
    """Return the replicas that a document places in `sets`. `not_ready` returns the roles that are not ready on a
    connected server, or None if no role is ready. Servers that the rollout has skipped are left out.
    """
    view, record = ctx.convergence, ctx.state.latest_rollout.in_progress
    ids = {entry.name: server for server, entry in view.targets.items()} if sets else {}
    joined = membership.by_name(ctx.state.content) if sets else {}
    skipped, result = frozenset(record.skipped if record else ()), list[restart_gate.Replica]()
    for name, roles in expanded.by_server.items() if sets else ():
        if (server := ids.get(name)) in skipped:
            continue
        is_missing = server is None or is_offline(view, server)
        down = not_ready(server) if server is not None and view.facts[server].links else None
        is_installed = not is_missing or health.has_ever_connected(ctx, server)
        for role in roles:
            state = _Health.DOWN if down is None or role.name in down else _Health.READY
            result += (
                restart_gate.Replica(
                    role.name,
                    one,
                    name,
                    names.SiteName(role.site or ""),
                    _Health.OFFLINE if is_missing else state,
                    is_installed,
                    server in view.in_maintenance,
                    is_unassigned=server is None and name in joined,
                    is_paired=role.is_paired,
                )
                for one in _replica_sets_of(expanded, role)
                if one in sets and role.running
            )
    return tuple(result)


def is_offline(view: convergence.Convergence, server: names.ServerId) -> bool:
    """Return whether a server is in maintenance, or is disconnected for another reason than its own restart."""
    facts = view.facts[server]
    return server in view.in_maintenance or not (facts.links or facts.sync is convergence.Sync.APPLYING)


def restart_budget(
    ctx: context.RequestContext,
    sets: Collection[str],
    expanded: expansion.Expanded | None = None,
    owing: Collection[names.ServerId] = (),
) -> restart_gate.DisruptionBudget:
    """Return the state of the replicas in `sets`, according to the latest acks. The replicas are those of the
    document `expanded`, or else those of the active document. The servers in `owing` have not started their change yet.
    """

    def not_ready(server: names.ServerId) -> Collection[str] | None:
        ack = ctx.convergence.facts[server].ack
        return None if ack is None else role_states.unready_roles(ack, is_untouched=server in owing)

    return restart_gate.DisruptionBudget(list_replicas(ctx, sets, expanded or ctx.state.expanded, not_ready))


def servers_breaching_keep(
    ctx: context.RequestContext,
    stops: Mapping[names.ServerId, Stops],
    keep: int,
    keep_per: str,
    wanted: expansion.Expanded | None = None,
) -> dict[names.ServerId, tuple[restart_gate.Shortfall, ...]]:
    """Return the connected servers whose restart leaves fewer than `keep` replicas, because other replicas of their
    site are offline. A plan must announce these restarts, which then do not wait (`Conditions.ignores_offline`).
    """
    view, result = ctx.convergence, {}
    known = restart_budget(ctx, {name for roles in stops.values() for _, name in roles}, wanted)
    for server, roles in stops.items():
        entry = view.targets[server]
        restart = restart_gate.Restart(entry.name, entry.site, objects.RestartConditions("", keep, keep_per), roles)
        shortfalls = tuple(
            shortfall
            for shortfall in (known.shortfalls(restart) if view.facts[server].links else ())
            if any(one.health is _Health.OFFLINE and one.site == entry.site for one in shortfall.missing)
        )
        if shortfalls:
            result[server] = shortfalls
    return result


def keep_breaches_of_change(
    ctx: context.RequestContext,
    wanted: model.Document,
    difference: diff.Difference | None,
    policy: rollout_record.Policy,
) -> tuple[names.ServerId, ...]:
    """Return the `servers_breaching_keep` of a change. Without a `difference`, as in a migration, any role
    may restart.
    """
    view, active = ctx.convergence, ctx.state.expanded
    sites = {entry.site for server, entry in view.targets.items() if is_offline(view, server)}
    sites.update(site for name, site in topology.site_by_server(wanted).items() if name not in active.document.servers)
    if not (policy.keep and sites):
        return ()
    changed = active.roles if difference is None else {change.role for change in difference.roles}
    stops = {
        server: tuple(
            (role.name, replica_sets.name_of(active, role))
            for role in active.by_server.get(entry.name, ())
            if role.name in changed and role.running
        )
        for server, entry in view.targets.items()
        if entry.site in sites
    }
    documents = (active, expansion.expand(wanted))  # the change may add or remove the offline replica
    found = (servers_breaching_keep(ctx, stops, policy.keep, policy.keep_per, document) for document in documents)
    return tuple(sorted(set[names.ServerId]().union(*found)))


def with_keep_breaches(
    ctx: context.RequestContext,
    record: rollout_record.Record,
    wanted: model.Document,
    difference: diff.Difference,
) -> rollout_record.Record:
    """Add the `servers_breaching_keep` to a new rollout. The later steps of a migration have no plan that could
    announce any.
    """
    if record.steps:
        return record
    servers = keep_breaches_of_change(ctx, wanted, None if record.migration else difference, record.policy)
    return msgspec.structs.replace(record, last_replicas=servers)


def _replica_sets_of(expanded: expansion.Expanded, role: expansion.PlacedRole) -> Iterator[str]:
    name = replica_sets.name_of(expanded, role)
    yield name
    if name != role.type and not expanded.document.roles[role.name].like:
        yield role.type  # see `restarts`
