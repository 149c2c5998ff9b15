"""Carries one session from its start to its audit entry: opens it on the server, and fetches its data.

Invariants:

- The order that starts a command is sent once. If it is not confirmed, the next order finds out whether it arrived.
- Data is requested by offset, so a cut line loses and repeats nothing.
- The result is written to the audit log even if the caller has gone away.
"""

import functools
from collections.abc import Callable
from typing import Any

import anyio
import msgspec

from coordinator.programs.remote import sessions
from coordinator.request import context, server_requests, site_budget, visibility
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import durations, limits
from tiercast_core.document import exec_policy
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import exec_orders
from tiercast_core.support import pacing

WAIT_S = 5.0  # at the server, below `server_requests.TIMEOUT_S`
WAITING = 16  # per site; further sessions poll, so that the connection keeps capacity for other requests
WAITING_CONNECTIONS = 12  # of these, so that idle connections do not slow down a terminal
PAUSE_S = 1.0
TURN_S = limits.EXEC_SILENT_S / 3  # a session that waits longer for its site's line must show that it is alive
PROMPT_BYTES = 1024  # a response of this size needs no turn on the line
BUFFER_BYTES = 256 * 1024

_Failure = server_requests.Failure
_Outcome = exec_messages.Outcome
Opening = tuple[operations.Operation[Any, None], Callable[..., Any]]
"""The operation that opens a session, and a function that builds its order from the fields that all orders have."""


async def run_session(ctx: context.RequestContext, session: sessions.Session, opening: Opening) -> None:
    """Carry out a session. The caller has counted it in `SessionTable.in_progress` and `SessionGroup.running`."""
    try:
        outcome = await _open(ctx, session, opening) or await _fetch_until_done(ctx, session)
    finally:
        ctx.component(sessions.SessionTable).in_progress[session.is_port_forward] -= 1
    if outcome.state == exec_messages.STOPPED and session.stop_reason:
        outcome = msgspec.structs.replace(outcome, detail=session.stop_reason)
    group = session.group
    if not session.need.port or outcome.state == exec_messages.FORBIDDEN:  # a forward has a session for each connection
        group.results.add(session.caller, session.server, session.user, session.summary, outcome)
    group.running -= 1
    if not group.running:
        await group.results.write(ctx)
    session.outcome = outcome
    session.opened.set()
    session.group.notify()
    if session.ticket:
        await _read(ctx, session, 0, close=True)


async def send[Request, Response](
    ctx: context.RequestContext,
    session: sessions.Session,
    operation: operations.Operation[Request, Response],
    request: Request | server_requests.Signed[Request],
) -> Response | server_requests.Failure:
    """Send a request to the session's server, within the part of the connection that is meant for bulk requests."""
    return (await ctx.servers.call_each(operation, {0: (session.server_id, request)}))[0]


def budget_chunk(size_bytes: int) -> pacing.PendingChunk:
    """Describe a piece of a session's data for the site's budget."""
    return pacing.PendingChunk(pacing.TrafficKind.SESSIONS, size_bytes, is_metered=True)


def may_long_poll(session: sessions.Session) -> bool:
    """Return whether a request may wait at the session's server. Otherwise, the session polls."""
    return session.line.waiting < (WAITING_CONNECTIONS if session.is_port_forward else WAITING)


async def _open(ctx: context.RequestContext, session: sessions.Session, opening: Opening) -> _Outcome | None:
    """Open the session on its server. Return the outcome if the session has certainly not begun."""
    if denial := exec_policy.site_permissions(ctx.state.document, session.site).denial_reason(session.need):
        return _Outcome(exec_messages.FORBIDDEN, detail=denial)
    try:
        visibility.check_may_act(ctx, session.caller.person, session.server, session.role)
    except errors.NotAllowedError as error:
        return _Outcome(exec_messages.FORBIDDEN, detail=error.message)
    began = anyio.current_time()
    ticket = await send(ctx, session, operations.EXEC_TICKET, None)
    if isinstance(ticket, _Failure):
        return _outcome_of_failure(ticket)
    for direction in (session.line.pace, session.line.input_pace):
        direction.measure(0, anyio.current_time() - began)
    if session.stop_reason:
        return _Outcome(exec_messages.STOPPED)
    operation, order = opening
    failure = await send(ctx, session, operation, functools.partial(order, ticket=ticket))
    if failure is not None and not failure.may_have_executed:
        return _outcome_of_failure(failure)
    session.ticket = ticket
    session.opened.set()
    return None


