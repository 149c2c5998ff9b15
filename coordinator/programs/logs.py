"""Returns pages of a program's log.

The coordinator stores no logs and requests each page from the server. The size of a page is limited by the server
and by every connection that carries the page. Only a limited number of requests may wait for new lines, so that
each connection keeps capacity for other requests.
"""

import msgspec

from coordinator.auth import accounts
from coordinator.programs import role_lookup
from coordinator.request import context, server_requests
from tiercast import errors
from tiercast.api import program_messages, programs
from tiercast_core.document import model
from tiercast_core.propagation import operations

WAIT_S = 6.0  # below `server_requests.TIMEOUT_S`, after which an answer is given up
WAITING = 16  # a connection allows 64 concurrent requests; additional followers get an immediate response


class LogWaiterCount:
    """Counts the log requests that are currently waiting for a server to send new lines."""

    waiting = 0


async def read(ctx: context.RequestContext, caller: context.Caller, request: programs.ReadLog) -> programs.LogView:
    """Fetch one page of a role's log from its server. Raises `NotFoundError` if the role or its log does not exist,
    `UnreachableError` if the server does not respond, and `RefusedError` if the server's Tiercast version is too
    old.
    """
    place = role_lookup.find(ctx, caller, request.role, request.on)
    _check_core_log_access(ctx, caller, place)
    wait_s = min(request.wait_s, WAIT_S) if request.follow and ctx.component(LogWaiterCount).waiting < WAITING else 0.0
    wanted = msgspec.convert(
        msgspec.structs.replace(request, wait_s=max(0.0, wait_s)),
        program_messages.LogRequest,
        from_attributes=True,
    )
    ctx.component(LogWaiterCount).waiting += wait_s > 0
    try:
        page = await ctx.servers.try_call(operations.LOG, place.server_id, wanted)
    finally:
        ctx.component(LogWaiterCount).waiting -= wait_s > 0
    if isinstance(page, server_requests.Failure):
        if page.code == program_messages.NO_LOG and request.follow and (request.after or _runs_on_server(ctx, place)):
            # The log was deleted or renamed, or the program has not started yet. Its next output creates the log.
            return programs.LogView(place.role, place.server, (), request.after, more=False, lost=False)
        _explain_missing_page(ctx, place, page.code)
        raise page.error
    return programs.LogView(place.role, place.server, page.lines, page.next, page.more, page.lost)


def _runs_on_server(ctx: context.RequestContext, place: role_lookup.RoleLocation) -> bool:
    return any(role.name == place.role and role.enabled for role in ctx.state.expanded.by_server.get(place.server, ()))


def _check_core_log_access(
    ctx: context.RequestContext, caller: context.Caller, place: role_lookup.RoleLocation
) -> None:
    """Raise `NotAllowedError` if a caller who is not an administrator requests the log of one of Tiercast's own
    roles.

    These logs are restricted because they record denied requests, as the audit log does.
    """
    known = ctx.state.expanded.roles.get(place.role)
    is_core_role = known is not None and known.type in model.CORE_TYPES
    if is_core_role and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"only administrators can read the log of {place.role}",
            hint="ask an administrator of the master domain",
        )


def _explain_missing_page(ctx: context.RequestContext, place: role_lookup.RoleLocation, code: str) -> None:
    """If the error code says that the requested page does not exist, raise an error that explains why."""
    if code == program_messages.NO_LOG:
        placed = ctx.state.expanded.roles.get(place.role)
        if placed is not None and placed.server == place.server and not placed.enabled:
            raise errors.NotFoundError(
                f"{place.role} is disabled and has never run on {place.server}",
                hint="enable the role in the document",
            )
        raise errors.NotFoundError(
            f"{place.role} has no log on {place.server}: it has never run there, or its log was deleted",
            hint=f"run `tiercast describe {place.role}` to see the role's state",
        )
    if code == program_messages.NO_RUN:
        raise errors.NotFoundError(
            f"{place.role} has no previous run on {place.server}, because it has been started only once",
            hint=f"run `tiercast logs {place.role}` to read the log of the current run",
        )
    if code == program_messages.BAD_CURSOR:
        raise errors.UsageError(
            "the value of `after` is not a valid cursor for this log",
            hint="use the value of `next` from the previous page",
        )
