"""Restarts one role on request by sending a signed instruction to its server. The coordinator does not wait for the
role to become ready again; the client does.
"""

import functools

from coordinator.programs import role_lookup
from coordinator.request import context, visibility
from tiercast import errors
from tiercast.api import programs
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import orders


async def restart(ctx: context.RequestContext, caller: context.Caller, request: programs.Restart) -> programs.Restarted:
    """Tell a server to restart a role, and return without waiting for the role to stop. Raises `NotFoundError` for
    an unknown role, `RefusedError` if the role cannot be restarted now, `UnreachableError` if the server is
    offline, `NotAllowedError` if an account with a site limit names a role that serves every site, and
    `UnknownOutcomeError` if the server does not confirm the request.
    """
    placed = role_lookup.role(ctx, caller, request.role)
    visibility.check_may_act(ctx, caller.person, placed.server, placed.name)
    if not placed.enabled:
        raise errors.RefusedError(
            f"{placed.name} is disabled, so it cannot be restarted",
            hint="enable the role in the document and apply the change",
        )
    place = role_lookup.find(ctx, caller, request.role)
    if ctx.servers.ack(place.server_id) is None:
        raise errors.UnreachableError(
            f"{place.server} has not reported its state yet",
            hint=f"run `tiercast describe {place.server}` to see the server's state",
        )
    async with ctx.lock_for_change():
        detail = f"restart of {place.role} on {place.server}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    order = functools.partial(orders.Order, role=place.role)
    failure = await ctx.servers.try_call(operations.RESTART, place.server_id, order)
    if failure is None:
        return programs.Restarted(place.role, place.server)
    see_state = f"run `tiercast describe {place.role}` to see the role's state"
    if failure.may_have_executed:
        raise errors.UnknownOutcomeError(f"{place.server} did not confirm the restart of {place.role}", hint=see_state)
    if failure.code == requests.NO_NODE:
        raise errors.RefusedError(f"{place.role} is already being started on {place.server}", hint=see_state)
    raise failure.error
