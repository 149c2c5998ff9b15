"""Groups roles into the replica sets that `--keep` protects, and finds out which replicas are up.

Roles are replicas of each other if they share a template. Roles without a template are replicas if they share a `group`,
or if they have the same type and that type is not `process`, which can run any program.
"""

from collections import Counter
from collections.abc import Collection, Iterator

from coordinator import limits, names
from coordinator.config import expansion
from coordinator.config.changes import diff
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation import convergence
from coordinator.propagation.protocol import messages

_PROCESS = "process"


def _set_of(expanded: expansion.Expanded, role: expansion.PlacedRole) -> str:
    template = expanded.document.roles[role.name].like
    if template or role.group:
        return template or f"group {role.group}"
    return f"role {role.name}" if role.type == _PROCESS else role.type


def restarts(
    ctx: context.RequestContext, difference: diff.Difference
) -> dict[names.ServerId, tuple[str, ...]]:
    """Return, for each server, the replica set of every role that the change restarts there."""
    admissions, expanded = membership.by_name(ctx.state.content), ctx.state.expanded
    by_server: dict[names.ServerId, tuple[str, ...]] = {}
    for change in difference.roles:
        if (
            change.action is diff.Action.RESTART
            and change.old is not None
            and change.old.server in admissions
        ):
            server = admissions[change.old.server].server_id
            by_server[server] = (*by_server.get(server, ()), _set_of(expanded, expanded.roles[change.role]))
    return by_server


def already_failing(ctx: context.RequestContext, difference: diff.Difference) -> tuple[names.RoleName, ...]:
    """Return the roles that are failing now and that the change does not touch."""
    facts = ctx.master.convergence.facts.values()
    failing = {role for server in facts for role in down(server) or ()}
    return tuple(sorted(failing - {change.role for change in difference.roles}))


def down(facts: convergence.Facts) -> frozenset[names.RoleName] | None:
    """Return the roles of a server that are not ready, or None if no role of the server is known to be ready."""
    if facts.sync is convergence.Sync.CONVERGED:
        return frozenset()
    ack = facts.ack
    if facts.sync is not convergence.Sync.FAILED or ack is None or not 0 < len(ack.roles) < limits.ACK_ROLES:
        return None
    ready = (messages.Level.READY, messages.Outcome.OK)
    return frozenset(role.role for role in ack.roles if (role.level, role.outcome) != ready)


def on_server(
    expanded: expansion.Expanded, server: names.ServerName, facts: convergence.Facts, sets: Collection[str]
) -> tuple[Counter[str], Counter[str]]:
    """Count the replicas of these sets on one server: those that are up, and all of them."""
    up, total, not_ready = Counter[str](), Counter[str](), down(facts)
    for role in expanded.by_server.get(server, ()):
        for name in _counted_in(expanded, role):
            if name in sets and role.running:
                total[name] += 1
                up[name] += not_ready is not None and role.name not in not_ready
    return up, total


def _counted_in(expanded: expansion.Expanded, role: expansion.PlacedRole) -> Iterator[str]:
    name = _set_of(expanded, role)
    yield name
    if name != role.type and not expanded.document.roles[role.name].like:
        yield role.type  # a rollout that 0.2.0 started groups all roles without a template by type
