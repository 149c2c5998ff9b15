"""The API operations of `tiercast exec`, `cp` and `port-forward`.

Invariant: the audit log has the whole command, the file's name or the port before an order is sent.
"""

import contextlib
import functools
import math
import shlex
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import anyio
import msgspec

from coordinator.programs import role_lookup
from coordinator.programs.remote import audit_entries, inputs, sessions, transfer
from coordinator.request import context, health, server_requests, visibility
from tiercast import errors
from tiercast.api import exec_messages, findings, remote
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import exec_policy, expansion, model, selection, topology
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import exec_orders
from tiercast_core.support import role_copies

WAIT_S = 5.0
GATHER_S = 0.2  # how long a response waits for data that the server already has, which spares requests
RESPONSE_BYTES = 512 * 1024
_Server = names.ServerName
_Site = names.SiteName


class _Task(NamedTuple):
    """What the sessions of one request do."""

    summary: str
    opening: transfer.Opening
    need: exec_policy.SessionNeeds = exec_policy.SessionNeeds()
    max_bytes: float = math.inf


async def targets(ctx: context.RequestContext, caller: context.Caller, request: remote.Select) -> remote.Targets:
    """Return the selected servers that the caller can see. Raises `NotFoundError` if a selector matches nothing."""
    fields, visible = msgspec.structs.asdict(request), visibility.sites(ctx, caller.person)
    role = fields.pop("role")
    selector = selection.Selector(**fields)
    document = ctx.state.document
    sites = _visible_server_sites(ctx, caller)
    if role:
        hosts = _servers_with_short_name(ctx, caller, role, selector) or [
            _locate_program_role(ctx, caller, role, request.server).server
        ]
        selector = msgspec.structs.replace(selector, server=",".join(hosts))
    for unknown in selection.unmatched(document, selector, visible):
        kind, _, name = unknown[: role_lookup.SHOWN].partition("=")
        known = set(sites.values()) if kind == "site" else set(sites)
        hint = findings.suggest(name, sorted(known), f"run `tiercast {kind}s` to list the {kind}s")
        raise errors.NotFoundError(f"there is no {kind} {name}", hint=hint)
    selected = sorted(
        selection.select(ctx.state.expanded, selector, visible).servers, key=lambda one: (sites[one], one)
    )
    if not selected:
        raise errors.NotFoundError("no server matches all the selectors")
    online = _online(ctx)
    consents = {one: exec_policy.site_permissions(document, sites[one]) for one in selected}
    ids = {expected.name: server_id for server_id, expected in ctx.convergence.targets.items()}
    return remote.Targets(
        tuple(
            remote.Target(
                one,
                sites[one],
                one in online,
                consent.user,
                tuple(sorted(consent.ports)),
                health.has_ever_connected(ctx, ids.get(one)),
            )
            for one, consent in consents.items()
        )
    )


def _servers_with_short_name(
    ctx: context.RequestContext, caller: context.Caller, name: str, selector: selection.Selector
) -> list[_Server]:
    """Return the selected servers that run a role with this short name. The result is empty without a selector, and if
    a selected server runs a role with exactly this name.
    """
    if selector == selection.Selector():
        return []
    expanded = ctx.state.expanded
    selected = selection.select(expanded, selector, visibility.sites(ctx, caller.person)).servers
    found = {server: placed for server in selected if (placed := _role_on(ctx, server, name)) is not None}
    if any(placed.name == name for placed in found.values()):
        return []
    return sorted(server for server, placed in found.items() if selector.server or not placed.second)


def _role_on(ctx: context.RequestContext, server: _Server, name: str) -> expansion.PlacedRole | None:
    """Return the role of a server that has this full name or, failing that, this short name."""
    roles = [one for one in ctx.state.expanded.by_server.get(server, ()) if one.type not in model.CORE_TYPES]
    copies = (one for one in roles if role_copies.is_qualified_name(name, one.name, server, one.site or ""))
    return next((one for one in roles if one.name == name), None) or next(copies, None)


def _with_full_role_name(ctx: context.RequestContext, task: _Task, server: _Server) -> _Task:
    """Return the task with the full name of its role, which differs from server to server for a short name."""
    if not task.need.role or (placed := _role_on(ctx, server, task.need.role)) is None:
        return task
    operation, order = task.opening
    opening = operation, functools.partial(order, role=placed.name)
    return task._replace(opening=opening, need=task.need._replace(role=placed.name))


