"""Keeps the window of a waiting change that a later revision has withdrawn, if that revision is aborted.

A server takes a revision immediately if none of its roles changes, and then owes nothing. To that server, the abort is
the withdrawn change again, which it has never started.
"""

from collections.abc import Collection, Mapping

from coordinator.releases.revisions import plan
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import applications, expansion, topology
from tiercast_core.propagation.protocol import objects, restarts

Conditions = Mapping[names.ServerName, objects.RestartConditions]


async def undone_conditions(
    ctx: context.RequestContext, revision: int, servers: frozenset[names.ServerName]
) -> Conditions:
    """Return the `servers` that no longer wait for a window because `revision` has undone their changes, each with
    the conditions of those changes.
    """
    owed: dict[names.ServerName, list[objects.PendingChange]] = {}
    for entry in pending.changes_of(ctx, ctx.state):
        if entry.change.revision < revision and not entry.change.withdrawn:
            for server in entry.servers & servers:
                owed.setdefault(server, []).append(entry.change)
    result, documents = {}, dict[int, expansion.Expanded | None]()
    for server, changes in owed.items():
        conditions = restarts.combine_conditions(one.conditions for one in changes)
        first = changes[0].revision
        if conditions is None or not conditions.period or first not in ctx.state.records:
            continue
        if first not in documents:
            documents[first] = await _expanded_revision(ctx, rollout_history.previous_revision(ctx, first))
        before = documents[first]
        if before and own_nodes(ctx, before, server) == own_nodes(ctx, ctx.state.expanded, server):
            result[server] = conditions
    return result


async def idle_canaries(ctx: context.RequestContext) -> dict[names.ServerId, int]:
    """Return the canaries whose staged revision has withdrawn the changes for which they were waiting, each with the
    revision whose roles it still runs. Such a server waits for the window again when it leaves the staged revision.
    """
    first: dict[names.ServerName, int] = {}
    for entry in pending.changes_of(ctx, ctx.state):
        for name in entry.servers if entry.change.conditions.period else ():
            first[name] = min(first.get(name, entry.change.revision), entry.change.revision)
    result, documents = {}, dict[int, expansion.Expanded | None]()
    for server, target in ctx.convergence.targets.items() if first else ():
        runs, awaited = pending.running_revision(ctx, server), first.get(target.name, 0)
        if not (awaited in ctx.state.records and awaited < runs and pending.was_only_staged(ctx.state, runs)):
            continue
        origin = rollout_history.previous_revision(ctx, awaited)
        for revision in {origin, runs} - documents.keys():
            documents[revision] = await _expanded_revision(ctx, revision)
        old, new = documents[origin], documents[runs]
        if old and new and own_nodes(ctx, old, target.name) == own_nodes(ctx, new, target.name):
            result[server] = origin
    return result


async def servers_running_document(
    ctx: context.RequestContext, wanted: expansion.Expanded, servers: Collection[names.ServerName]
) -> set[names.ServerName]:
    """Return those of the `servers` whose last reported revision gives them the same roles as the document `wanted`."""
    result, documents = set(), dict[int, expansion.Expanded | None]()
    for server, entry in ctx.convergence.targets.items():
        if entry.name not in servers:
            continue
        for own in tracks.each_application(ctx):
            if (revision := pending.running_revision(own, server)) not in documents:
                documents[revision] = await _expanded_revision(ctx, revision)
            running = documents[revision]
            if not running or own_nodes(own, running, entry.name) != own_nodes(own, wanted, entry.name):
                break
        else:
            result.add(entry.name)
    return result


async def _expanded_revision(ctx: context.RequestContext, revision: int) -> expansion.Expanded | None:
    if (document := await ctx.document(revision)) is None:
        return None
    return await plan.run_in_thread_if_large(ctx.state, expansion.expand, document)


def own_nodes(
    ctx: context.RequestContext, expanded: expansion.Expanded, server: names.ServerName
) -> list[topology.Node]:
    """Return the worker processes that a document gives a server for the applications of `ctx`."""
    is_own = applications.membership_predicate(expanded.document, ctx.state.document, ctx.applications)
    nodes = topology.nodes(expanded, server)
    return [node for node in nodes if not ctx.applications or any(map(is_own, node.roles))]


def restore_conditions(
    ctx: context.RequestContext, state: mic_state.State, servers: Conditions
) -> tuple[pending.PendingChange, ...]:
    """Return the pending changes of `state`, in which these servers have their earlier conditions for the active
    revision.
    """
    revision = state.version.revision
    others = (
        pending.PendingChange(entry.change, entry.servers.difference(servers))
        if entry.change.revision == revision
        else entry
        for entry in pending.changes_of(ctx, state)
    )
    return (*others, *pending.group_by_conditions(revision, servers))
