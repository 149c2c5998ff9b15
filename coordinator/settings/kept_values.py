"""Gives a new process the keys that its replicas keep, so that a rejected value does not prevent its start.

Invariant: the keys come from the store, and a report only selects their revision.
"""

import contextlib

import anyio

from coordinator.keys import followers, history, operations
from coordinator.keyspace import key_access
from coordinator.request import context
from coordinator.settings import rejections
from coordinator.state import key_history
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kept_values
from tiercast.common import limits
from tiercast_core.propagation.keys import reader_table

COPY_BYTES = 256 * 1024  # a larger folder is read on demand
_STEPS = 8  # changes that a program can have rejected before its first report

_Items = tuple[port.KeyValue, ...]


async def read(ctx: context.RequestContext, caller: context.Caller, request: kept_values.ReadKept) -> kept_values.Kept:
    """Raises `NotAllowedError` unless the caller may read the folder."""
    access, now = operations.Access(ctx, caller), ctx.clock.monotonic()
    prefix = access.prefix(request.prefix, "", writes=False)
    program = rejections.Program(prefix.decode(), request.program, request.replica_set)
    record, process = ctx.component(rejections.Rejections).get(caller.name, program), (request.host, request.pid)
    entries = ctx.component(followers.Reports).table.by_folder.get(program.prefix, {})
    # A program that is restarted may be about to leave withdrawn values. Any other one keeps its last valid settings.
    revisions = [
        entry.ack.revision
        for key, entry in entries.items()
        if key[0] == caller.name and rejections.Program.of(entry.ack) == program
        if (entry.ack.host, entry.ack.pid) != process
        if now < entry.silent_at and not entry.ack.closed and (entry.ack.rejected or not entry.ack.restarts)
    ]
    if record and now < record.until and not record.is_outdated and record.process != process:
        revisions.append(record.revision)
    revision = max(revisions, default=0)
    purges = access.space.history.horizons.overlapping(prefix, commands.prefix_end(prefix), key_history.Cause.PURGED)
    if not revision or any(one.revision > revision for one in purges):
        return kept_values.Kept()
    if record is None or record.revision != revision:
        record = rejections.Record(revision, access.space.usage.revision + 1)
    items = record.items if record.items is not None else await _read_keys(ctx, prefix, record)
    if items is None or _size_bytes(items) > limits.KV_PAGE_BYTES:
        return kept_values.Kept()
    access.charge(len(items))
    return kept_values.Kept(revision=revision, items=tuple(map(key_access.to_api_item, items)))


async def copy_continuously(ctx: context.RequestContext) -> None:
    """Copy the keys that a program keeps while the store still has them, until cancelled."""
    table = ctx.component(rejections.Rejections)
    while True:
        work = anyio.Event()
        table.on_work = work.set
        for program, record in list(table.unread()):
            record.is_read = True
            with contextlib.suppress(errors.TiercastError):  # a request reads the keys again
                items = await _read_keys(ctx, program.prefix.encode(), record)
                record.items = items if items is not None and _size_bytes(items) <= COPY_BYTES else None
        with anyio.move_on_after(table.expire(now := ctx.clock.monotonic()) - now):
            await work.wait()


async def _read_keys(ctx: context.RequestContext, prefix: bytes, record: rejections.Record) -> _Items | None:
    """A program that has run for long reports a revision that the store has forgotten. Its keys have lasted until just
    before the rejected change.
    """
    with contextlib.suppress(errors.ConflictError):
        return tuple((await ctx.store.scan(prefix, revision=record.revision)).items)
    if (items := await history.read_folder_at(ctx, prefix, record.revision)) is not None:
        return items
    changed = record.rejected
    with contextlib.suppress(errors.ConflictError):
        for _ in range(_STEPS):
            scan = await ctx.store.scan(prefix, revision=changed - 1)
            if (changed := reader_table.summarize(scan.items, scan.revision).last_put) <= record.revision:
                return tuple(scan.items)
    return None


def _size_bytes(items: _Items) -> int:
    return sum(len(item.key) + len(item.value) + operations.EVENT_BYTES for item in items)
