"""Handles the requests that read, purge and drop the histories of users' keys, and performs the I/O for
`keyspace.history_recorder`.
"""

import contextlib
import itertools
import re
from collections.abc import Iterator
from typing import Final

import anyio
import msgspec

from coordinator.keys import operations, replay, site_history
from coordinator.keyspace import history_index, history_recorder, history_rewind, key_access, quota, transactions
from coordinator.keyspace.sites import section_history, sections
from coordinator.request import context
from coordinator.state import key_history, keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import key_names, limits, wording
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.host import logs
from tiercast_core.support import long_work

GATHER_S: Final = 0.1  # between small batches of writes, so that frequent changes share a transaction
AGAIN_S: Final = 1.0
CLEANUP_S: Final = 3600.0
UNUSED_FOLDERS: Final = limits.KV_TXN_CONDITIONS // 2  # that one cleanup removes; each can have two records

_RECORD_TYPES: Final = {keys.KV_SCHEMAS: "schema", keys.KV_SECTIONS: "sections"}
_LOG = logs.Log("mic")


async def read(ctx: context.RequestContext, caller: context.Caller, request: kv.ReadHistory) -> kv.History:
    """Return one page of the history of a key or a prefix. Raises `NotAllowedError` if the caller may not read the
    keys, `UsageError` for an invalid key or cursor, or any error of the store.
    """
    access = operations.Access(ctx, caller)
    space, recorder = access.space, access.space.history
    key = (access.prefix if request.prefix else access.key)(request.key, request.encoding, writes=False)
    limit = min(max(request.limit, 0) or limits.KV_PAGE_KEYS, limits.KV_PAGE_KEYS)
    if request.site:
        return await _read_at_site(ctx, access, key, request, limit)
    before = _parse_cursor(request.after)
    item = await ctx.store.get(key)
    await _catch_up(space, 0 if item is None or not key.startswith(keys.KV) else item.mod_revision)
    prefixes = (key, *(keys.folder_record(kind, key) for kind in keys.FOLDER_RECORDS if key.startswith(keys.KV)))
    selected = [one for one in recorder.index.slots if one.startswith(prefixes)] if request.prefix else [key]
    selected = [one for one in selected if not key_names.is_type_marker(one)]
    access.charge(len(selected))
    slots, revision = recorder.index.newest(selected, limit + 1, before), space.usage.revision
    whole = {
        one: (recorder.index.slots[one][0], recorder.sections.copy(one))
        for one in selected
        if one.startswith(keys.KV_SECTIONS) and one in recorder.index.slots
    }
    writes = {one: await long_work.run(history.by_place) for one, (_, history) in whole.items()}
    for one, (oldest, _) in whole.items():
        end = min(oldest, before or oldest)
        older = [place for place in writes[one] if (*place, one) < (*end.place, end.key)][-limit - 1 :]
        slots += (section_history.to_whole_slot(one, writes[one][place]) for place in older)
    slots.sort(reverse=True)
    page = _fitting(slots[:limit])
    entries = [slot.entry for slot in page]
    if not request.prefix and before is None and (only := recorder.current_entry(key)) is not None:
        entries = [only]
    found = kv.History(
        revision=revision,
        recorded=recorder.overlaps(key, commands.prefix_end(key) if request.prefix else b""),
        mod_revision=0 if request.prefix else _mod_revision(recorder, key, item),
        entries=tuple(_to_api_entry(entry, request.encoding) for entry in entries),
        next=_format_cursor(page[-1]) if len(page) < len(slots) else "",
    )

    def describe() -> Iterator[kv.HistoryEntry]:
        for one, own in zip(found.entries, entries, strict=True):
            changed = writes.get(own.key, {}).get((own.revision, own.step), {})
            yield msgspec.structs.replace(one, sections=section_history.describe_write(changed) or msgspec.UNSET)

    return msgspec.structs.replace(found, entries=tuple(await long_work.run(list, describe()))) if writes else found


