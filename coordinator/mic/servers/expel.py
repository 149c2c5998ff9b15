"""Removes servers permanently, at their own request (`leave`) or at an administrator's (`expel`).

In both cases the identity is revoked and the membership record is marked `expelled`. Every parent immediately
closes the server's connection, its acks are ignored, its certificate is rejected, and its name becomes available
for another machine. Only the server's own key or an authorised account can remove a server. The server that runs
the coordinator cannot be removed.
"""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import servers
from coordinator.config import topology
from coordinator.mic.request import context
from coordinator.mic.secrets import delivery
from coordinator.mic.servers import revoke
from coordinator.mic.state import membership
from coordinator.propagation.protocol import join_messages, objects
from coordinator.trust import join_lines

REASON_CHARACTERS = 200


async def expel(ctx: context.RequestContext, caller: context.Caller, request: servers.Expel) -> servers.Seat:
    """Revoke a server, given by name or id. Revoking it again has no effect. Raises `NotFoundError` if the server
    does not exist, and `RefusedError` if a coordinator runs on it.
    """
    async with ctx.write_lock:
        ctx.may_change()
        held = _named(ctx, request.server)
        if held.state is not objects.AdmissionState.EXPELLED:
            _check_spared(ctx, held)
            reason = f": {request.reason[:REASON_CHARACTERS]}" if request.reason else ""
            detail = f"server {held.name} ({held.server_id}) expelled{reason}"
            await ctx.commit(revoke.change(ctx, held.server_id, caller, detail))
    secrets = await delivery.known_to(ctx, held.server_id)
    return servers.Seat(held.server_id, held.name, objects.AdmissionState.EXPELLED.value, held.site, secrets)


def _named(ctx: context.RequestContext, wanted: str) -> objects.Admission:
    """Find a membership record: by name among the current servers, or by id among all servers."""
    live = membership.by_name(ctx.state.content).get(names.ServerName(wanted))
    if live is not None:
        return live
    held = ctx.state.content.admissions.get(names.ServerId(wanted))
    if held is None:
        raise errors.NotFoundError(
            f"server {wanted[:64]!r} does not exist",
            hint="run `tiercast servers` to see all servers with their ids",
        )
    return held.content


def _check_spared(ctx: context.RequestContext, held: objects.Admission) -> None:
    """Raise `RefusedError` if the coordinator runs on this server."""
    seats = {parent.server for parent in topology.coordinator_parents(ctx.state.expanded)}
    if held.server_id == ctx.deps.server_id or held.name in seats:
        raise errors.RefusedError(
            f"cannot remove {held.name}, because the coordinator runs on it",
            hint="first apply a document that places the mic role on other servers",
        )


async def leave(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> join_messages.Left:
    """Remove a server at its own request, and close its connection after the response. Raises
    `UnauthenticatedError` if the signature is wrong, or `RefusedError` for the coordinator's own server.
    """
    request = join_messages.leave(body)
    async with ctx.write_lock:
        held = ctx.state.content.admissions.get(request.server_id)
        if held is not None:
            _check_spared(ctx, held.content)
        if held is None or not _own_word(ctx, request, held.content):
            raise errors.UnauthenticatedError(
                "the request to leave is not signed with the key of the server that it names"
            )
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
            ctx.publish_after_response()
        return left


def _own_word(ctx: context.RequestContext, request: join_messages.Leave, seat: objects.Admission) -> bool:
    pinned = bool(seat.key_digest) and seat.names_key(join_lines.key_digest(request.public))
    return pinned and join_lines.says_leave(
        request.public, request.signature, ctx.deps.cluster, request.server_id
    )
