"""The API operations of `tiercast exec` and `tiercast cp`.

Invariant: the audit log has the whole command, or the file's name, before an order is sent.
"""

import contextlib
import functools
import math
import shlex
from collections.abc import Mapping, Sequence

import anyio
import msgspec

from coordinator import errors, limits, names
from coordinator.apitypes import remote
from coordinator.config import exec_policy, findings, model, selection, topology
from coordinator.mic.programs import places
from coordinator.mic.remote import audit_entries, sessions, transfer
from coordinator.mic.request import context, server_requests, visibility
from coordinator.propagation import operations
from coordinator.propagation.protocol import exec_orders
from coordinator.support import exec_messages

WAIT_S = 5.0
RESPONSE_BYTES = 512 * 1024
_Server = names.ServerName
_Site = names.SiteName


async def targets(
    ctx: context.RequestContext, caller: context.Caller, request: remote.Select
) -> remote.Targets:
    """Return the selected servers that the caller can see. Raises `NotFoundError` if a selector matches nothing."""
    selector, visible = (
        selection.Selector(**msgspec.structs.asdict(request)),
        visibility.sites(ctx, caller.person),
    )
    document, sites = ctx.state.document, _sites(ctx, caller)
    for unknown in selection.unmatched(document, selector, visible):
        kind, _, name = unknown[: places.SHOWN].partition("=")
        known = set(sites.values()) if kind == "site" else set(sites)
        hint = findings.near(name, sorted(known), f"run `tiercast {kind}s` to list the {kind}s")
        raise errors.NotFoundError(f"there is no {kind} {name}", hint=hint)
    selected = sorted(
        selection.select(ctx.state.expanded, selector, visible).servers, key=lambda one: (sites[one], one)
    )
    if not selected:
        raise errors.NotFoundError("no server matches all the selectors")
    online = _online(ctx)
    return remote.Targets(
        tuple(
            remote.Target(one, sites[one], one in online, exec_policy.user(document, sites[one]))
            for one in selected
        )
    )


async def start(
    ctx: context.RequestContext, caller: context.Caller, request: remote.Start
) -> remote.Sessions:
    """Start a command on servers, without waiting for them."""
    size_bytes = sum(len(word.encode()) + 1 for word in request.command)
    if size_bytes > limits.EXEC_COMMAND_BYTES:
        raise errors.TooLargeError(
            f"the command is too long: {size_bytes:,} bytes (limit {limits.EXEC_COMMAND_BYTES:,})"
        )
    if not request.command[0] or any("\0" in word for word in request.command):
        raise errors.UsageError("the command must begin with a program, and must not contain a NUL byte")
    order = functools.partial(
        exec_orders.Start, command=request.command, timeout_s=request.timeout_s, terminal=request.terminal
    )
    summary = audit_entries.printable(shlex.join(request.command)) + (
        " (with a terminal)" if request.terminal else ""
    )
    return await _begin(ctx, caller, request, request.servers, summary, (operations.EXEC_START, order))


async def open_file(
    ctx: context.RequestContext, caller: context.Caller, request: remote.Open
) -> remote.Sessions:
    """Start reading a file. Raises `NotFoundError` for an unknown role, and `RefusedError` for one of Tiercast's own."""
    if "\0" in request.path:
        raise errors.UsageError("the path must not contain a NUL byte")
    if places.role(ctx, caller, request.role).type in model.CORE_TYPES:
        raise errors.RefusedError(
            f"cannot copy files of {request.role}, because it is one of Tiercast's own roles"
        )
    place = places.find(ctx, caller, request.role, request.on)
    order = functools.partial(exec_orders.Open, role=place.role, path=request.path)
    summary = audit_entries.printable(f"copy {place.role}:{request.path}") + (
        f" from byte {request.offset}" if request.offset else ""
    )
    return await _begin(ctx, caller, request, (place.server,), summary, (operations.EXEC_OPEN, order))