async def _read_at_site(
    ctx: context.RequestContext, access: operations.Access, key: bytes, request: kv.ReadHistory, limit: int
) -> kv.History:
    """The cursor is the number of older changes, which a new change leaves as it is."""
    if not re.fullmatch(r"[0-9]{0,9}", request.after):
        raise errors.UsageError("invalid cursor in `after`", hint="pass `next` of the previous page")
    changes = await site_history.read(ctx, access, key, names.SiteName(request.site), is_prefix=request.prefix)
    changes, entries, size_bytes = changes[: int(request.after or len(changes))], list[kv.HistoryEntry](), 0
    while changes and len(entries) < limit and size_bytes < limits.KV_PAGE_BYTES:
        entry, section = changes.pop()
        size_bytes += len(entry.key) + len(entry.value or b"")
        own = _to_api_entry(msgspec.structs.replace(entry, key=entry.key or key), request.encoding)
        entries.append(msgspec.structs.replace(own, section=section))
    return kv.History(
        revision=access.space.usage.revision, recorded=True, entries=tuple(entries), next=str(len(changes) or "")
    )


async def read_past(ctx: context.RequestContext, caller: context.Caller, request: kv.ReadPast) -> kv.Past:
    """Return the earlier state of the keys that have changed. Raises `TooLargeError` if there are too many of them,
    `UsageError` for a moment in the future, and the errors of `read`.
    """
    access = operations.Access(ctx, caller)
    key = (access.prefix if request.prefix else access.key)(request.key, request.encoding, writes=False)
    time = request.time_ms / 1000 if request.time_ms else None
    if bool(request.revision) == bool(request.time_ms):
        raise errors.UsageError("the request must have either a revision or a time")
    if request.revision > (current := (await ctx.store.scan(keys.LEASE, limit=1)).revision):
        raise errors.UsageError(f"revision {request.revision} does not exist yet (the store is at {current})")
    if time is not None and time > ctx.clock.wall() + history_rewind.SKEW_S:
        now = wording.format_time(ctx.clock.wall())
        raise errors.UsageError(f"{wording.format_time(time)} is in the future (the time is {now})")
    await _catch_up(access.space)
    bounds = key, commands.prefix_end(key) if request.prefix else key + b"\0"
    moment = history_rewind.Moment(access.space.history, bounds, request.revision, time)
    access.charge(len(moment.histories))
    entries, size_bytes, obstacle = [], 0, moment.describe_obstacle()
    records: dict[str, dict[str, bytes]] = {name: {} for name in _RECORD_TYPES.values()}
    for entry in moment.differences():
        size_bytes += len(entry.key) + len(entry.value or b"") + operations.EVENT_BYTES
        if size_bytes > limits.KV_PAGE_BYTES:
            raise errors.TooLargeError(
                "too much has changed since then for one transaction", hint="revert one folder at a time"
            )
        folder = keys.folder_of_record(entry.key)
        shown = key_access.format_key(folder.removeprefix(keys.KV))
        if not (kind := _record_type(entry.key)):
            entries.append(_to_api_entry(entry, request.encoding))
        elif entry.type is key_history.Type.GAP:
            obstacle = obstacle or f"the history does not show the earlier {kind} of {shown}"
        elif kind == "sections" and not request.sections:
            obstacle = obstacle or f"{shown} had other values by site then, which only a newer client can restore"
        else:
            records[kind][folder.decode()] = entry.value or b""
    schemas = (kv.FolderSchema(prefix=one, text=text.decode(), owned=True) for one, text in records["schema"].items())
    earlier = (
        site_values.FolderSections(prefix=one, sections=tuple(sections.Sections(text).by_selector.values()))
        for one, text in records["sections"].items()
    )
    purged = (max(one.start, key).decode(errors="backslashreplace") for one in moment.later_purges)
    return kv.Past(
        revision=moment.place[0],
        entries=tuple(entries),
        obstacle=obstacle,
        purged=tuple(itertools.islice(purged, limits.KV_PAGE_KEYS)),
        schemas=tuple(schemas) or msgspec.UNSET,
        time_warning=moment.describe_time_jump() or msgspec.UNSET,
        sections=tuple(earlier) or msgspec.UNSET,
    )


