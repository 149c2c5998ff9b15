"""The restart of one role on request: its server receives a signed order, and the caller waits for the role."""

from coordinator import errors
from coordinator.apitypes import programs
from coordinator.mic.programs import places
from coordinator.mic.request import context
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import orders


async def restart(
    ctx: context.RequestContext, caller: context.Caller, asked: programs.Restart
) -> programs.Restarted:
    """Returns once it is being stopped. Raises `NotFoundError`, `RefusedError`, `UnreachableError`, `UnknownOutcomeError`."""
    found = places.role(ctx, caller, asked.role)
    if not found.enabled:
        raise errors.RefusedError(
            f"{found.name} is disabled: nothing of it runs", hint="enable it in the document, and apply that"
        )
    place = places.find(ctx, caller, asked.role)
    order = await _order(ctx, caller, place)
    code, _ = await ctx.ask(place.server_id, requests.RESTART, orders.signed(ctx.signer, order))
    if code in {"lost", "timed_out"}:
        raise errors.UnknownOutcomeError(
            f"{place.server} did not say whether {place.role} restarts",
            hint=f"tiercast describe {place.role}",
        )
    if code == requests.NO_NODE:
        raise errors.RefusedError(
            f"{place.role} is being started on {place.server} already", hint=f"tiercast describe {place.role}"
        )
    if code == "conflict":
        raise errors.ConflictError(f"{place.server} has just begun anew", hint="try again")
    if code:
        places.refuse(ctx, place, code, "restart a role on request")
    return programs.Restarted(place.role, place.server)


async def _order(ctx: context.RequestContext, caller: context.Caller, place: places.Place) -> orders.Order:
    """Audited before anything is done."""
    facts = ctx.master.convergence.facts.get(place.server_id)
    if facts is None or facts.ack is None:
        raise errors.UnreachableError(
            f"{place.server} has not said anything yet", hint=f"tiercast describe {place.server}"
        )
    async with ctx.write_lock:
        held = ctx.may_change()
        detail = f"restart of {place.role} on {place.server}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
        number = orders.Number(ctx.state.version.generation, held.term, ctx.state.audit_next)
    return orders.Order(place.server_id, facts.ack.epoch.boot, number, place.role)