async def start(ctx: context.RequestContext, caller: context.Caller, request: remote.Start) -> remote.Sessions:
    """Start a command on servers, without waiting for them."""
    size_bytes = sum(len(word.encode()) + 1 for word in request.command)
    if size_bytes > limits.EXEC_COMMAND_BYTES:
        raise errors.TooLargeError(
            f"the command is too long: {size_bytes:,} bytes (limit {limits.EXEC_COMMAND_BYTES:,})"
        )
    if not request.command[0] or any("\0" in word for word in request.command):
        raise errors.UsageError("the command must begin with a program, and must not contain a NUL byte")
    if request.terminal and (request.stdin or request.separate_stderr):
        raise errors.UsageError("a command with a terminal has no separate standard input or standard error")
    order = functools.partial(
        exec_orders.RunCommand, command=request.command, timeout_s=request.timeout_s, terminal=request.terminal,
        is_unlimited=request.unlimited, has_input=request.stdin, separates_errors=request.separate_stderr,
        role=request.role,
    )  # fmt: skip
    notes = {
        "with a terminal": request.terminal,
        "with input": request.stdin,
        f"as the role {request.role}": request.role,
    }
    summary = shlex.join(request.command) + "".join(f" ({note})" for note, applies in notes.items() if applies)
    limit_bytes = limits.EXEC_OUTPUT_BYTES * (1 + exec_messages.HEADER_BYTES * request.separate_stderr)
    task = _Task(
        summary,
        (operations.EXEC_START, order),
        exec_policy.SessionNeeds(role=request.role),
        math.inf if request.terminal or request.unlimited else limit_bytes,
    )
    return await _audit_and_start_sessions(ctx, caller, request, request.servers, task)


async def open_file(ctx: context.RequestContext, caller: context.Caller, request: remote.Open) -> remote.Sessions:
    """Start reading a file. Raises `NotFoundError` for an unknown role, and `RefusedError` for one of
    Tiercast's own.
    """
    place = _locate_program_role(ctx, caller, request.role, request.on, request.path)
    order = functools.partial(exec_orders.OpenFile, role=place.role, path=request.path)
    summary = f"copy {place.role}:{request.path}" + (f" from byte {request.offset}" if request.offset else "")
    return await _audit_and_start_sessions(
        ctx, caller, request, (place.server,), _Task(summary, (operations.EXEC_OPEN, order))
    )


async def put_file(ctx: context.RequestContext, caller: context.Caller, request: remote.Put) -> remote.Sessions:
    """Start or resume writing a file. Raises the errors of `open_file`."""
    place = _locate_program_role(ctx, caller, request.role, request.on, request.path)
    order = functools.partial(
        exec_orders.Put,
        role=place.role,
        path=request.path,
        name=request.name,
        size_bytes=request.size,
        digest=request.digest,
        mode=request.mode,
    )
    summary = f"upload {request.name} to {place.role}:{request.path} ({request.size} bytes, sha256:{request.digest})"
    task = _Task(summary, (operations.EXEC_PUT, order), exec_policy.SessionNeeds(upload=True), 0)
    return await _audit_and_start_sessions(ctx, caller, request, (place.server,), task)


async def connect(ctx: context.RequestContext, caller: context.Caller, request: remote.Connect) -> remote.Sessions:
    """Open a connection to a port of a server."""
    order = functools.partial(exec_orders.ConnectToLocalPort, port=request.port, half_close=request.half_close)
    task = _Task(
        f"forward port {request.port}",
        (operations.EXEC_CONNECT, order),
        exec_policy.SessionNeeds(port=request.port),
    )
    return await _audit_and_start_sessions(ctx, caller, request, (request.server,), task)


def _locate_program_role(
    ctx: context.RequestContext, caller: context.Caller, role: str, on: str, path: str = ""
) -> role_lookup.RoleLocation:
    if "\0" in path:
        raise errors.UsageError("the path must not contain a NUL byte")
    if role_lookup.role(ctx, caller, role).type in model.CORE_TYPES:
        raise errors.RefusedError(f"cannot use {role}, because it is one of Tiercast's own roles")
    return role_lookup.find(ctx, caller, role, on)


async def _audit_and_start_sessions(
    ctx: context.RequestContext,
    caller: context.Caller,
    request: remote.Start | remote.Open | remote.Put | remote.Connect,
    servers: Sequence[str],
    task: _Task,
) -> remote.Sessions:
    """Write the request to the audit log, and start a session on each server that is online and has none yet."""
    table = ctx.component(sessions.SessionTable)
    sites = _visible_server_sites(ctx, caller)
    summary = audit_entries.printable(task.summary)
    suffix = f"#{request.number}" if isinstance(request, remote.Connect) else ""
    keys = {_Server(server): server + suffix for server in servers}
    _check_visible(sites, list(keys))
    group = table.group(ctx, (caller.person.token, request.id))
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(group.track_request())
        await stack.enter_async_context(ctx.write_lock)
        ctx.require_writable()
        online = _online(ctx)
        new = [server for server, key in keys.items() if server in online and key not in group.sessions]
        table.check_capacity(len(new), are_connections=bool(task.need.port))
        if unaudited := [server for server in new if (server, task.need.port) not in group.audited]:
            await audit_entries.audit_session_start(
                ctx, caller, request.id, f"started on {', '.join(unaudited)}: {summary}"
            )
            group.audited.update((server, task.need.port) for server in unaudited if task.need.port)
        for server in new:
            site, own = sites[server], _with_full_role_name(ctx, task, server)
            user = (
                own.need.role or exec_policy.user(ctx.state.document, site) if isinstance(request, remote.Start) else ""
            )
            session = group.sessions[keys[server]] = sessions.Session(
                key=keys[server], need=own.need, group=group, caller=caller, user=user,
                role=request.role if isinstance(request, remote.Open) else "",
                summary=summary, server=server, server_id=online[server], site=site,
                line=table.lines.setdefault(site, sessions.SiteChannel()), max_bytes=task.max_bytes,
                confirmed=request.offset if isinstance(request, remote.Open) else 0,
            )  # fmt: skip
            table.in_progress[session.is_port_forward] += 1
            group.running += 1
            table.begin(functools.partial(transfer.run_session, ctx, session, own.opening))
    states = {key: exec_messages.RUNNING if key in group.sessions else exec_messages.OFFLINE for key in keys.values()}
    return remote.Sessions(tuple(remote.Session(key, state) for key, state in states.items()))