async def read_folder_at(ctx: context.RequestContext, prefix: bytes, revision: int) -> tuple[port.KeyValue, ...] | None:
    """Return the keys that a folder had at a revision, or None unless its history shows all of them."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    await _catch_up(ctx.kv)
    moment = history_rewind.Moment(ctx.kv.history, (prefix, commands.prefix_end(prefix)), revision, None)
    changed = {entry.key: entry for entry in moment.differences() if entry.key.startswith(prefix)}
    if moment.describe_obstacle() or any(entry.type is key_history.Type.GAP for entry in changed.values()):
        return None
    current = await ctx.store.scan(prefix, revision=ctx.kv.usage.revision)
    puts = (entry for entry in changed.values() if entry.type is key_history.Type.PUT)
    earlier = (port.KeyValue(one.key, one.value or b"", 0, one.revision, 0, lease=one.lease) for one in puts)
    return (*(item for item in current.items if item.key not in changed), *earlier)


def _record_type(key: bytes) -> str:
    """Return the type of the entries for a record of an owned folder, or an empty text for a user's key."""
    return next((name for kind, name in _RECORD_TYPES.items() if key.startswith(kind)), "")


async def _catch_up(space: transactions.Keyspace, revision: int = 0) -> None:
    """Wait until the histories include every finished write, and the change of a key at `revision`."""
    await space.load_schemas()
    await space.usage.catch_up(max(revision, space.history.written))


def _mod_revision(recorder: history_recorder.Recorder, key: bytes, item: port.KeyValue | None) -> int:
    """Return a key's revision as of its newest entry, which may be newer than `item`."""
    revision = 0 if item is None else item.mod_revision
    if not key.startswith(recorder.prefixes) or (slots := recorder.index.slots.get(key)) is None:
        return revision
    return max(revision, slots[-1].revision) if slots[-1].type is key_history.Type.PUT else 0


def _fitting(slots: list[history_index.Slot]) -> list[history_index.Slot]:
    size_bytes = 0
    for count, slot in enumerate(slots):
        size_bytes += slot.size_bytes
        if count and size_bytes > limits.KV_PAGE_BYTES:
            return slots[:count]
    return slots


def _format_cursor(slot: history_index.Slot) -> str:
    return f"{slot.revision}.{slot.step}.{slot.key.hex()}"


def _parse_cursor(text: str) -> history_index.Slot | None:
    if not text:
        return None
    try:
        revision, step, key = text.split(".")
        return history_index.Slot(int(revision), int(step), bytes.fromhex(key))
    except ValueError:
        raise errors.UsageError("invalid cursor in `after`", hint="pass `next` of the previous page") from None


def _to_api_entry(entry: key_history.Entry, encoding: kv.Encoding) -> kv.HistoryEntry:
    kind, key = _record_type(entry.key), keys.folder_of_record(entry.key)
    item = key_access.to_api_item(port.KeyValue(key, entry.value or b"", 0, 0, 0), encoding=encoding)
    return kv.HistoryEntry(
        type=kind if kind and entry.type is not key_history.Type.GAP else entry.type.value,
        key=item.key,
        value=item.value,
        encoding=item.encoding,
        revision=0 if entry.step else entry.revision,
        time=None if entry.is_late else entry.time,
        account=entry.account,
        lease=entry.lease,
    )


async def purge(ctx: context.RequestContext, caller: context.Caller, request: kv.Purge) -> kv.Purged:
    """Delete keys with their histories. The audit entry is written first, so that no purge lacks one. Raises the same
    errors as `operations.txn`.
    """
    access = operations.Access(ctx, caller)
    space, index = access.space, access.space.history.index
    key = (access.prefix if request.prefix else access.key)(request.key, request.encoding, writes=True)
    deletion = commands.delete_prefix(key) if request.prefix else commands.delete(key)
    branches = transactions.Branches(success=(deletion,), author=history_recorder.Author(caller.name, is_purge=True))
    await operations.check_leases_and_deletes(access, branches)
    # Only its server may delete a reported key, but anybody who may write keys can then purge what remains.
    is_left_by_server = not request.prefix and bool(space.server_keys.reporter(key)) and not space.usage.has(key)
    if is_left_by_server:
        branches = msgspec.structs.replace(branches, compare=(commands.compare_absent(key),))
    else:
        space.server_keys.check(branches.success)
    await _catch_up(space)
    covered = key_history.Deletion(((deletion.key, deletion.end),), 0.0, "", revision=space.usage.revision)
    _check_site_values(space, covered)
    _check_staged_changes(space, covered)
    name = key.decode(errors="backslashreplace")
    async with ctx.write_lock:
        detail = f"{'every key that starts with' if request.prefix else 'key'} {name}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    entries = sum(len(index.slots[one]) for one in index.keys_in(covered.ranges))
    entries += len(list(space.history.sections_with_keys(covered)))
    request_id = f"{caller.name}\0{request.request}" if request.request else ""
    if not (result := await space.commit(branches, request_id, by_server=is_left_by_server)).succeeded:
        raise errors.ConflictError("nothing was purged, because the server has reported the key again")
    responses = result.responses or await replay.responses(ctx.store, branches.success, result.revision)
    with contextlib.suppress(errors.TiercastError):  # the purge is committed, and any leader will complete it
        await _catch_up(space, result.revision)
        await _store_backlog(ctx, space)
    deleted = sum(response.count for response in responses if isinstance(response, port.Deleted))
    return kv.Purged(revision=result.revision, deleted=deleted, entries=entries)