def _outcome_of_failure(failure: server_requests.Failure) -> _Outcome:
    if failure.code == exec_messages.FORBIDDEN:
        return _Outcome(exec_messages.FORBIDDEN, detail=failure.detail)
    if failure.is_temporary or failure.code in {exec_messages.NOT_STARTED, errors.ConflictError.code}:
        return _Outcome(exec_messages.OFFLINE)
    is_explained = failure.code in {
        errors.RefusedError.code,
        errors.NotFoundError.code,
        errors.NoSpaceError.code,
    }
    return _Outcome(exec_messages.FAILED, detail=failure.detail if is_explained else failure.error.message)


async def _fetch_until_done(ctx: context.RequestContext, session: sessions.Session) -> _Outcome:
    """Fetch the session's data until the server has reported the outcome and nothing is left to fetch."""
    outcome, last_contact = None, anyio.current_time()
    while outcome is None or (session.received < session.size and not session.stop_reason):
        session.interruption = anyio.CancelScope()
        with session.interruption:
            piece = await _next_piece(ctx, session)
            if not isinstance(piece, _Failure):
                outcome = piece.outcome
                if not session.stop_reason:
                    last_contact = anyio.current_time()
                elif outcome is None and anyio.current_time() - last_contact > limits.EXEC_SILENT_S:
                    return _Outcome(exec_messages.UNKNOWN, detail="the command does not stop")
                session.buffer += piece.data
                session.size, session.is_connected = piece.size, True
                session.is_half_closed = piece.is_half_closed
                session.group.notify()
                continue
            if piece.code == exec_messages.NOT_STARTED:
                return _Outcome(exec_messages.OFFLINE)
            if piece.code == exec_messages.NO_SESSION:
                detail = "the server has ended the session, because its agent restarted or had no connection"
                return outcome or _Outcome(exec_messages.UNKNOWN, detail=detail)
            session.is_connected = False
            session.line.pace.fail()
            if anyio.current_time() - last_contact > limits.EXEC_SILENT_S:
                detail = (
                    f"the server has not responded for {durations.format_duration(limits.EXEC_SILENT_S)}, after which "
                    "it ends the session"
                )
                return outcome or _Outcome(exec_messages.UNKNOWN, detail=detail)
            await anyio.sleep(PAUSE_S)
    return outcome


async def _next_piece(
    ctx: context.RequestContext, session: sessions.Session
) -> exec_messages.OutputChunk | server_requests.Failure:
    line = session.line
    if session.stop_reason:
        return await _read(ctx, session, 0, wait_s=WAIT_S, stop=True)
    if session.received >= session.size:
        return await _await_output(ctx, session)
    with anyio.move_on_after(TURN_S):
        while len(session.buffer) >= BUFFER_BYTES:
            session.has_space = anyio.Event()
            await session.has_space.wait()
        async with line.turn:
            size_bytes = line.pace.piece_bytes(limit := site_budget.bytes_per_s(ctx, session.site))
            if limit is not None:
                size_bytes = min(size_bytes, session.size - session.received + PROMPT_BYTES)
            await site_budget.wait_to_receive(ctx, session.site, budget_chunk(size_bytes))
            began = anyio.current_time()
            piece = await _read(ctx, session, size_bytes)
            if not isinstance(piece, _Failure):
                line.pace.measure(len(piece.data), anyio.current_time() - began)
            return piece
    return await _read(ctx, session, 0)


async def _await_output(
    ctx: context.RequestContext, session: sessions.Session
) -> exec_messages.OutputChunk | server_requests.Failure:
    """Fetch a small piece as soon as the server has one, without waiting for the site's budget."""
    line = session.line
    await anyio.sleep_until(min(line.pace.free_at, anyio.current_time() + TURN_S))
    if may_long_poll(session):
        line.waiting += 1
        try:
            piece = await _read(ctx, session, PROMPT_BYTES, wait_s=WAIT_S)
        finally:
            line.waiting -= 1
    else:
        await anyio.sleep(PAUSE_S)
        piece = await _read(ctx, session, PROMPT_BYTES)
    if not isinstance(piece, _Failure):
        line.pace.charge(len(piece.data), anyio.current_time(), site_budget.bytes_per_s(ctx, session.site))
    return piece


async def _read(
    ctx: context.RequestContext,
    session: sessions.Session,
    max_bytes: int,
    **fields: Any,  # noqa: ANN401 of the order
) -> exec_messages.OutputChunk | server_requests.Failure:
    order = functools.partial(
        exec_orders.ReadOutput, ticket=session.ticket, offset=session.received, max_bytes=max_bytes, **fields
    )
    piece = await send(ctx, session, operations.EXEC_READ, order)
    if isinstance(piece, _Failure):
        return piece
    if len(piece.data) > min(max_bytes, session.max_bytes - session.received):
        return _Failure(operations.EXEC_READ, errors.ProtocolError.code)
    return piece
