"""Restarts one role on request by sending a signed instruction to its server. The coordinator does not wait for the
role to become ready again; the client does.
"""

from coordinator import errors
from coordinator.apitypes import programs
from coordinator.mic.programs import places
from coordinator.mic.request import context
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import orders


async def restart(
    ctx: context.RequestContext, caller: context.Caller, request: programs.Restart
) -> programs.Restarted:
    """Tell a server to restart a role, and return without waiting for the role to stop. Raises `NotFoundError` for
    an unknown role, `RefusedError` if the role cannot be restarted now, `UnreachableError` if the server is
    offline, and `UnknownOutcomeError` if the server does not confirm the request.
    """
    placed = places.role(ctx, caller, request.role)
    if not placed.enabled:
        raise errors.RefusedError(
            f"{placed.name} is disabled, so it cannot be restarted",
            hint="enable the role in the document and apply the change",
        )
    place = places.find(ctx, caller, request.role)
    order = await _order(ctx, caller, place)
    code, _ = await ctx.servers.ask(place.server_id, requests.RESTART, orders.signed(ctx.signer, order))
    if code in {"lost", "timed_out"}:
        raise errors.UnknownOutcomeError(
            f"{place.server} did not confirm the restart of {place.role}",
            hint=f"run `tiercast describe {place.role}` to see the role's state",
        )
    if code == requests.NO_NODE:
        raise errors.RefusedError(
            f"{place.role} is already being started on {place.server}",
            hint=f"run `tiercast describe {place.role}` to see the role's state",
        )
    if code == "conflict":
        raise errors.ConflictError(f"the server agent on {place.server} has just restarted", hint="try again")
    if code:
        places.refuse(ctx, place, code, "restart a role on request")
    return programs.Restarted(place.role, place.server)


async def _order(ctx: context.RequestContext, caller: context.Caller, place: places.Place) -> orders.Order:
    """Record a role's restart in the audit log, and then return the restart instruction for the role's server."""
    facts = ctx.master.convergence.facts.get(place.server_id)
    if facts is None or facts.ack is None:
        raise errors.UnreachableError(
            f"{place.server} has not reported its state yet",
            hint=f"run `tiercast describe {place.server}` to see the server's state",
        )
    async with ctx.write_lock:
        leadership = ctx.may_change()
        detail = f"restart of {place.role} on {place.server}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
        number = orders.Number(ctx.state.version.generation, leadership.term, ctx.state.audit_next)
    return orders.Order(place.server_id, facts.ack.epoch.boot, number, place.role)