def _check_site_values(space: transactions.Keyspace, purged: key_history.Deletion) -> None:
    """Raise `RefusedError` if a section or a site still has a value for a key that is to be purged."""
    for folder, own in space.owned.sections.items():
        if purged.covers(folder) or any(start.startswith(folder) for start, _ in purged.ranges):
            names = sections.set_names(own.text)
            names.update(cell.name for cell in space.owned.table_of(folder).cells.values() if cell.value is not None)
            if name := next((name for name in sorted(names) if purged.covers(folder + name)), None):
                raise errors.RefusedError(
                    f"nothing was purged, because {upward_keys.format_key(folder + name)} still has values by site",
                    hint="remove the key from the sections with `tiercast kv apply --sites`, correct any invalid site, "
                    "and purge again",
                )


def _check_staged_changes(space: transactions.Keyspace, purged: key_history.Deletion) -> None:
    """Raise `RefusedError` if a running change could write a value of a purged key, by passing or by going back."""
    for folder, stored in space.owned.staged.items():
        both = stored.record.old, stored.record.new
        names = (name for one in both for name in (*one.values, *sections.set_names(one.sections or b"[]")))
        if any(purged.covers(folder + name) for name in names):
            shown = upward_keys.format_key(folder)
            raise errors.RefusedError(
                f"nothing was purged, because a staged change of {shown} has values for these keys",
                hint=f"run `tiercast kv abort {shown}`, and purge again",
            )


async def purge_earlier_values(
    ctx: context.RequestContext, caller: context.Caller, request: kv.PurgeHistory
) -> kv.PurgedHistory:
    """Remove all entries of some keys but those with their current values. The audit entry is written first. Raises
    `RefusedError` if a running change or the history of sections has values for the keys.
    """
    access = operations.Access(ctx, caller)
    space, recorder = access.space, access.space.history
    selected = {access.key(name, request.encoding, writes=True): name for name in request.keys}
    await _catch_up(space)
    covered = key_history.Deletion(tuple((key, b"") for key in selected), 0.0, "", revision=space.usage.revision)
    _check_staged_changes(space, covered)
    if any(recorder.sections_with_keys(covered)):
        raise errors.RefusedError(
            "nothing was purged, because these keys have had values by site",
            hint="remove each key from the sections, and then run `tiercast kv del KEY --purge`",
        )
    async with ctx.lock_for_change():
        detail = f"earlier values of {wording.listing(key.decode(errors='backslashreplace') for key in selected)}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    entries, unchanged = 0, []
    for key, name in selected.items():
        slots = recorder.index.slots.get(key, [])
        earlier = slots[:-1] if slots and slots[-1].type is key_history.Type.PUT else slots[:]
        if any(slot.type is key_history.Type.PUT for slot in earlier):
            recorder.horizons.advance(
                key_history.Cause.DROPPED, (key, key + b"\0"), sum(slots[-1].place), slots[-1].time
            )
            recorder.drop(earlier)
            entries += len(earlier)
        else:
            unchanged.append(name)
    await _store_backlog(ctx, space)
    if entries:  # the servers then rewrite the files that have their published keys
        await space.commit(transactions.Branches(success=(commands.Put(keys.KV_PURGED, b""),)))
    kept = tuple(name for key, name in selected.items() if space.usage.has(key))
    return kv.PurgedHistory(entries=entries, kept=kept, unchanged=tuple(unchanged))


