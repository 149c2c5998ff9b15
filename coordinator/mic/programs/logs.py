"""What a program printed, by page: MIC keeps nothing of it and asks the server each time.

Law: an answer is bounded by the server that gives it and by every link on its way; those who wait for new lines never take all
requests of a link.
"""

import msgspec

from coordinator import errors
from coordinator.apitypes import programs
from coordinator.config import model
from coordinator.domains import accounts
from coordinator.mic.programs import places
from coordinator.mic.request import context
from coordinator.propagation.parent import requests

WAIT_S = 6.0  # below `context.ASK_S`, after which an answer is given up
WAITING = (
    16  # of the 64 requests that may be under way over one link; further ones are answered without a wait
)


async def read(
    ctx: context.RequestContext, caller: context.Caller, asked: programs.ReadLog
) -> programs.LogView:
    """Raises `NotFoundError`, `UnreachableError`, `RefusedError` by a server that is too old."""
    place = places.find(ctx, caller, asked.role, asked.on)
    _check_rank(ctx, caller, place)
    wait_s = min(asked.wait_s, WAIT_S) if asked.follow and ctx.following < WAITING else 0.0
    wanted = msgspec.structs.replace(asked, on="", wait_s=max(0.0, wait_s))
    ctx.following += wait_s > 0
    try:
        code, data = await ctx.ask(place.server_id, requests.LOG, msgspec.json.encode(wanted))
    finally:
        ctx.following -= wait_s > 0
    if code == requests.NO_LOG and asked.follow and (asked.after or _runs_there(ctx, place)):
        # The log was deleted or renamed, or the program has not started yet. Its next output creates the log.
        return programs.LogView(place.role, place.server, (), asked.after, more=False, lost=False)
    if code:
        _refuse(ctx, place, code)
    try:
        page = msgspec.json.decode(data, type=programs.LogPage)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.ProtocolError(f"the answer of {place.server} cannot be read") from wrong
    return programs.LogView(place.role, place.server, page.lines, page.next, page.more, page.lost)


def _runs_there(ctx: context.RequestContext, place: places.Place) -> bool:
    return any(
        role.name == place.role and role.enabled
        for role in ctx.state.expanded.by_server.get(place.server, ())
    )


def _check_rank(ctx: context.RequestContext, caller: context.Caller, place: places.Place) -> None:
    """The system's own logs tell who was refused what, as the audit does. Raises `NotAllowedError`."""
    known = ctx.state.expanded.roles.get(place.role)
    ours = known is not None and known.type in model.CORE_TYPES
    if ours and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"the log of {place.role} is for administrators", hint="ask an administrator of the master domain"
        )


def _refuse(ctx: context.RequestContext, place: places.Place, code: str) -> None:
    if code == requests.NO_LOG:
        placed = ctx.state.expanded.roles.get(place.role)
        if placed is not None and placed.server == place.server and not placed.enabled:
            raise errors.NotFoundError(
                f"{place.role} is disabled and has never run on {place.server}",
                hint="enable it in the document",
            )
        raise errors.NotFoundError(
            f"{place.role} has never run on {place.server}", hint=f"tiercast describe {place.role}"
        )
    if code == requests.NO_RUN:
        raise errors.NotFoundError(
            f"{place.role} has been started once on {place.server}: there is no run before",
            hint=f"tiercast logs {place.role}",
        )
    if code == requests.BAD_CURSOR:
        raise errors.UsageError("after is none of our cursors", hint="send what `next` said")
    places.refuse(ctx, place, code, "show logs from afar")
