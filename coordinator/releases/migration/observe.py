"""Collects the current state of the servers, which is needed to evaluate the change rules and the preconditions of
each migration step.
"""

import datetime as dt
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.migration import admin_endpoints, free_ports
from coordinator.releases.revisions import plan, progress_views
from coordinator.request import context, installed_versions
from coordinator.servers.members import prepare
from coordinator.state import failover, membership
from tiercast_core import names
from tiercast_core.document import document_pair, model
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, stateful
from tiercast_core.propagation import convergence

Fact = Callable[[context.RequestContext, model.Document], Awaitable[Mapping[str, str]]]
"""A function that returns named observations (facts) for a goal document. Each name starts with the kind of
observation, as in `stateful.redis1`.
"""


async def _standby_group_facts(ctx: context.RequestContext, _goal: model.Document) -> Mapping[str, str]:
    """Report the state of the standby groups to the migration planner, as named observations.

    For example, the observation `stateful.redis1@n2` has the value `synced` if the instance of redis1 on n2 is in
    sync. The observation `stateful.redis1` explains why another instance has not become active yet.
    """
    failover_state = ctx.component(failover.FailoverState)
    modes = {stateful.state_key(role, server): mode for (server, role), mode in failover_state.instances.items()}
    failures = {
        stateful.handover_failure_key(name): reason
        for name in failover_state.sets
        if (reason := failover_state.failure(name))
    }
    return (
        modes
        | failures
        | {stateful.handover_wait_reason_key(name): cause for name, cause in failover_state.waits.items()}
    )


FACTS: tuple[Fact, ...] = (
    _standby_group_facts,
    prepare.planner_facts,
    admin_endpoints.planner_facts,
    free_ports.planner_facts,
)


async def observe(
    ctx: context.RequestContext,
    goal: model.Document,
    stranded: frozenset[names.ServerName],
    entry: document_pair.RequestOrigin | None = None,
) -> kinds.ObservedState:
    """Collect the current state of the servers, from which the migration planner chooses the next step towards
    `goal`. `stranded` lists the offline servers that the migration must not wait for.
    """
    offline = plan.offline_servers(ctx, goal)
    facts: dict[str, str] = {}
    for fact in FACTS:
        facts |= await fact(ctx, goal)
    live = await plan.live_documents(ctx, goal)
    return kinds.ObservedState(
        catalogue=ctx.catalogue,
        live=tuple(_live_without(stranded, live)),
        absent=offline,
        unenrolled=offline.difference(membership.by_name(ctx.state.content)),
        unready={name: reason for name, reason in _unconverged_servers(ctx).items() if name not in stranded},
        members=await plan.store_members(ctx),
        stranded=stranded,
        abandoned=tuple(_live_only_on(stranded & offline, live)),
        skipped=tuple(_live_only_on(stranded, live[1:])),
        facts=facts,
        older=installed_versions.outdated_servers(ctx),
        today=dt.datetime.fromtimestamp(ctx.clock.wall(), dt.UTC).date(),
        entry=entry or document_pair.RequestOrigin(),
    )


def _live_without(
    stranded: frozenset[names.ServerName], live: Sequence[transition.DocumentInUse]
) -> Iterator[transition.DocumentInUse]:
    """Yield the documents that servers may still be running, leaving out the offline servers in `stranded`. A
    document that only those servers run is omitted.
    """
    for index, item in enumerate(live):
        if index == 0 or item.servers - stranded:
            yield msgspec.structs.replace(item, servers=item.servers - stranded)


def _live_only_on(
    stranded: frozenset[names.ServerName], live: Sequence[transition.DocumentInUse]
) -> Iterator[transition.DocumentInUse]:
    """Yield the documents that the servers in `stranded` may still run."""
    for item in live:
        if item.servers & stranded:
            yield msgspec.structs.replace(item, servers=item.servers & stranded)


def _unconverged_servers(ctx: context.RequestContext) -> dict[names.ServerName, str]:
    """Return the connected servers that have not converged on the active revision."""
    view = ctx.convergence
    result = {}
    for server, item in view.targets.items():
        facts = view.facts[server]
        if facts.links and facts.sync is not convergence.Sync.CONVERGED:
            result[item.name] = progress_views.reason(ctx, server)
    return result
