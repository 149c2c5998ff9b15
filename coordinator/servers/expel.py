"""Removes servers permanently, at their own request (`leave`) or at an administrator's (`expel`).

In both cases the identity is revoked and the membership record is marked `expelled`. Every parent immediately
closes the server's connection, its acks are ignored, its certificate is rejected, and its name becomes available
for another machine. Only the server's own key or an authorised account can remove a server. The server that runs
the coordinator cannot be removed.
"""

import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.request import context, copies
from coordinator.restarts import pending
from coordinator.secrets import delivery
from coordinator.servers import admissions, revoke
from coordinator.state import membership
from tiercast import errors
from tiercast.api import servers
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import maintenance_windows, topology
from tiercast_core.propagation.protocol import join_messages, messages, objects
from tiercast_core.trust import join_lines

REASON_CHARACTERS = 200


async def expel(ctx: context.RequestContext, caller: context.Caller, request: servers.Expel) -> servers.Seat:
    """Revoke a server, given by name or id. Revoking it again has no effect. Raises `NotFoundError` if the server
    does not exist, and `RefusedError` if a coordinator runs on it.
    """
    async with ctx.lock_for_change():
        admission = _find_admission(ctx, request.server)
        undelivered = backlogs.warning(ctx, admission.server_id, admission.name)
        warning = "; ".join(filter(None, (_still_running_warning(ctx, admission), undelivered)))
        if admission.state is not objects.AdmissionState.EXPELLED:
            _check_not_coordinator(ctx, admission)
            reason = f": {wording.shorten(request.reason, REASON_CHARACTERS)}" if request.reason else ""
            detail = f"server {admission.name} ({admission.server_id}) expelled{reason}"
            await ctx.commit(revoke.change(ctx, admission.server_id, caller, detail))
    secrets = await delivery.secrets_delivered_to(ctx, admission.server_id)
    state = objects.AdmissionState.EXPELLED.value
    return servers.Seat(admission.server_id, admission.name, state, admission.site, secrets, warning)


def _still_running_warning(ctx: context.RequestContext, admission: objects.Admission) -> str:
    """Return a warning if a server has not reported that it has stopped its programs. No change reaches the server
    after its revocation.
    """
    view, name = ctx.convergence, admission.name
    facts = view.facts.get(admission.server_id)
    if admission.state is objects.AdmissionState.EXPELLED:
        return ""
    if admission.state is not objects.AdmissionState.PLACED or facts is None:
        return _unconfirmed_stop_warning(ctx, name)
    is_listed = name in ctx.state.document.servers
    has_stopped = facts.ack is not None and facts.ack.level is messages.Level.RELEASED
    if has_stopped or (is_listed and not ctx.state.expanded.by_server.get(name)):
        return _unconfirmed_stop_warning(ctx, name)
    running = f"{name} {'still runs' if facts.links else 'may still run'} its programs"
    restart = pending.restart_of(ctx, admission.server_id)
    if restart is None or not restart.conditions.period or not view.is_waiting_for_window(admission.server_id):
        return f"{running}, and no change can stop them any longer"
    window = maintenance_windows.Window.parse(restart.conditions.period)
    return f"{running}, and waits for the maintenance window {window} to start revision {restart.revision}"


def _unconfirmed_stop_warning(ctx: context.RequestContext, name: names.ServerName) -> str:
    """Return a warning if the revision that has stopped a server's programs still needs a confirmation."""
    target = ctx.state.content.target
    if target is None or target.content.unconfirmed is None:
        return ""
    return (
        f"{name} may start its programs again, because the confirmation of revision "
        f"{target.content.active.revision} can no longer reach it"
    )


def _find_admission(ctx: context.RequestContext, wanted: str) -> objects.Admission:
    """Find a membership record: by name among the current servers, or by id among all servers."""
    live = membership.by_name(ctx.state.content).get(names.ServerName(wanted))
    if live is not None:
        return live
    admission = ctx.state.content.admissions.get(names.ServerId(wanted))
    if admission is None:
        raise errors.NotFoundError(
            f"server {wanted[:64]!r} does not exist",
            hint="run `tiercast servers` to see all servers with their ids",
        )
    return admission.content


def _check_not_coordinator(ctx: context.RequestContext, admission: objects.Admission) -> None:
    """Raise `RefusedError` if the coordinator runs on this server."""
    coordinators = {parent.server for parent in topology.master_site_coordinators(ctx.state.expanded)}
    if admission.server_id == ctx.deps.server_id or admission.name in coordinators:
        move = "first apply a document that places the mic role on other servers"
        raise errors.RefusedError(
            f"cannot remove {admission.name}, because the coordinator runs on it",
            hint=", or ".join(filter(None, (admissions.replacement_advice(ctx, admission.name), move))),
        )


async def leave(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> join_messages.LeaveResponse:
    """Remove a server at its own request, and close its connection after the response. Raises
    `UnauthenticatedError` if the signature is wrong, or `RefusedError` for the coordinator's own server.
    """
    request = join_messages.decode_leave(body)
    async with ctx.write_lock:
        admission = ctx.state.content.admissions.get(request.server_id)
        if admission is not None:
            _check_not_coordinator(ctx, admission.content)
        if admission is None or not _is_signed_by(ctx, request, admission.content):
            raise errors.UnauthenticatedError(
                "the request to leave the system is not signed with the key of the leaving server"
            )
        copies.reject_cloned_server(ctx, caller, request.server_id)
        member = admission.content
        placed = topology.placement_of(ctx.state.document, member.name) is not None
        left = join_messages.LeaveResponse(member.name, placed, ctx.state.version)
        if member.state is objects.AdmissionState.EXPELLED:
            return left
        ctx.require_writable()
        if not request.rehearse:
            server_caller = context.Caller(member.name, caller.source, caller.verb, caller.request)
            detail = f"server {member.name} ({member.server_id}) leaves"
            change = revoke.change(ctx, member.server_id, server_caller, detail)
            await ctx.commit(msgspec.structs.replace(change, publish=False))
            ctx.publish_after_response()
            return left
    undelivered = await backlogs.query_and_describe_backlog(ctx, member.server_id, member.name)
    return msgspec.structs.replace(left, backlog=undelivered)


def _is_signed_by(
    ctx: context.RequestContext, request: join_messages.LeaveRequest, admission: objects.Admission
) -> bool:
    pinned = bool(admission.key_digest) and admission.accepts_key(join_lines.key_digest(request.public))
    return pinned and join_lines.is_valid_leave(request.public, request.signature, ctx.deps.cluster, request.server_id)
