"""Completes a move of the store. After every new member has copied all data, the former members delete their
store and keys.

Until then, the old group's files and keys are kept so that the move can be rolled back. The record of the move is
deleted last, so that another coordinator can resume the cleanup after a crash.
"""

from coordinator.keys.outbox import backlogs
from coordinator.request import context
from coordinator.servers.members import prepare
from coordinator.state import keys, membership
from coordinator.store import commands
from tiercast_core.document.migration import mic
from tiercast_core.host import logs

CHECK_INTERVAL_S = 2.0
SOON_S = 0.25  # while a move ends, for which the next change of a member waits
LATE_S = 10.0  # a new member that has everything runs within seconds

_LOG = logs.Log("mic")


class _CleanupTimer:
    """Tracks how long the cleanup after a move of the store has been waiting. The cleanup counts as late after
    `LATE_S` seconds.
    """

    since: float | None = None
    is_late = False


class FormerMembers(list[str]):
    """The names of the offline servers that keep a move open, because they cannot delete their copy of the store."""


async def reconcile(ctx: context.RequestContext) -> float:
    """Clean up after a move of the store to other servers, and return the seconds until the next check.

    If the move was committed, complete it. If its change has ended without committing it, cancel the move.
    """
    move, wait = await prepare.move_in_progress(ctx), ctx.component(_CleanupTimer)
    now, waits = ctx.clock.monotonic(), tuple[str, ...]()
    if move is not None:
        waits = await (advance_cleanup(ctx, late=wait.is_late) if move.decided else prepare.cancel_move(ctx))
    if move is None or not move.decided:
        ctx.component(prepare.MissingMembers).clear()
    holders = {*move.former, *(one.server for one in move.new_members)} if move and waits and wait.is_late else set()
    servers = membership.by_name(ctx.state.content) if holders else {}
    ctx.component(FormerMembers)[:] = (
        name
        for name, one in servers.items()
        if one.server_id in holders and not backlogs.is_online(ctx, one.server_id)
        if name not in mic.member_addresses(ctx.state.expanded)
    )
    wait.since = (now if wait.since is None else wait.since) if waits else None
    wait.is_late = wait.since is not None and now - wait.since >= LATE_S
    return SOON_S if waits and not wait.is_late else CHECK_INTERVAL_S


async def advance_cleanup(ctx: context.RequestContext, *, late: bool = False) -> tuple[str, ...]:
    """Advance the cleanup after the store has moved to other servers. Return descriptions of what the cleanup is
    still waiting for, or an empty tuple if it is done.

    If `late` is set, new members that are not running yet are instructed to start. Raises the error of the store if the
    commit fails.
    """
    move = await prepare.move_in_progress(ctx)
    if move is None or not move.decided:
        return ()
    waits = await prepare.lagging_members(ctx, move, late=late)
    if waits:
        return waits
    for server in move.former:
        problem = await prepare.retire_member(ctx, server)
        if problem:
            waits = (*waits, problem)
    if waits:
        return waits
    deletes = [commands.delete(keys.encrypted_ca_keys_key(server)) for server in move.former]
    deletes += [commands.delete(keys.member(server)) for server in move.former if move.external]
    await prepare.delete_move(ctx, move, deletes)
    _LOG.info("the store has moved", members=len(move.members), former=len(move.former))
    return ()