async def read_sessions(ctx: context.RequestContext, caller: context.Caller, request: remote.Read) -> remote.Sessions:
    """Return the new data and the state of sessions. Wait up to `wait_s` until one of them has data or has ended."""
    group = (
        ctx.component(sessions.SessionTable).groups.get((caller.person.token, request.id)) or sessions.SessionGroup()
    )
    wanted = {server: group.sessions[server] for server in request.offsets if server in group.sessions}
    _check_sites(ctx, caller, list(wanted.values()))
    for server, session in wanted.items():
        session.confirm(request.offsets[server])
        session.read_at = anyio.current_time()
        if request.stop:
            session.stop("interrupted by the caller")
    with (
        group.track_request(),
        anyio.move_on_after(min(request.wait_s, WAIT_S) if len(wanted) == len(request.offsets) else 0),
    ):
        while not any(session.has_updates for session in wanted.values()):
            await group.changed.wait()
        with anyio.move_on_after(GATHER_S):
            while any(
                one.received < one.size and len(one.buffer) < transfer.BUFFER_BYTES and not one.outcome
                for one in wanted.values()
            ):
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


async def send(ctx: context.RequestContext, caller: context.Caller, request: remote.Send) -> remote.Sent:
    """Pass input to sessions, and return how much each has accepted. An unknown session counts as closed."""
    group = (
        ctx.component(sessions.SessionTable).groups.get((caller.person.token, request.id)) or sessions.SessionGroup()
    )
    wanted = {key: group.sessions[key] for key in request.servers if key in group.sessions}
    _check_sites(ctx, caller, list(wanted.values()))
    with group.track_request():
        async with anyio.create_task_group() as tasks:
            for session in wanted.values():
                tasks.start_soon(inputs.forward, ctx, session, request)
    lost = remote.Accepted(request.offset, closed=True)
    return remote.Sent({key: inputs.input_status(wanted[key]) if key in wanted else lost for key in request.servers})


async def send_keystrokes(ctx: context.RequestContext, caller: context.Caller, request: remote.Input) -> remote.Typed:
    """Send keystrokes to a command. If they do not get through, the response has the request's own offset."""
    group = ctx.component(sessions.SessionTable).groups.get((caller.person.token, request.id))
    session = None if group is None else group.sessions.get(request.server)
    if session is None:
        raise errors.NotFoundError(f"there is no session {request.id} on {request.server[: role_lookup.SHOWN]}")
    _check_sites(ctx, caller, [session])
    if not session.ticket or not session.is_connected:
        return remote.Typed(request.offset)
    order = functools.partial(
        exec_orders.TerminalInput,
        ticket=session.ticket,
        offset=request.offset,
        data=request.data,
        terminal=request.terminal,
    )
    typed = await transfer.send(ctx, session, operations.EXEC_INPUT, order)
    return remote.Typed(request.offset if isinstance(typed, server_requests.Failure) else typed)


def _visible_server_sites(ctx: context.RequestContext, caller: context.Caller) -> dict[_Server, _Site]:
    """Return the site of each server that the caller can see."""
    visible, everywhere = visibility.sites(ctx, caller.person), topology.site_by_server(ctx.state.document)
    return {server: site for server, site in everywhere.items() if visible is None or site in visible}


def _check_visible(sites: Mapping[_Server, _Site], servers: Sequence[_Server]) -> None:
    for server in servers:
        if server not in sites:
            raise errors.NotFoundError(
                f"there is no server {server[: role_lookup.SHOWN]}",
                hint="run `tiercast servers` to see the existing servers",
            )


def _check_sites(ctx: context.RequestContext, caller: context.Caller, used: Sequence[sessions.Session]) -> None:
    """Raise `NotAllowedError` if the caller's account has lost access to a server since its session began."""
    for session in used:
        if session.ticket:
            visibility.check_may_act(ctx, caller.person, session.server, session.role)


def _online(ctx: context.RequestContext) -> dict[_Server, names.ServerId]:
    convergence = ctx.convergence
    return {
        expected.name: server_id
        for server_id, expected in convergence.targets.items()
        if ctx.master.route_to(server_id) is not None
    }
