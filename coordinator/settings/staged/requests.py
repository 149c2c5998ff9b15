"""Handles the requests that read and abort a staged change of settings."""

import zlib

import anyio
import anyio.to_thread
import msgspec

from coordinator.keys import operations
from coordinator.keyspace import key_access, transactions
from coordinator.keyspace.stages import inverse, record
from coordinator.request import context
from coordinator.settings.staged import steps
from coordinator.state import keys
from tiercast.api import base, staged_changes


def _find_change(space: transactions.Keyspace, name: bytes, *, is_prefix: bool) -> record.Stored | None:
    own = space.owned.staged.get(name) if is_prefix else None
    return own or next(iter(space.owned.staged_changes_of([(name, is_prefix)])), None)


def _index(stored: record.Stored | None) -> str:
    if stored is None:
        return "0"
    change = stored.describe()
    return f"{stored.revision}.{zlib.crc32((change.waits_for + change.trying).encode())}"


async def read(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.ReadChange
) -> staged_changes.Found:
    """Raises `NotAllowedError` unless the caller may read the keys, or a part of a folder that has a change."""
    access, is_prefix = operations.Access(ctx, caller), not request.key
    space, readable = access.space, access.rights.prefixes(writes=False)
    await space.load_schemas()
    name = key_access.full_prefix(key_access.decode_text(request.prefix, ""))
    if not (name in space.owned.staged and any(one.startswith(name) for one in readable)):
        access.rights.check_read(name)
    if request.current:
        since = ctx.clock.wall() - staged_changes.WATCH_S
        changes = (one for one in space.owned.staged_changes_of([(name, is_prefix)]) if _is_current(one, since))
        return staged_changes.Found(current=tuple(steps.describe(one, access.rights) for one in changes))
    with anyio.move_on_after(min(request.wait_s, operations.WAIT_S)):
        while ctx.is_writable and _index(_find_change(space, name, is_prefix=is_prefix)) == request.index:
            await ctx.notifier.wait_for_change()
    await space.usage.catch_up(space.history.written)
    stored = _find_change(space, name, is_prefix=is_prefix)
    found = staged_changes.Found(saved=space.owned.saved_stages(name), index=_index(stored))
    if stored is None:
        return found
    change = steps.describe(stored, access.rights)
    if request.values and change.prefix.encode().startswith(readable):
        change = msgspec.structs.replace(change, values=await anyio.to_thread.run_sync(inverse.describe, stored.record))
        access.charge(len(change.values))
    return msgspec.structs.replace(found, change=change, has_gone_back=_has_gone_back(space, name, is_prefix=is_prefix))


def _is_current(stored: record.Stored, since: float) -> bool:
    return stored.is_running or stored.is_watched or stored.change.has_problem or stored.change.ended > since


def _has_gone_back(space: transactions.Keyspace, name: bytes, *, is_prefix: bool) -> bool:
    """Return whether the last change of some keys went back, and none of its keys has been written since."""
    last = space.owned.staged_changes_of([(name, is_prefix)])[0].record
    folder, histories, undone = last.change.prefix.encode(), space.history.index.slots, list[bytes]()
    for own in last.undone:
        if not own:
            undone += (keys.folder_record(kind, folder) for kind in keys.FOLDER_RECORDS if is_prefix)
        elif (folder + own).startswith(name) if is_prefix else folder + own == name:
            undone.append(folder + own)
    return bool(undone) and all(histories[key][-1].revision <= last.undone_at for key in undone if key in histories)


async def abort(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.Abort
) -> staged_changes.Found:
    """Return the change afterwards. Raises `NotAllowedError` unless the caller may write every key of the change."""
    access = operations.Access(ctx, caller)
    await access.space.load_schemas()
    name = key_access.full_prefix(key_access.decode_text(request.prefix, ""))
    found = _find_change(access.space, name, is_prefix=True)
    folder = name if found is None else found.change.prefix.encode()
    _check_abort(access, folder, found)
    if found is None:
        return staged_changes.Found()
    async with steps.hold(ctx, folder, caller) as held:
        _check_abort(access, folder, stored := held.running)
        if request.id not in {"", stored.change.id}:
            return staged_changes.Found(change=steps.describe(stored, access.rights))
        if not stored.is_running:
            if stored.change.has_problem and not (request.keeps_folder and stored.change.state == staged_changes.STUCK):
                await held.close_problem()
                held.events.append((stored.change, f"{caller.name} has closed the problem"))
        elif not request.keeps_folder:
            cause = f"aborted by {caller.name}"
            await held.go_back(steps.Ending(staged_changes.ABORTED, cause, account=caller.name))
        elif not stored.change.is_in_folder:
            cause = f"{caller.name} has asked for values that the folder already has"
            await held.go_back(steps.Ending(staged_changes.SUPERSEDED, cause))
        return staged_changes.Found(change=steps.describe(access.space.owned.staged[folder], access.rights))


def _check_abort(access: operations.Access, folder: bytes, stored: record.Stored | None) -> None:
    names = () if stored is None else stored.record.new.names or stored.record.undone
    for name in names or (b"",):
        access.rights.check_write(folder + name)


def list_running(ctx: context.RequestContext) -> tuple[base.StagedSettings, ...]:
    """Describe the running changes for the status, which shows no values."""
    stored = () if ctx.kv is None else (one for _, one in sorted(ctx.kv.owned.staged.items()) if one.is_running)
    changes = (one.describe() for one in stored)
    return tuple(
        base.StagedSettings(
            one.prefix, one.author, one.stage, len(one.stages), one.waits_for, one.state == staged_changes.UNTRIED
        )
        for one in changes
    )