async def drop(ctx: context.RequestContext, caller: context.Caller, request: kv.DropHistory) -> kv.DroppedHistory:
    """Remove old entries of histories, and keep the keys. The audit entry is written first."""
    access = operations.Access(ctx, caller)
    space, recorder = access.space, access.space.history
    prefix = access.prefix(request.prefix, request.encoding, writes=True)
    await _catch_up(space)
    bounds, time = (prefix, commands.prefix_end(prefix)), ctx.clock.wall() - request.older_than_s
    async with ctx.write_lock:
        detail = f"entries under {prefix.decode(errors='backslashreplace')} up to {wording.format_time(time)}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    moment, entries, size_bytes = history_rewind.Moment(recorder, bounds, 0, time), 0, 0
    for number, key in enumerate(moment.histories, 1):
        if slots := recorder.droppable(key, moment.count_before(recorder.index.slots.get(key, ()))):
            if not entries:
                recorder.horizons.advance(key_history.Cause.DROPPED, bounds, moment.place[0], time)
            entries, size_bytes = entries + recorder.index.entries, size_bytes + recorder.index.size_bytes
            recorder.drop(slots)
            entries, size_bytes = entries - recorder.index.entries, size_bytes - recorder.index.size_bytes
        if not number % quota.HISTORY_KEYS_PER_TURN:
            await anyio.sleep(limits.KV_TURN_PAUSE_S)
    await _store_backlog(ctx, space)
    return kv.DroppedHistory(entries=entries, size_bytes=size_bytes)


# --- background work --------------------------------------------------------------------------------------------------


class _Upkeep:
    def __init__(self) -> None:
        self.storing = anyio.Lock()
        """Keeps the batches in order."""
        self.next_cleanup = 0.0


async def reconcile(ctx: context.RequestContext) -> float | None:
    """Follow `keys.history` of the active document, and remove outdated histories."""
    if (space := ctx.kv) is None:
        return None
    space.follow_document()
    await space.usage.wait_until_counted()
    upkeep, now = ctx.component(_Upkeep), ctx.clock.monotonic()
    if now >= upkeep.next_cleanup:
        is_new_term, upkeep.next_cleanup = not upkeep.next_cleanup, now + CLEANUP_S
        space.history.remove_outdated(ctx.clock.wall())
        if not is_new_term:  # the end of a history pauses writes, which must not prolong a failover
            await remove_unused_folders(space, ctx.clock.wall())
    return upkeep.next_cleanup - now


async def remove_unused_folders(space: transactions.Keyspace, wall: float) -> None:
    """Remove the records of folders that have neither keys nor histories, since they slow down every write."""
    await _catch_up(space)
    known = itertools.chain(space.usage.names(), space.history.index.slots)
    unused = space.owned.find_unused(known, wall - limits.KV_HISTORY_DELETED_S)[:UNUSED_FOLDERS]
    compare = []
    for folder in unused:
        if folder in space.owned.applied:
            compare.append(commands.compare_value(keys.folder_record(keys.KV_FOLDERS, folder), b"{}"))
        if staged := space.owned.staged.get(folder):
            compare.append(commands.compare_mod(keys.folder_record(keys.KV_STAGED, folder), staged.revision))
    if compare:
        await space.commit(transactions.Branches(tuple(compare), tuple(commands.delete(one.key) for one in compare)))


async def store_continuously(ctx: context.RequestContext) -> None:
    """Store the entries and removals that the recorder has decided, until cancelled."""
    if (space := ctx.kv) is None:
        return
    index = space.history.index
    while True:
        if not index.backlog:
            work = anyio.Event()
            index.on_work = work.set
            await work.wait()
        try:
            if ctx.is_writable:
                await _store_batch(ctx, space)
        except errors.TiercastError as problem:
            _LOG.warning("could not update the history of keys yet", reason=problem.message)
            await anyio.sleep(AGAIN_S)
        if index.backlog < limits.KV_EVENTS_PER_TURN or not ctx.is_writable:
            await anyio.sleep(GATHER_S)


async def _store_backlog(ctx: context.RequestContext, space: transactions.Keyspace) -> None:
    for _ in range(0, space.history.index.backlog, limits.KV_EVENTS_PER_TURN):
        await _store_batch(ctx, space)


async def _store_batch(ctx: context.RequestContext, space: transactions.Keyspace) -> None:
    async with ctx.component(_Upkeep).storing:
        if batch := space.history.index.next_writes():
            await space.commit(transactions.Branches(success=batch))
            space.history.index.confirm(batch)
