"""Handles the requests that plan, start, read and abort a staged change of settings."""

import hashlib
from typing import Final

import anyio.to_thread
import msgspec

from coordinator.keys import guarded, operations, site_changes
from coordinator.keyspace import key_access
from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import inverse, record
from coordinator.request import context
from coordinator.settings.staged import planning, steps, surveys
from tiercast import errors
from tiercast.api import base, staged_changes
from tiercast.common import limits
from tiercast_core.document import rollout_settings, upward_keys

_PLAIN: Final = "nothing was written; apply the change without --stages and --auto-revert"


async def plan(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Return the stages that a change would have. Raises the errors of `start`, but needs only the right to read."""
    new = await _plan(ctx, caller, request, writes=False)
    return staged_changes.Found(change=None if new is None else new.change)


async def start(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Start a change, or return the same one if it is running. Raises `UsageError` or `TooLargeError` if the change is
    invalid, `RefusedError` if it cannot be staged, and `NotAllowedError` unless the caller may write the whole folder.
    """
    if (new := await _plan(ctx, caller, request, writes=True)) is None or new.change.id:
        return staged_changes.Found(change=None if new is None else new.change)
    folder = new.change.prefix.encode()
    async with steps.hold(ctx, folder, caller) as held:
        if repeated := _find_repetition(ctx, held.content.base, new.digest):
            return staged_changes.Found(change=repeated.change)
        if not await _is_unchanged(ctx, request, held.content.base):
            return staged_changes.Found()
        await held.start(new.with_change(id=ctx.deps.random.token(8), started=ctx.clock.wall()))
        return staged_changes.Found(change=steps.keyspace(ctx).owned.staged[folder].change)


async def _plan(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange, *, writes: bool
) -> record.Record | None:
    """Return the record of a new change, which has no ID yet, or that of the same change if it is running. Return None
    if the request's condition is false. The folder is not held, so that a dry run delays no write.
    """
    access = operations.Access(ctx, caller)
    if request.folder is msgspec.UNSET:
        raise errors.UsageError("the change needs a `folder`")
    folder = access.prefix(request.folder.prefix, "", writes=writes)
    access.charge(guarded.SCHEMA_COST)
    await access.space.load_schemas()
    _check_request(ctx, request, folder)
    content = await _parse(ctx, caller if writes else None, request, folder)
    digest = hashlib.sha256(msgspec.msgpack.encode((content, request.stages or (), request.stage_s or 0))).digest()
    schema, current = access.space.owned.schemas.get(folder), (await site_changes.read_content(access.space, folder))[0]
    if repeated := _find_repetition(ctx, current.base, digest):
        return repeated
    if schema is None or not await _is_unchanged(ctx, request, current.base):
        return None
    outcome = (await steps.evaluate(ctx, folder, content)).outcome
    if surveys.is_system_frozen(ctx):
        hint = "wait until the freeze ends, or apply an urgent fix without --stages and --auto-revert"
        raise errors.RefusedError("a staged change cannot start, because the whole system is frozen", hint=hint)
    await anyio.to_thread.run_sync(site_changes.record_writes, outcome)  # fails now if the table would be too large
    old = record.FolderPatch(
        {name: outcome.before.base.values.get(name) for name in content.values},
        content.schema and schema.text,
        None if content.sections is None else outcome.before.sections.text,
    )
    if (size_bytes := len(msgspec.msgpack.encode((content, old)))) > limits.KV_STAGED_BYTES:
        raise errors.TooLargeError(
            f"the change is too large to be staged: {size_bytes} bytes with the earlier values (limit "
            f"{limits.KV_STAGED_BYTES})",
            hint="nothing was written; split the change",
        )
    stage_s = staged_changes.STAGE_S if request.stage_s is msgspec.UNSET else request.stage_s
    change = staged_changes.Change(prefix=folder.decode(), author=caller.name, stage_s=stage_s)
    change = await planning.add_stages(ctx, change, request, outcome)
    return record.Record(change, ctx.state.version.generation, 0, False, digest, content, old)


def _find_repetition(ctx: context.RequestContext, current: sections.Base, digest: bytes) -> record.Record | None:
    """Return the running change if it has this digest, and nothing has interfered with it."""
    stored = steps.keyspace(ctx).owned.staged.get(current.folder)
    if stored is None or stored.record.digest != digest:
        return None
    return (
        None
        if steps.find_ending(ctx, stored, current) or steps.find_disturbance(ctx, stored, current)
        else stored.record
    )


def _check_request(ctx: context.RequestContext, request: staged_changes.NewChange, folder: bytes) -> None:
    shown = upward_keys.format_key(folder)
    rollout_settings.check_stages(request.stages or ())
    rollout_settings.check_stage_time(request.stage_s or 0.0)
    if len(request.writes) > limits.KV_TXN_CONDITIONS:
        raise errors.TooLargeError(f"too many writes: {len(request.writes)} (limit {limits.KV_TXN_CONDITIONS})")
    if folder not in steps.keyspace(ctx).owned.schemas or (request.schema and request.schema.text is None):
        raise errors.RefusedError(f"a staged change needs a whole owned folder, which {shown} is not", hint=_PLAIN)
    if request.stages and not site_changes.audience(ctx, folder).is_published:
        raise errors.RefusedError(
            f"{shown} is not published, so no site can get a change before the others",
            hint=f"nothing was written; use --auto-revert, or run `tiercast kv configure {shown} --publish`",
        )


def _name(request: staged_changes.NewChange, write: staged_changes.Write, folder: bytes) -> bytes:
    key = key_access.full_key(key_access.decode_text(write.key, request.encoding))
    if not key.startswith(folder):
        raise errors.UsageError(f"the change writes {upward_keys.format_key(key)}, outside its `folder`")
    return key.removeprefix(folder)


async def _parse(
    ctx: context.RequestContext, writer: context.Caller | None, request: staged_changes.NewChange, folder: bytes
) -> record.FolderPatch:
    owned, schema, text = steps.keyspace(ctx).owned, None, None
    values = {
        _name(request, one, folder): None if one.value is None else key_access.decode_text(one.value, request.encoding)
        for one in request.writes
    }
    if len(values) < len(request.writes):
        raise errors.UsageError("the change writes the same key more than once")
    change = await guarded.parse_change(request.schema, folder) if request.schema else None
    by_site = site_changes.parse_folder(request.sections, folder) if request.sections else folder
    if by_site != folder or (change and change.prefix != folder):
        raise errors.UsageError("the schema and the sections must be those of `folder`")
    if change and change.schema and change.is_needed(owned):
        schema = change.schema.text
        if writer is not None:
            guarded.check_rights(ctx, writer, change)
    if request.sections:
        stored = owned.sections_of(folder)
        own = await anyio.to_thread.run_sync(
            sections.parse, folder, sections.complete(request.sections, stored), stored
        )
        text = own.text if own.changes_from(stored) else None
    if not values and schema is None and text is None:
        raise errors.UsageError("the change is empty")
    return record.FolderPatch(dict(sorted(values.items())), schema, text)


async def _is_unchanged(ctx: context.RequestContext, request: staged_changes.NewChange, stored: sections.Base) -> bool:
    entries = ((one, stored.entries.get(_name(request, one, stored.folder))) for one in request.writes)
    if any(one.revision != (entry.mod_revision if entry else 0) for one, entry in entries):
        return False
    return not request.folder or await guarded.is_unchanged(steps.keyspace(ctx), stored.folder, request.folder)


async def _find_folder(access: operations.Access, prefix: str, *, writes: bool) -> bytes:
    key = access.prefix(prefix, "", writes=writes)
    await access.space.load_schemas()
    owned = access.space.owned
    folder = next((one for one in (*owned.prefixes, *owned.staged) if key.startswith(one)), None)
    if folder is None:
        raise errors.RefusedError(f"{upward_keys.format_key(key)} is not an owned folder, so it has no staged changes")
    return access.prefix(folder.decode(), "", writes=writes)


async def read(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.ReadChange
) -> staged_changes.Found:
    """Raises `NotAllowedError` unless the caller may read the whole folder, and `RefusedError` if it is not owned."""
    access = operations.Access(ctx, caller)
    if (stored := access.space.owned.staged.get(await _find_folder(access, request.prefix, writes=False))) is None:
        return staged_changes.Found()
    values = await anyio.to_thread.run_sync(inverse.describe, stored.record) if request.values else ()
    access.charge(len(values))
    return staged_changes.Found(change=msgspec.structs.replace(stored.describe(), values=values))


async def abort(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.Abort
) -> staged_changes.Found:
    """Return the change afterwards. Raises the errors of `read`, but needs the right to write."""
    access = operations.Access(ctx, caller)
    folder = await _find_folder(access, request.prefix, writes=True)
    async with steps.hold(ctx, folder, caller) as held:
        if (stored := held.stored) is None or request.id not in {"", stored.change.id}:
            return staged_changes.Found(change=None if stored is None else stored.change)
        if not stored.is_running:
            if stored.change.has_problem and not (request.keeps_folder and stored.change.state == staged_changes.STUCK):
                await held.close_problem()
                held.event = stored.change, f"{caller.name} has closed the problem"
        elif not request.keeps_folder:
            cause = f"aborted by {caller.name}"
            await held.go_back(steps.Ending(staged_changes.ABORTED, cause, account=caller.name))
        elif not stored.change.is_written:
            cause = f"{caller.name} has asked for values that the folder already has"
            await held.go_back(steps.Ending(staged_changes.SUPERSEDED, cause))
        return staged_changes.Found(change=access.space.owned.staged[folder].describe())


def list_running(ctx: context.RequestContext) -> tuple[base.StagedSettings, ...]:
    """Describe the running changes for the status, which shows no values."""
    stored = () if ctx.kv is None else (one for _, one in sorted(ctx.kv.owned.staged.items()) if one.is_running)
    changes = (one.describe() for one in stored)
    return tuple(
        base.StagedSettings(one.prefix, one.author, one.stage, len(one.stages), one.waits_for) for one in changes
    )
