"""Asks each server whether the ports that a migration needs on that server are free."""

from collections.abc import Mapping

import anyio
import msgspec

from coordinator import names
from coordinator.config import expansion, model
from coordinator.config.migration import free_ports, reduction
from coordinator.mic.config import plan
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import port_messages
from coordinator.support import endpoints

SERVERS = 50
"""The maximum number of servers that are queried. If a change affects more servers, the first ones by
name are queried.
"""
ASK_S = 3.0


async def fact(ctx: context.RequestContext, goal: model.Document) -> Mapping[str, str]:
    """Return the ports that are in use, each with the program that uses it. The ports of a server that does not
    respond are omitted.
    """
    places = await plan.beside(ctx.state, _needed, ctx, goal)
    known, result = membership.by_name(ctx.state.content), dict[str, str]()

    async def ask(server: names.ServerName, wanted: frozenset[endpoints.Endpoint]) -> None:
        with anyio.move_on_after(ASK_S):
            for place, occupant in (await _ports_in_use(ctx, known[server].server_id, wanted)).items():
                result[free_ports.fact(server, place)] = occupant

    async with anyio.create_task_group() as tasks:
        for server in sorted(places.keys() & known.keys())[:SERVERS]:
            facts = ctx.master.convergence.facts.get(known[server].server_id)
            if facts is not None and facts.links:
                tasks.start_soon(ask, server, places[server])
    return result


def _needed(ctx: context.RequestContext, goal: model.Document) -> free_ports.Places:
    active = ctx.state.document
    left_out = reduction.of((active, goal))
    before, after = (expansion.expand(left_out.reduced(one)) for one in (active, goal))
    return free_ports.needed(before, after, ctx.catalogue)


async def _ports_in_use(
    ctx: context.RequestContext, server: names.ServerId, wanted: frozenset[endpoints.Endpoint]
) -> Mapping[endpoints.Endpoint, str]:
    request = port_messages.Asked(tuple(sorted((one.host, one.port) for one in wanted)))
    code, answer = await ctx.servers.ask(server, requests.PORTS, msgspec.json.encode(request))
    if code:  # an older server does not support this request
        return {}
    try:
        response = msgspec.json.decode(answer, type=port_messages.Held)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}
    return {endpoints.Endpoint(one.address, one.port): one.why for one in response.places}
