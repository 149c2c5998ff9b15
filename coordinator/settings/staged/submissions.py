"""Handles the request that submits a change of keys, which is written at once or goes in stages.

Invariant: unless the request or the folder says so, no value is written at once while a known program works with it.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

import anyio.to_thread
import msgspec

from coordinator.keys import guarded, operations, site_changes
from coordinator.keyspace import key_access, owned_folders, required_keys
from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import record
from coordinator.request import context
from coordinator.settings.staged import folders, planning, steps
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import kv, staged_changes
from tiercast.common import key_names, key_types, limits
from tiercast_core.document import rollout_settings, upward_keys

_Found: Final = staged_changes.Found
_CONFLICT: Final = _Found(outcome=staged_changes.CONFLICT)


async def plan(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Return what would become of a change. Raises the errors of `start`, but needs only the right to read."""
    return await _Submission(ctx, caller, request, is_dry_run=True).run()


async def start(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Raises the errors of `operations.txn`, and `RefusedError` if the change needs stages that it cannot have."""
    submission = _Submission(ctx, caller, request, is_dry_run=False)
    misfits, found = await submission.describe_misfits(), await submission.run()
    return msgspec.structs.replace(found, warnings=(*found.warnings, *misfits))


class _Submission:
    def __init__(
        self,
        ctx: context.RequestContext,
        caller: context.Caller,
        request: staged_changes.NewChange,
        *,
        is_dry_run: bool,
    ) -> None:
        """Check the form of the request, and the caller's rights."""
        self._ctx, self._caller, self._request, self._is_dry_run = ctx, caller, request, is_dry_run
        access = self._access = operations.Access(ctx, caller)
        self._space, self._owned = access.space, access.space.owned
        _check_form(request)
        self._guarded = access.prefix(request.folder.prefix, "", writes=False) if request.folder else b""
        self._keys = [
            ((access.prefix if one.prefix else access.key)(one.key, request.encoding, writes=not is_dry_run), one)
            for one in request.writes
        ]
        parts = [one.prefix for one in (request.schema, request.sections) if one]
        self._parts = [access.prefix(one, "", writes=False) for one in parts]
        self._selected = [(key, bool(one.prefix)) for key, one in self._keys] + [(one, True) for one in self._parts]
        if outside := next((key for key, _ in self._selected if not key.startswith(self._guarded)), None):
            raise errors.UsageError(f"the change writes {upward_keys.format_key(outside)}, outside its `folder`")
        if not is_dry_run and request.sections:
            access.rights.check_write(self._parts[-1])
        if not is_dry_run and request.save_stages:
            guarded.check_rights(ctx, caller, self._guarded, "stages")
        elif not (is_dry_run or self._selected):
            access.rights.check_write(self._guarded)

    async def describe_misfits(self) -> list[str]:
        """Return a warning if the change is one put, whose value does not have the type that a file gave its key."""
        if len(self._keys) != 1 or (value := self._keys[0][1].value) is None:
            return []
        key, data = self._keys[0][0], key_access.decode_text(value, self._request.encoding)
        prefix = key[: key.rfind(b"/") + 1] + key_names.TYPE_MARKER.encode()
        markers = (await self._space.store.scan(prefix, limit=limits.KV_PAGE_KEYS)).items
        name, *names = (
            one.removeprefix(keys.KV).decode(errors="replace") for one in (key, *(item.key for item in markers))
        )
        return key_types.Types(names).describe_misfits({name: data.decode(errors="replace")})

    async def run(self) -> staged_changes.Found:
        ctx, request = self._ctx, self._request
        await self._space.load_schemas()
        folder = folders.choose(self._owned, self._selected or [(self._guarded, True)], self._guarded)
        saved = None if request.save_stages else self._owned.saved_stages(folder)
        options = planning.combine_options(request, saved, is_quick=ctx.deps.is_quick)
        if request.urgent or options.stages == staged_changes.NO_STAGES:
            return await self._write(_Found(outcome=staged_changes.DIRECT))
        planner = planning.Planner(ctx, folder, self._selected, options)
        if self._selected or request.save_stages:
            planner.check_selectors()
        if running := self._find_running(self._selected):
            return await self._follow_or_await(running)
        if found := await planner.decide_without_values():
            return await self._write(found)
        self._access.charge(guarded.SCHEMA_COST)
        if running := self._find_running([(folder, True)]):
            return await self._follow_or_await(running)
        try:
            base = (await site_changes.read_content(self._space, folder))[0].base
        except errors.TooLargeError:
            if planner.has_reporting_program or options.has_own_stages:
                raise _too_large(f"its folder has more than {limits.KV_CHECKED_KEYS} keys") from None
            return await self._write(_Found(outcome=staged_changes.UNREAD))
        new = await self._parse(base)
        found = await planner.decide((await steps.evaluate(ctx, folder, new, is_checked=False)).outcome)
        if found.change is None:
            return await self._write(found)
        change = msgspec.structs.replace(found.change, author=self._caller.name)
        return await self._stage(change, new, base)

    # --- another change -----------------------------------------------------------------------------------------------

    def _find_running(self, selected: folders.Selected) -> record.Stored | None:
        return next((one for one in self._owned.staged_changes_of(selected) if one.is_running), None)

    @property
    def _digest(self) -> bytes:
        """Identify a repetition of the request."""
        request = self._request
        values = sorted((key, one.value is None, one.value or "") for key, one in self._keys)
        parts = request.schema, request.sections, request.stages, request.stage_s, request.encoding, request.auto_revert
        return hashlib.sha256(msgspec.msgpack.encode((values, [one or None for one in parts]))).digest()

    async def _follow_or_await(self, running: record.Stored) -> staged_changes.Found:
        change = steps.describe(running, self._access.rights)
        left_s = max(0.0, change.started + change.expected_s - self._ctx.clock.wall())
        if running.record.digest == self._digest:
            base = (await site_changes.read_content(self._space, change.prefix.encode()))[0].base
            if not (steps.find_ending(self._ctx, running, base) or steps.find_disturbance(self._ctx, running, base)):
                return _Found(outcome=staged_changes.STAGED, change=change, expected_s=left_s)
        return _Found(outcome=staged_changes.BUSY, running=change, expected_s=left_s)

    # --- at once ------------------------------------------------------------------------------------------------------

    async def _write(self, found: staged_changes.Found) -> staged_changes.Found:
        """Write the change in one transaction, if that is the decision."""
        ctx, request = self._ctx, self._request
        if self._is_dry_run or found.outcome not in staged_changes.AT_ONCE:
            return found
        records = self._folder_records()
        if request.urgent and self._selected:  # first, so that no use lacks an entry
            await steps.audit_urgent(ctx, self._caller, self._selected)
        if not (self._selected or records):
            done = kv.Done(revision=self._space.usage.revision, is_followed=False)
        else:
            self._access.refund()
            done = await operations.txn(ctx, self._caller, _to_transaction(request), records)
        if not done.succeeded:
            return _CONFLICT
        if found.outcome == staged_changes.UNREAD and done.is_followed is msgspec.UNSET:  # known despite a failover
            done = msgspec.structs.replace(done, is_followed=False)
        is_ordinary = found.outcome == staged_changes.UNREAD and not request.folder
        ended = () if is_ordinary or done.repeated else await self._outdate_changes()
        change = staged_changes.Change(prefix="", state=staged_changes.PASSED, revision=done.revision)
        return msgspec.structs.replace(found, done=done, change=change, warnings=(*found.warnings, *ended))

    async def _outdate_changes(self) -> list[str]:
        """Record that the changes of these keys are no longer the last ones, and name those that have been ended."""
        ctx, caller, is_urgent, ended = self._ctx, self._caller, self._request.urgent, []
        for stored in self._owned.staged_changes_of(self._selected):
            if stored.record.undone or (is_urgent and stored.is_running):
                async with steps.hold(ctx, stored.change.prefix.encode()) as held:
                    if held.running.change.id == stored.change.id:
                        await held.outdate(f"{caller.name} has made an urgent change" if is_urgent else "")
                if stored.is_running and held.event is not None:
                    result = ", whose values stay in the folder" if held.event[0].is_written else ""
                    ended.append(f"this write has ended the staged change by {stored.change.author}{result}")
        return ended

    def _folder_records(self, staged: bytes = b"") -> tuple[commands.Put, ...]:
        """Return the writes that give a folder a history, or its saved stages."""
        request, applied, found = self._request, self._owned.applied, dict[bytes, owned_folders.Defaults]()
        loses_schema = bool(request.schema and request.schema.text is None)
        gets_schema = bool(request.schema) and not loses_schema and self._parts[0] == self._guarded
        wanted = [self._guarded] * (request.keeps_history and not gets_schema) + [staged] * (staged != keys.KV)
        for folder in wanted:
            has_history = folder.startswith((*applied, *found, *(() if loses_schema else self._space.history.prefixes)))
            if folder.endswith(b"/") and not has_history:
                found[folder] = owned_folders.Defaults()
        if request.save_stages:
            given = (None if one is msgspec.UNSET else one for one in (request.stages, request.stage_s))
            if (defaults := owned_folders.Defaults(*given)) != applied.get(self._guarded):  # type: ignore[arg-type]
                found[self._guarded] = defaults
        return tuple(
            commands.put(key_access.full_key(keys.folder_record(keys.KV_FOLDERS, folder)), msgspec.json.encode(one))
            for folder, one in found.items()
        )

    # --- in stages ----------------------------------------------------------------------------------------------------

    async def _parse(self, base: sections.Base) -> record.FolderPatch:
        request, folder, values, schema, text = self._request, base.folder, dict[bytes, bytes | None](), None, None
        for key, one in self._keys:
            name = key.removeprefix(folder)
            if name in values:
                raise errors.UsageError("the change writes the same key more than once")
            if one.prefix:
                values |= {own: None for own in base.values if own.startswith(name)}
            else:
                values[name] = None if one.value is None else key_access.decode_text(one.value, request.encoding)
        if request.schema and (change := await guarded.parse_change(request.schema, folder)).is_needed(self._owned):
            schema = change.schema.text if change.schema else b""
            if not self._is_dry_run:
                guarded.check_rights(self._ctx, self._caller, change.prefix, "schema")
        if request.sections:
            stored = self._owned.sections_of(site_changes.parse_folder(request.sections, folder))
            items = sections.complete(request.sections, stored)
            own = await anyio.to_thread.run_sync(sections.parse, self._parts[-1], items, stored)
            text = own.text if own.changes_from(stored) else None
        changed = self._parts[:1] * (schema is not None) + self._parts[-1:] * (text is not None)
        if other := next((one for one in changed if one != folder), None):
            raise errors.RefusedError(
                f"one staged change cannot have both the schema or the sections of {upward_keys.format_key(other)} and "
                "keys outside that folder",
                hint="nothing was written; change that folder by itself, or write everything at once with --urgent",
            )
        return record.FolderPatch(dict(sorted(values.items())), schema, text)

    async def _is_unchanged(self, base: sections.Base) -> bool:
        for key, one in self._keys:
            entry = base.entries.get(key.removeprefix(base.folder))
            if one.revision not in {msgspec.UNSET, entry.mod_revision if entry else 0}:
                return False
        guard = self._request.folder
        return not guard or await guarded.is_unchanged(self._space, self._guarded, guard)

    async def _stage(
        self, change: staged_changes.Change, new: record.FolderPatch, base: sections.Base
    ) -> staged_changes.Found:
        ctx, folder = self._ctx, base.folder
        if not await self._is_unchanged(base):
            return _CONFLICT
        if not self._request.folder:  # only the request shows whether it deletes the whole folder on purpose
            deleted_keys = ((key, one.prefix) for key, one in self._keys if one.value is None)
            removals = [
                (commands.delete_prefix if is_prefix else commands.delete)(key) for key, is_prefix in deleted_keys
            ]
            if len(removals) == len(self._keys):
                await required_keys.check(ctx.store, self._space.schemas, self._owned, removals, is_guarded=False)
        outcome = (await steps.evaluate(ctx, folder, new)).outcome
        await anyio.to_thread.run_sync(site_changes.record_writes, outcome)  # fails now if the table would be too large
        size_bytes = len(msgspec.msgpack.encode((new, steps.find_replaced(self._owned, base, new))))
        if size_bytes > limits.KV_STAGED_BYTES:
            raise _too_large(f"it has {size_bytes} bytes with the earlier values (limit {limits.KV_STAGED_BYTES})")
        if sum(not key_names.is_type_marker(folder + name) for name in new.values) > limits.KV_TXN_CONDITIONS:
            raise _too_large(f"it has more than {limits.KV_TXN_CONDITIONS} keys")
        if not self._is_dry_run:
            async with steps.hold(ctx, folder, self._caller) as held:
                if running := self._find_running([(folder, True)]):
                    return await self._follow_or_await(running)
                if not await self._is_unchanged(base := held.content.base):
                    return _CONFLICT
                change = msgspec.structs.replace(change, id=ctx.deps.random.token(8), started=ctx.clock.wall())
                old, generation = steps.find_replaced(self._owned, base, new), ctx.state.version.generation
                own = record.Record(change, generation, 0, False, self._digest, new, old)
                await held.start(own, self._folder_records(folder))
                change = self._owned.staged[folder].change
        gone = (folder + name for name, value in new.values.items() if value is None and name in base.values)
        deleted = sum(not key_names.is_type_marker(key) for key in gone)
        return _Found(outcome=staged_changes.STAGED, change=change, expected_s=change.expected_s, deleted=deleted)


def _too_large(cause: str) -> errors.TooLargeError:
    hint = "nothing was written; split the change, or write it with --urgent"
    return errors.TooLargeError(f"the change cannot be staged, because {cause}", hint=hint)


def _check_form(request: staged_changes.NewChange) -> None:
    if request.stages != staged_changes.NO_STAGES:
        rollout_settings.check_stages(request.stages or ())
    rollout_settings.check_stage_time(request.stage_s or 0.0)
    has_options = (request.stages, request.stage_s) != (msgspec.UNSET, msgspec.UNSET)
    is_about_folder = bool(request.schema or request.sections or request.keeps_history or request.save_stages)
    has_whole_folder = bool(request.folder and request.folder.prefix.endswith("/"))
    for is_invalid, text in (
        (request.urgent and has_options and not request.save_stages, "an urgent change has no stages"),
        (
            is_about_folder and not request.folder,
            "a change of a schema, of sections or of a history needs `folder`",
        ),
        (request.save_stages and not has_whole_folder, "only a whole folder, such as shop/, can have saved stages"),
        (not (request.writes or is_about_folder), "the change is empty"),
        (any(map(_is_invalid_deletion, request.writes)), "a write with `prefix` has neither a value nor a revision"),
    ):
        if is_invalid:
            raise errors.UsageError(text)
    if len(request.writes) > (most := limits.KV_TXN_PARTS + limits.KV_TXN_MARKERS):
        raise errors.TooLargeError(f"too many writes: {len(request.writes)} (limit {most})")


def _is_invalid_deletion(write: staged_changes.Write) -> bool:
    return bool(write.prefix) and (write.value, write.revision) != (None, msgspec.UNSET)


def _to_transaction(request: staged_changes.NewChange) -> kv.Txn:
    writes: Sequence[staged_changes.Write] = request.writes
    return kv.Txn(
        compare=tuple(
            kv.Compare(key=one.key, target="mod", number=one.revision)
            for one in writes
            if one.revision is not msgspec.UNSET
        ),
        success=tuple(
            kv.Operation(
                op="delete" if one.value is None else "put", key=one.key, value=one.value or "", prefix=bool(one.prefix)
            )
            for one in writes
        ),
        folder=request.folder,
        schema=request.schema,
        sections=request.sections,
        encoding=request.encoding,
        request=request.request,
    )
