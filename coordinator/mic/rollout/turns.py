"""Delays the pending restarts that a site cannot judge on its own, whether or not a rollout is in progress.

A site relay enforces `keep` among the servers that are connected to it. The coordinator queues the servers that depend
on replicas at other sites or behind another relay, and tells the sites about freezes.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from coordinator import limits, names
from coordinator.config import expansion, replica_sets
from coordinator.mic.config import plan
from coordinator.mic.request import context
from coordinator.mic.restarts import pending
from coordinator.mic.rollout import replicas
from coordinator.mic.state import failover, holds
from coordinator.mic.state import state as mic_state
from coordinator.propagation import convergence, role_states
from coordinator.propagation.protocol import activity, messages, objects, restarts

DOCUMENTS_KEPT = 4  # the servers that restart at one time run few different revisions

_Due = Mapping[names.ServerId, pending.Restart]


class _Documents(dict[names.Digest, expansion.Expanded]):
    """Caches the expanded documents of the revisions that waiting servers run."""


class _GaveWay(dict[names.ServerId, int]):
    """The servers that have given up their turn because of `restart_when`, each with the revision that it awaited."""


async def delays(
    ctx: context.RequestContext, state: mic_state.State, window: objects.Window
) -> tuple[tuple[names.ServerId, ...], tuple[objects.Freeze, ...]]:
    """Return the queued servers and the freezes for the window settings of `state`."""
    owing, view = pending.owing(ctx, state), ctx.master.convergence
    frozen = _frozen(ctx, {view.asked[server].site for server in owing})
    if not ctx.settled:
        return window.queued, frozen
    current = objects.Window("", hold=window.hold, exempt=window.exempt, frozen=frozen)
    record = state.latest_rollout.in_progress
    governed = frozenset(
        record.servers if record is not None and record.policy.window and not record.restarts_together else ()
    )
    due = {
        server: restart
        for server, restart in owing.items()
        if not (restart.conditions.period and server in governed) and _is_due(ctx, current, server, restart)
    }
    return await _queued(ctx, state, due, window.queued) if due else (), frozen


def _frozen(ctx: context.RequestContext, owing: Collection[names.SiteName]) -> tuple[objects.Freeze, ...]:
    by_end: dict[float, list[names.SiteName]] = {}
    for hold in holds.in_force(ctx.state.holds, ctx.clock.wall(), holds.FREEZE) if owing else ():
        if not hold.site or hold.site in owing:
            by_end.setdefault(hold.until, []).append(names.SiteName(hold.site))
    return tuple(
        objects.Freeze(end, tuple(sorted(sites)) if all(sites) else ())
        for end, sites in sorted(by_end.items())
    )


def _is_due(
    ctx: context.RequestContext, window: objects.Window, server: names.ServerId, restart: pending.Restart
) -> bool:
    """Return whether a connected server waits for nothing but other replicas."""
    view, owed = ctx.master.convergence, restart.conditions
    facts = view.facts[server]
    if not owed.keep or not facts.links or facts.ack is None or server in window.exempt:
        return False
    if owed.period and facts.ack.code not in {messages.TURN_PENDING, messages.REPLICAS_DOWN}:
        return False
    is_held = (window.hold.everyone or server in window.hold.servers) and not restarts.passes(owed)
    return not is_held and not restarts.frozen_until(window, owed, view.asked[server].site)


async def _queued(
    ctx: context.RequestContext, state: mic_state.State, due: _Due, before: Collection[names.ServerId]
) -> tuple[names.ServerId, ...]:
    """Let as many servers restart as `keep` allows, and return the others. Standbys go before active instances.

    A server whose program postpones the restart goes to the end of the queue, once for each revision. Its turn passes
    to another server only after it has acknowledged that, because the program may agree at any moment.
    """
    view = ctx.master.convergence
    changing = {server: await _changing(ctx, state, server, restart) for server, restart in due.items()}
    up, total = _count(ctx, state, {name for roles in changing.values() for _, name in roles})
    instances = ctx.component(failover.Board).instances
    active = {server for (server, _), status in instances.items() if status == activity.ACTIVE}
    divided, queued = _divided_sites(view), list[names.ServerId]()
    postponing = {one for one in due if (ack := view.facts[one].ack) and restarts.is_postponed(ack)}
    waiting, gave_way = due.keys() & set(before), ctx.component(_GaveWay)

    def position(one: names.ServerId) -> tuple[bool, bool, bool, str]:
        name, is_last = view.asked[one].name, gave_way.get(one) == due[one].revision
        return one in waiting and one not in postponing, name in active, is_last, name

    for server in sorted(due, key=position):
        owed, ack = due[server].conditions, view.facts[server].ack
        down = None if ack is None else role_states.not_ready(ack)
        restarting = Counter(
            key
            for role, name in changing[server]
            if down is not None and role not in down
            for key in replica_sets.keys(name, view.asked[server].site, owed.keep_per)
            if not key[1] or key[1] in divided
        )
        needed = {
            key: replica_sets.to_keep(key, owed.keep, owed.keep_per) + count
            for key, count in restarting.items()
        }
        if any(up[key] < min(count, total[key]) for key, count in needed.items()):
            queued.append(server)
            continue
        up.subtract(restarting)
        may_give_way = bool(waiting and restarting) and gave_way.get(server) != due[server].revision
        if server in postponing and (server in waiting or may_give_way):
            gave_way[server] = due[server].revision
            queued.append(server)
    return tuple(sorted(queued[: limits.EARLY_SERVERS]))


def _divided_sites(view: convergence.Convergence) -> set[str]:
    """Return the sites whose servers are not all connected through the same relay."""
    links: dict[str, set[names.LinkId]] = {}
    for server, entry in view.asked.items():
        links.setdefault(entry.site, set()).update(view.facts[server].links)
    return {site for site, used in links.items() if len(used) > 1}


def _count(
    ctx: context.RequestContext, state: mic_state.State, sets: Collection[str]
) -> tuple[Counter[replica_sets.Key], Counter[replica_sets.Key]]:
    """Count the replicas that are up, and all replicas on reachable servers, for each site and for the system."""
    view, record = ctx.master.convergence, state.latest_rollout.in_progress
    up, total = Counter[replica_sets.Key](), Counter[replica_sets.Key]()
    ignored = view.excused.union(() if record is None else record.skipped)
    for server, entry in view.asked.items():
        facts = view.facts[server]
        if (facts.links or facts.sync is convergence.Sync.APPLYING) and server not in ignored:
            down = role_states.not_ready(facts.ack) if facts.links and facts.ack else None
            ready, placed = replicas.on_server(state.expanded, entry.name, down, sets)
            for name, count in placed.items():
                for key in replica_sets.keys(name, entry.site, ""):
                    up[key] += ready[name]
                    total[key] += count
    return up, total


async def _changing(
    ctx: context.RequestContext, state: mic_state.State, server: names.ServerId, restart: pending.Restart
) -> tuple[tuple[names.RoleName, str], ...]:
    current = await _expanded(ctx, state, pending.runs(ctx, server))
    wanted = await _expanded(ctx, state, restart.revision)
    return replica_sets.changing(current, wanted, ctx.master.convergence.asked[server].name)


async def _expanded(ctx: context.RequestContext, state: mic_state.State, revision: int) -> expansion.Expanded:
    """Return the expanded document of a revision. The active document stands in for one that is not stored."""
    record, cache = state.records.get(revision), ctx.component(_Documents)
    if record is None or record.digest == state.content.digest:
        return state.expanded
    if record.digest == ctx.state.content.digest:
        cache[record.digest] = ctx.state.expanded
    elif record.digest not in cache:
        document = await ctx.document(revision)
        if document is None:
            return state.expanded
        cache[record.digest] = await plan.beside(state, expansion.expand, document)
    found = cache[record.digest] = cache.pop(record.digest)
    while len(cache) > DOCUMENTS_KEPT:
        del cache[next(iter(cache))]
    return found
