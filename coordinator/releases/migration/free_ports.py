"""Asks each server whether the ports that a migration needs on that server are free."""

from collections.abc import Mapping

from coordinator.releases.revisions import plan
from coordinator.request import context
from coordinator.state import membership
from tiercast.common import endpoints
from tiercast_core.document import expansion, model
from tiercast_core.document.migration import free_ports, reduction
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import port_messages

SERVERS = 50
"""The maximum number of servers that are queried. If a change affects more servers, the first ones by
name are queried.
"""
ASK_S = 3.0


async def planner_facts(ctx: context.RequestContext, goal: model.Document) -> Mapping[str, str]:
    """Return the ports that are in use, each with the program that uses it. The ports of a server that does not
    respond are omitted.
    """
    places = await plan.run_in_thread_if_large(ctx.state, _needed_ports, ctx, goal)
    known = membership.by_name(ctx.state.content)
    targets = {
        server: (
            known[server].server_id,
            port_messages.PortCheck(tuple(sorted((one.host, one.port) for one in places[server]))),
        )
        for server in sorted(places.keys() & known.keys())[:SERVERS]
    }
    return {
        free_ports.listen_error_fact_key(server, endpoints.Endpoint(place.address, place.port)): place.why
        for server, response in (await ctx.servers.call_each(operations.PORTS, targets, ASK_S)).items()
        if isinstance(response, port_messages.PortCheckResult)
        for place in response.places
    }


def _needed_ports(ctx: context.RequestContext, goal: model.Document) -> free_ports.Places:
    active = ctx.state.document
    left_out = reduction.find_omittable_parts((active, goal))
    before, after = (expansion.expand(left_out.reduce(one)) for one in (active, goal))
    return free_ports.needed_ports(before, after, ctx.catalogue)