async def _begin(
    ctx: context.RequestContext,
    caller: context.Caller,
    request: remote.Start | remote.Open,
    servers: Sequence[str],
    summary: str,
    opening: transfer.Opening,
) -> remote.Sessions:
    """Write the request to the audit log, and start a session on each server that is online and has none yet."""
    table, sites, wanted = (
        ctx.component(sessions.Table),
        _sites(ctx, caller),
        list(map(_Server, dict.fromkeys(servers))),
    )
    _check_visible(sites, wanted)
    group = table.group(ctx, (caller.person.token, request.id))
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(group.attended())
        await stack.enter_async_context(ctx.write_lock)
        ctx.may_change()
        online = _online(ctx)
        new = [server for server in wanted if server in online and server not in group.sessions]
        if table.in_progress + len(new) > limits.EXEC_SESSIONS:
            raise errors.BusyError(
                f"too many commands and copies are in progress (limit {limits.EXEC_SESSIONS})",
                hint="try again later, or use a lower --at-once",
            )
        if new:
            await audit_entries.write_start(
                ctx, caller, request.id, f"started on {', '.join(new)}: {summary}"
            )
        for server in new:
            site = sites[server]
            user = exec_policy.user(ctx.state.document, site) if isinstance(request, remote.Start) else ""
            session = group.sessions[server] = sessions.Session(
                group=group, caller=caller, user=user, role=request.role if isinstance(request, remote.Open) else "",
                summary=summary, server=server, server_id=online[server], site=site,
                line=table.lines.setdefault(site, sessions.Line()),
                max_bytes=limits.EXEC_OUTPUT_BYTES if isinstance(request, remote.Start) and not request.terminal else math.inf,
                confirmed=request.offset if isinstance(request, remote.Open) else 0,
            )  # fmt: skip
            table.in_progress += 1
            group.running += 1
            table.begin(functools.partial(transfer.attend, ctx, session, opening))
    return remote.Sessions(
        tuple(
            remote.Session(
                server, exec_messages.RUNNING if server in group.sessions else exec_messages.OFFLINE
            )
            for server in wanted
        )
    )


async def read(ctx: context.RequestContext, caller: context.Caller, request: remote.Read) -> remote.Sessions:
    """Return the new data and the state of sessions. Wait up to `wait_s` until one of them has data or has ended."""
    group = ctx.component(sessions.Table).groups.get((caller.person.token, request.id)) or sessions.Group()
    wanted = {server: group.sessions[server] for server in request.offsets if server in group.sessions}
    _check_sites(ctx, caller, list(wanted.values()))
    for server, session in wanted.items():
        session.confirm(request.offsets[server])
        if request.stop:
            session.stop("interrupted by the caller")
    with (
        group.attended(),
        anyio.move_on_after(min(request.wait_s, WAIT_S) if len(wanted) == len(request.offsets) else 0),
    ):
        while not any(session.buffer or session.outcome for session in wanted.values()):
            await group.changed.wait()
    share_bytes = RESPONSE_BYTES // max(1, sum(bool(session.buffer) for session in wanted.values()))
    lost = "the coordinator does not know the session, for example because it has restarted"
    return remote.Sessions(
        tuple(
            wanted[server].view(share_bytes)
            if server in wanted
            else remote.Session(server, exec_messages.UNKNOWN, detail=lost)
            for server in request.offsets
        )
    )


async def type_keys(
    ctx: context.RequestContext, caller: context.Caller, request: remote.Input
) -> remote.Typed:
    """Send keystrokes to a command. If they do not get through, the response has the request's own offset."""
    group = ctx.component(sessions.Table).groups.get((caller.person.token, request.id))
    session = None if group is None else group.sessions.get(request.server)
    if session is None:
        raise errors.NotFoundError(f"there is no session {request.id} on {request.server[: places.SHOWN]}")
    _check_sites(ctx, caller, [session])
    if not session.ticket or not session.is_connected:
        return remote.Typed(request.offset)
    order = functools.partial(
        exec_orders.Input,
        ticket=session.ticket,
        offset=request.offset,
        data=request.data,
        terminal=request.terminal,
    )
    typed = await transfer.send(ctx, session, operations.EXEC_INPUT, order)
    return remote.Typed(request.offset if isinstance(typed, server_requests.Failure) else typed)


def _sites(ctx: context.RequestContext, caller: context.Caller) -> dict[_Server, _Site]:
    """Return the site of each server that the caller can see."""
    visible, everywhere = visibility.sites(ctx, caller.person), topology.places(ctx.state.document)
    return {server: site for server, site in everywhere.items() if visible is None or site in visible}


def _check_visible(sites: Mapping[_Server, _Site], servers: Sequence[_Server]) -> None:
    for server in servers:
        if server not in sites:
            raise errors.NotFoundError(
                f"there is no server {server[: places.SHOWN]}",
                hint="run `tiercast servers` to see the existing servers",
            )


def _check_sites(
    ctx: context.RequestContext, caller: context.Caller, used: Sequence[sessions.Session]
) -> None:
    """Raise `NotAllowedError` if the caller's account has lost access to a server since its session began."""
    for session in used:
        if session.ticket:
            visibility.check_may_act(ctx, caller.person, session.server, session.role)


def _online(ctx: context.RequestContext) -> dict[_Server, names.ServerId]:
    convergence = ctx.master.convergence
    return {
        expected.name: server_id
        for server_id, expected in convergence.asked.items()
        if ctx.master.route_to(server_id) is not None
    }
