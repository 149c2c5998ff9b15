"""Performs the I/O for `keyspace.lease_table`: follows the records of the users' leases, saves the lease clock, and
revokes the leases that the table has ended.
"""

import contextlib
from typing import Final

import anyio
import anyio.lowlevel
import msgspec

from coordinator.keyspace import lease_table, transactions
from coordinator.request import context
from coordinator.state import keys, records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core.host import logs

AT_ONCE: Final = 16  # concurrent revocations, which share a sync of the disk
AGAIN_S: Final = 0.5  # after a failure, or while a write in progress keeps a lease

_LOG = logs.Log("mic")


async def load_clock(ctx: context.RequestContext) -> None:
    """Continue the lease clock. A new leader must call this function before it serves requests."""
    if ctx.kv is not None and (item := await ctx.store.get(keys.KV_LEASE_CLOCK)) is not None:
        ctx.kv.leases.resume(records.LEASE_TIME.decode(item.value), ctx.clock.monotonic())


async def run(ctx: context.RequestContext) -> None:
    """Keep the table current and revoke its ended leases, until cancelled."""
    if (space := ctx.kv) is not None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_revoke_continuously, ctx, space)
            with contextlib.suppress(errors.NoQuorumError):  # the store has closed
                await _follow(ctx, space.leases)


async def _follow(ctx: context.RequestContext, table: lease_table.LeaseTable) -> None:
    with contextlib.closing(ctx.store.watch(keys.KV_LEASES)) as watch:
        while True:
            batch = await watch.next()
            if batch.reset is not None:
                for lease in table.ids().difference(keys.kv_lease_id(item.key) for item in batch.reset.items):
                    table.remove(lease)
            for count, event in enumerate(batch.events if batch.reset is None else map(port.Event, batch.reset.items)):
                item, lease = event.item, keys.kv_lease_id(event.item.key)
                if event.deleted:
                    table.remove(lease)
                else:
                    table.add(lease, records.USER_LEASE.decode(item.value), item.create_revision, ctx.clock.monotonic())
                if count and not count % limits.KV_EVENTS_PER_TURN:
                    await anyio.sleep(limits.KV_TURN_PAUSE_S)


async def _revoke_continuously(ctx: context.RequestContext, space: transactions.Keyspace) -> None:
    while True:
        work, backlog = anyio.Event(), space.leases.backlog
        if not backlog:
            space.leases.on_work = work.set
            await work.wait()
        elif ctx.is_writable and (await revoke_ended(space, AT_ONCE) or space.leases.backlog < backlog):
            await anyio.lowlevel.checkpoint()
        else:
            await anyio.sleep(AGAIN_S)


async def revoke_ended(space: transactions.Keyspace, limit: int) -> int:
    """Revoke at most `limit` ended leases, and return the number of successes. The others stay queued."""
    taken = space.leases.take_ended(limit)
    remaining, problems = set(taken), []

    async def revoke(lease: int) -> None:
        try:
            with contextlib.suppress(errors.NotFoundError):
                await space.revoke(lease)
        except errors.TiercastError as problem:
            problems.append(problem.message)
        else:
            remaining.remove(lease)
            space.leases.remove(lease)

    try:
        async with anyio.create_task_group() as tasks:
            for lease in taken:
                tasks.start_soon(revoke, lease)
    finally:
        for lease in remaining:
            space.leases.end(lease)
    if problems:
        _LOG.warning("could not revoke ended leases yet", count=len(problems), reason=problems[0])
    return len(taken) - len(remaining)


async def keep_time(ctx: context.RequestContext) -> float | None:
    """End the long leases whose time is up, and save a checkpoint of the lease clock if one is due."""
    if (space := ctx.kv) is None:
        return None
    delay_s = max(AGAIN_S, space.leases.expire(ctx.clock.monotonic()))
    if space.leases.has_long_leases:
        with contextlib.suppress(errors.NoSpaceError):  # a full disk is reported as a problem of its own
            for lease in list(space.leases.unsaved):
                if (item := await ctx.store.get(keys.kv_lease(lease))) is not None:
                    await save_renewal(ctx, space, lease, records.USER_LEASE.decode(item.value))
                space.leases.unsaved.discard(lease)
            await _save_clock(ctx, space)
            return min(
                delay_s, max(AGAIN_S, space.leases.saved_at + limits.KV_LEASE_CHECKPOINT_S - ctx.clock.monotonic())
            )
    return delay_s


async def stamp(
    ctx: context.RequestContext, space: transactions.Keyspace, record: records.UserLease
) -> records.UserLease:
    """Return a lease's record with the current time as its last renewal. Errors of the store are passed on."""
    if lease_table.is_long(record.ttl_s):
        await _save_clock(ctx, space)  # the clock has no checkpoints while there is no long lease
    now = space.leases.time(ctx.clock.monotonic())
    return msgspec.structs.replace(record, renewed=now, renewed_wall=ctx.clock.wall())


def put_record(lease: int, record: records.UserLease) -> commands.Put:
    return commands.put(keys.kv_lease(lease), records.encode(record), lease=lease)


async def save_renewal(
    ctx: context.RequestContext, space: transactions.Keyspace, lease: int, record: records.UserLease
) -> None:
    """Write a renewal to the lease's record. Raises the errors of `Keyspace.commit`."""
    await space.commit(transactions.Branches(success=(put_record(lease, await stamp(ctx, space, record)),)))


async def _save_clock(ctx: context.RequestContext, space: transactions.Keyspace) -> None:
    table, now = space.leases, ctx.clock.monotonic()
    if now - table.saved_at >= limits.KV_LEASE_CHECKPOINT_S and not table.unsaved:
        checkpoint = commands.put(keys.KV_LEASE_CLOCK, records.encode(table.time(now)))
        await space.commit(transactions.Branches(success=(checkpoint,)))
        table.saved_at = now
