"""Passes a caller's input to a session, at the pace of the site's line.

The coordinator buffers no input. What the server has not accepted when the request ends, the caller sends again.
"""

import functools

import anyio

from coordinator.programs.remote import sessions, transfer
from coordinator.request import context, server_requests, site_budget
from tiercast.api import remote
from tiercast_core.document import bandwidth
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import exec_orders
from tiercast_core.support import pacing

REQUEST_S = 2.0  # after this time, no further piece of a request is begun
SPACE_WAIT_S = 1.0


def input_status(session: sessions.Session) -> remote.Accepted:
    is_over = session.outcome is not None or bool(session.stop_reason)
    return remote.Accepted(session.written.offset, session.written.is_closed or is_over)


async def forward(ctx: context.RequestContext, session: sessions.Session, request: remote.Send) -> None:
    """Send as much of the request's data as the session accepts within `REQUEST_S`."""
    until, end = anyio.current_time() + REQUEST_S, request.offset + len(request.data)
    with anyio.CancelScope(deadline=until):
        await session.opened.wait()
    while session.ticket and anyio.current_time() < until and not input_status(session).closed:
        offset, space_bytes = session.written.offset, session.written.space_bytes
        if not request.offset <= offset <= end or (offset == end and not request.last):
            return
        if min(end - offset, space_bytes) > transfer.PROMPT_BYTES:
            has_arrived = await _write_within_budget(ctx, session, request, until)
        elif space_bytes or offset == end:
            has_arrived = await _write_bypassing_budget(ctx, session, request, min(end - offset, space_bytes))
        else:
            has_arrived = await _wait_for_space(ctx, session, request)
        if not has_arrived:
            await anyio.sleep(transfer.PAUSE_S)


async def _write_bypassing_budget(
    ctx: context.RequestContext, session: sessions.Session, request: remote.Send, size_bytes: int
) -> bool:
    """Send a small piece without waiting for the site's budget."""
    pace, now = session.line.input_pace, anyio.current_time()
    if (delay_s := pace.free_at - now) > REQUEST_S:
        return False
    pace.charge(size_bytes, now, site_budget.bytes_per_s(ctx, session.site))
    await anyio.sleep(max(0.0, delay_s))
    return await _write(ctx, session, request, transfer.PROMPT_BYTES)


async def _write_within_budget(
    ctx: context.RequestContext, session: sessions.Session, request: remote.Send, until: float
) -> bool:
    line = session.line
    with anyio.CancelScope(deadline=until) as waiting:
        await line.input_turn.acquire()
    if waiting.cancelled_caught:
        return True
    try:
        offset, uplink = session.written.offset, _uplink_bytes_per_s(ctx, session)
        limits = filter(None, (site_budget.bytes_per_s(ctx, session.site), uplink))
        size_bytes = line.input_pace.piece_bytes(min(limits, default=None))
        size_bytes = min(size_bytes, session.written.space_bytes, request.offset + len(request.data) - offset)
        await site_budget.send(ctx, session.site, transfer.budget_chunk(size_bytes))
        await anyio.sleep(ctx.component(pacing.SharedUplinkSchedule).reserve(size_bytes, uplink, anyio.current_time()))
        began = anyio.current_time()
        if has_arrived := await _write(ctx, session, request, size_bytes):
            line.input_pace.measure(size_bytes, anyio.current_time() - began)
        return has_arrived
    finally:
        line.input_turn.release()


def _uplink_bytes_per_s(ctx: context.RequestContext, session: sessions.Session) -> float | None:
    site = ctx.state.document.sites.get(session.site)
    is_local = site is not None and site.type != "communication"
    return None if is_local else bandwidth.uplink_bytes_per_s(ctx.state.document)


async def _wait_for_space(ctx: context.RequestContext, session: sessions.Session, request: remote.Send) -> bool:
    line = session.line
    if not transfer.may_long_poll(session):
        await anyio.sleep(transfer.PAUSE_S)
        return await _write(ctx, session, request, 0)
    line.waiting += 1
    try:
        return await _write(ctx, session, request, 0, SPACE_WAIT_S)
    finally:
        line.waiting -= 1


async def _write(
    ctx: context.RequestContext,
    session: sessions.Session,
    request: remote.Send,
    max_bytes: int,
    wait_s: float = 0.0,
) -> bool:
    """Send the next piece, and return whether the server has responded."""
    offset = session.written.offset
    start = offset - request.offset
    data = request.data[start : start + max(0, max_bytes)]
    is_last = request.last and start + len(data) == len(request.data)
    order = functools.partial(
        exec_orders.Write, ticket=session.ticket, offset=offset, data=data, is_last=is_last, wait_s=wait_s
    )
    written = await transfer.send(ctx, session, operations.EXEC_WRITE, order)
    if isinstance(written, server_requests.Failure):
        session.line.input_pace.fail()
        return False
    if written.offset >= session.written.offset:
        session.written = written
    return True
