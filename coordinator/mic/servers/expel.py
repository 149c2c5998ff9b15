"""Removes servers for good: at their own request (`leave`), or by an administrator (`expel`).

Either way the identity is revoked and its admission says `expelled`: every parent closes its link at once, its acks
do not count, its certificate is refused, and its name is free for another machine. Law: only the server's own key or
an authorised account can remove a server; the server that MIC runs on cannot be removed.
"""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import servers
from coordinator.config import topology
from coordinator.mic.request import context
from coordinator.mic.servers import revoke
from coordinator.mic.state import membership
from coordinator.propagation.protocol import join_messages, objects
from coordinator.trust import join_lines

REASON_CHARACTERS = 200


async def expel(ctx: context.RequestContext, caller: context.Caller, request: servers.Expel) -> servers.Seat:
    """By name or id; no effect on a removed server. Raises `NotFoundError`, `RefusedError` on MIC's own server."""
    async with ctx.write_lock:
        ctx.may_change()
        held = _named(ctx, request.server)
        if held.state is not objects.AdmissionState.EXPELLED:
            _check_spared(ctx, held)
            reason = f": {request.reason[:REASON_CHARACTERS]}" if request.reason else ""
            detail = f"server {held.name} ({held.server_id}) expelled{reason}"
            await ctx.commit(revoke.change(ctx, held.server_id, caller, detail))
    return servers.Seat(held.server_id, held.name, objects.AdmissionState.EXPELLED.value, held.site)


def _named(ctx: context.RequestContext, wanted: str) -> objects.Admission:
    """The admission of a live server by name, or of any server by id."""
    live = membership.by_name(ctx.state.content).get(names.ServerName(wanted))
    if live is not None:
        return live
    held = ctx.state.content.admissions.get(names.ServerId(wanted))
    if held is None:
        raise errors.NotFoundError(
            f"there is no server {wanted[:64]!r}", hint="`tiercast servers` names all, with their ids"
        )
    return held.content


def _check_spared(ctx: context.RequestContext, held: objects.Admission) -> None:
    """Raises `RefusedError` where MIC itself runs on that server."""
    seats = {parent.server for parent in topology.coordinator_parents(ctx.state.expanded)}
    if held.server_id == ctx.deps.server_id or held.name in seats:
        raise errors.RefusedError(
            f"MIC runs on {held.name}",
            hint="apply a document that places mic on other servers first, then take this one out",
        )


async def leave(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> join_messages.Left:
    """Remove a server at its own request; its link ends after the answer.

    Raises `UnauthenticatedError` on a wrong signature, `RefusedError` on MIC's own server.
    """
    request = join_messages.leave(body)
    async with ctx.write_lock:
        held = ctx.state.content.admissions.get(request.server_id)
        if held is not None:
            _check_spared(ctx, held.content)
        if held is None or not _own_word(ctx, request, held.content):
            raise errors.UnauthenticatedError("the request is not signed by that server's key")
        seat = held.content
        placed = topology.place(ctx.state.document, seat.name) is not None
        left = join_messages.Left(seat.name, placed, ctx.state.version)
        if seat.state is objects.AdmissionState.EXPELLED:
            return left
        ctx.may_change()
        if not request.rehearse:
            named = context.Caller(seat.name, caller.source, caller.verb, caller.request)
            detail = f"server {seat.name} ({seat.server_id}) leaves"
            change = revoke.change(ctx, seat.server_id, named, detail)
            await ctx.commit(msgspec.structs.replace(change, publish=False))
            ctx.owed = True
        return left


def _own_word(ctx: context.RequestContext, request: join_messages.Leave, seat: objects.Admission) -> bool:
    pinned = bool(seat.key_digest) and seat.names_key(join_lines.key_digest(request.public))
    return pinned and join_lines.says_leave(
        request.public, request.signature, ctx.deps.cluster, request.server_id
    )
