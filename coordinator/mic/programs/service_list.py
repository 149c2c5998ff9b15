"""Lists the services of many sites. The states come from the servers themselves, because an ack lists only the roles
with problems, and does not tell a standby or a finished program from one that serves.
"""

import msgspec

from coordinator.apitypes import services
from coordinator.config import planned_services, selection, topology
from coordinator.mic.config import kept_source, undone
from coordinator.mic.request import context, server_requests, visibility
from coordinator.propagation import operations
from coordinator.support import service_messages

PAGE = 500
RESPONSE_S = 3.0  # the services of a server that takes longer are unknown


async def list_services(
    ctx: context.RequestContext, caller: context.Caller, request: services.ListServices
) -> services.ServicesView:
    """Return the services of one page of servers. If a server is offline or too old to respond, the active revision
    supplies its services, in the state `unknown`.
    """
    expanded = ctx.state.expanded
    selector = selection.Selector(site=request.site)
    selected = selection.select(expanded, selector, visibility.sites(ctx, caller.person)).servers
    remaining = sorted(server for server in selected if server > request.after)
    page = remaining[: min(max(request.limit, 1), PAGE)]
    ids = {server.name: server_id for server_id, server in ctx.master.convergence.targets.items()}
    targets = {
        server: (ids[server], None)
        for server in page
        if server in ids and (ack := ctx.servers.ack(ids[server])) and ack.speaks >= operations.SERVICES.since
    }
    reports = await ctx.servers.call_each(operations.SERVICES, targets, RESPONSE_S)
    sites, listed = topology.site_by_server(expanded.document), list[services.Service]()
    for server in page:
        report = reports.get(server)
        if report is None or isinstance(report, server_requests.Failure):
            listed += planned_services.list_for_server(expanded, server)
        else:  # a server can speak only for itself
            listed += (msgspec.structs.replace(one, server=server, site=sites[server]) for one in report.services)
    matching = service_messages.build_list(listed).like(request.like)
    lookup = await _look_up_name(ctx, request.like) if request.like and not request.after else None
    return services.ServicesView(matching.services, page[-1] if len(page) < len(remaining) else "", lookup)


async def _look_up_name(ctx: context.RequestContext, name: str) -> service_messages.NameLookup:
    document = ctx.state.expanded.document
    lookup = planned_services.look_up_name(name, document.templates, document.roles)
    if lookup.is_defined:
        return lookup
    # Only the source has a template that a `count` of 0 leaves without roles.
    declared = await undone.declared_templates(await kept_source.current(ctx))
    return service_messages.NameLookup(is_defined=True) if name in declared else lookup
