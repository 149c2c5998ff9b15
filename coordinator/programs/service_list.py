"""Lists the services of many sites. The states come from the servers themselves, because an ack lists only the roles
with problems, and does not tell a standby or a finished program from one that serves.
"""

import math
from collections.abc import Sequence

import anyio

from coordinator.releases.revisions import kept_source, undone
from coordinator.request import context, server_requests, visibility
from tiercast.api import service_messages, services
from tiercast_core import names
from tiercast_core.document import planned_services, selection, topology
from tiercast_core.propagation import operations
from tiercast_core.support import service_tracker

PAGE = 500
RESPONSE_S = 3.0  # a server that takes longer must not delay the changes of the others
RETRY_S = 0.5


async def list_services(
    ctx: context.RequestContext, caller: context.Caller, request: services.ListServices
) -> services.ServicesView:
    """Return the services of one page of servers, as soon as they are known. If a server is offline or does not
    respond, the active revision supplies its services, in the state `unknown`.
    """
    expanded, tracker = ctx.state.expanded, ctx.root.component(service_tracker.ServiceTracker)
    selector = selection.Selector(site=request.site)
    selected = selection.select(expanded, selector, visibility.sites(ctx, caller.person)).servers
    remaining = sorted(server for server in selected if server > request.after)
    page = remaining[: min(max(request.limit, 1), PAGE)]
    sites = topology.site_by_server(expanded.document)
    tracker.retain(sites)
    for server in sites.keys() & page:
        plan = planned_services.plan_for_server(expanded, server, sites[server])
        tracker.set_plan(server, plan, ctx.clock.monotonic())
    while True:
        await _collect_reports(ctx, tracker, page)
        now = ctx.clock.monotonic()
        if not any(tracker.is_pending(server, request.like, now) for server in page):
            break
        await anyio.sleep(RETRY_S)
    listed = service_messages.build_list(service for server in page for service in tracker.services(server, now))
    matching = listed.like(request.like)
    lookup = await _look_up_name(ctx, request.like) if request.like and not request.after else None
    return services.ServicesView(matching.services, page[-1] if len(page) < len(remaining) else "", lookup)


async def _collect_reports(
    ctx: context.RequestContext, tracker: service_tracker.ServiceTracker, servers: Sequence[names.ServerName]
) -> None:
    ids = {server.name: server_id for server_id, server in ctx.master.convergence.targets.items()}
    targets: dict[names.ServerName, tuple[names.ServerId, None]] = {}
    for server in servers:
        server_id = ids.get(server)
        ack = None if server_id is None else ctx.servers.ack(server_id)
        tracker.on_request(server, ctx.clock.monotonic(), _offline_since(ctx, server_id))
        if server_id is not None and ack is not None:
            targets[server] = server_id, None
        elif server_id is None or ctx.settled:  # the server has never connected
            tracker.give_up(server)
    for server, report in (await ctx.servers.call_each(operations.SERVICES, targets, RESPONSE_S)).items():
        if not isinstance(report, server_requests.Failure):
            tracker.on_report(server, report.services, ctx.clock.monotonic())
        elif not report.is_temporary:
            tracker.give_up(server)


def _offline_since(ctx: context.RequestContext, server: names.ServerId | None) -> float:
    """Return since when this coordinator has had no connection to a server, or infinity if it has one."""
    facts = None if server is None else ctx.master.convergence.facts.get(server)
    if server is None or facts is None or ctx.master.route_to(server) is not None:
        return math.inf
    return max(facts.since, ctx.began_at)


async def _look_up_name(ctx: context.RequestContext, name: str) -> service_messages.NameLookup:
    document = ctx.state.expanded.document
    lookup = planned_services.look_up_name(name, document.templates, document.roles)
    if lookup.is_defined:
        return lookup
    # Only the source has a template that a `count` of 0 leaves without roles.
    declared = await undone.declared_templates(await kept_source.current(ctx))
    return service_messages.NameLookup(is_defined=True) if name in declared else lookup
