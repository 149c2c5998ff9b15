"""Checks the request that submits a change of keys, and translates it for a transaction and for a staged change."""

import functools
import hashlib
from collections.abc import Sequence

import anyio.to_thread
import msgspec

from coordinator.keys import guarded, operations, site_changes
from coordinator.keyspace import key_access, owned_folders, request_records, required_keys, transactions
from coordinator.keyspace.sites import evaluation, sections
from coordinator.keyspace.stages import proofs, record
from coordinator.request import context
from coordinator.settings.staged import value_types
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import kv, staged_changes
from tiercast.common import limits
from tiercast_core.document import rollout_settings, upward_keys


class Submitted:
    """A request whose form, and whose caller's rights, have been checked."""

    def __init__(
        self,
        ctx: context.RequestContext,
        caller: context.Caller,
        request: staged_changes.NewChange,
        *,
        is_dry_run: bool,
    ) -> None:
        self.ctx, self.caller, self.request, self.is_dry_run = ctx, caller, request, is_dry_run
        access = self.access = operations.Access(ctx, caller)
        self._space, self._owned = access.space, access.space.owned
        _check_form(request)
        self.guarded = access.prefix(request.folder.prefix, "", writes=False) if request.folder else b""
        self.keys = [
            ((access.prefix if one.prefix else access.key)(one.key, request.encoding, writes=not is_dry_run), one)
            for one in request.writes
        ]
        parts = [one.prefix for one in (request.schema, request.sections) if one]
        self._parts = [access.prefix(one, "", writes=False) for one in parts]
        self.selected = [(key, bool(one.prefix)) for key, one in self.keys] + [(one, True) for one in self._parts]
        if outside := next((key for key, _ in self.selected if not key.startswith(self.guarded)), None):
            raise errors.UsageError(f"the change writes {upward_keys.format_key(outside)}, outside its `folder`")
        if not is_dry_run and request.sections:
            access.rights.check_write(self._parts[-1])
        if not is_dry_run and request.save_stages:
            guarded.check_rights(ctx, caller, self.guarded, "stages")
        elif not (is_dry_run or self.selected):
            access.rights.check_write(self.guarded)

    async def check_type(self) -> list[str]:
        """Check the puts against the types of their keys, and return the warnings. A change of a whole folder brings
        its own types, so it is never rejected for them.
        """
        request, puts = self.request, dict[bytes, bytes | None]()
        for key, one in self.keys if len(self.keys) == 1 or not request.folder else ():
            puts[key] = None if one.value is None else key_access.decode_text(one.value, request.encoding)
        conditional = {key for key, one in self.keys if one.revision is not msgspec.UNSET}
        return await value_types.check(self.access, puts, conditional=conditional, is_strict=not request.folder)

    def lies_within(self, folder: bytes) -> bool:
        return all(key.startswith(folder) for key, _ in self.selected)

    # --- repetitions --------------------------------------------------------------------------------------------------

    @functools.cached_property
    def digest(self) -> bytes:
        """Identifies a repetition of the command."""
        request = self.request
        values = sorted((key, one.value is None, one.value or "") for key, one in self.keys)
        parts = request.schema, request.sections, request.stages, request.stage_s, request.encoding, request.auto_revert
        return hashlib.sha256(msgspec.msgpack.encode((values, [one or None for one in parts]))).digest()

    @functools.cached_property
    def change_id(self) -> str:
        """The ID that a staged change gets. It is the same for each copy of a request with an idempotency key."""
        if not self.request.request:
            return self.ctx.deps.random.token(8)
        parts = self.caller.name, self.request.request, self.digest
        return hashlib.sha256(msgspec.msgpack.encode(parts)).hexdigest()[:16]

    async def was_written(self) -> bool:
        """Return whether an earlier copy of the request has run as a transaction."""
        if self.is_dry_run or not self.request.request:
            return False
        key = request_records.store_key(f"{self.access.holder}\0{self.request.request}")
        return await self._space.store.get(key) is not None

    # --- as a transaction ---------------------------------------------------------------------------------------------

    def to_transaction(self) -> kv.Txn:
        request = self.request
        writes: Sequence[staged_changes.Write] = request.writes
        return kv.Txn(
            compare=tuple(
                kv.Compare(key=one.key, target="mod", number=one.revision)
                for one in writes
                if one.revision is not msgspec.UNSET
            ),
            success=tuple(
                kv.Operation(
                    op="delete" if one.value is None else "put",
                    key=one.key,
                    value=one.value or "",
                    prefix=bool(one.prefix),
                )
                for one in writes
            ),
            folder=request.folder,
            schema=request.schema,
            sections=request.sections,
            encoding=request.encoding,
            request=request.request,
        )

    def _list_operations(self) -> tuple[commands.Operation, ...]:
        return tuple(
            (commands.delete_prefix if one.prefix else commands.delete)(key)
            if one.value is None
            else commands.put(key, key_access.decode_text(one.value, self.request.encoding))
            for key, one in self.keys
        )

    async def check_transaction(self) -> None:
        """Raise the errors of the transaction that do not depend on the other keys of a guarded folder."""
        branches = transactions.Branches(success=self._list_operations())
        operations.check(branches, may_be_empty=True)
        self._space.server_keys.check(branches.success)
        if not self.request.folder:
            await self._space.check_schemas(branches)
        elif schema := self.request.schema:
            change = await guarded.parse_change(schema, self.guarded)
            if change.is_needed(self._owned):
                guarded.check_rights(self.ctx, self.caller, change.prefix, "schema")

    def list_folder_records(self, staged: bytes = b"") -> tuple[commands.Put, ...]:
        """Return the writes that give a folder a history, or its saved stages."""
        request, applied, found = self.request, self._owned.applied, dict[bytes, owned_folders.Defaults]()
        loses_schema = bool(request.schema and request.schema.text is None)
        gets_schema = bool(request.schema) and not loses_schema and self._parts[0] == self.guarded
        wanted = [self.guarded] * (request.keeps_history and not gets_schema) + [staged] * (staged != keys.KV)
        for folder in wanted:
            has_history = folder.startswith((*applied, *found, *(() if loses_schema else self._space.history.prefixes)))
            if folder.endswith(b"/") and not has_history:
                found[folder] = owned_folders.Defaults()
        if request.save_stages:
            given = (None if one is msgspec.UNSET else one for one in (request.stages, request.stage_s))
            if (defaults := owned_folders.Defaults(*given)) != applied.get(self.guarded):  # type: ignore[arg-type]
                found[self.guarded] = defaults
        return tuple(
            commands.put(key_access.full_key(keys.folder_record(keys.KV_FOLDERS, folder)), msgspec.json.encode(one))
            for folder, one in found.items()
        )

    # --- as a staged change -------------------------------------------------------------------------------------------

    async def parse(self, base: sections.Base, on_trial: record.FolderPatch | None = None) -> record.FolderPatch:
        """`on_trial` is a change that the folder does not have yet. The request also deletes that change's new keys,
        and can restate the stored schema and sections against it.
        """
        request, folder, values, schema, text = self.request, base.folder, dict[bytes, bytes | None](), None, None
        restates = on_trial is not None and request.restates
        for key, one in self.keys:
            name = key.removeprefix(folder)
            if name in values:
                raise errors.UsageError("the change writes the same key more than once")
            if one.prefix:
                known = *base.values, *(on_trial.values if on_trial else ())
                values |= {own: None for own in known if own.startswith(name)}
            else:
                values[name] = None if one.value is None else key_access.decode_text(one.value, request.encoding)
        if request.schema and (change := await guarded.parse_change(request.schema, folder)).is_needed(self._owned):
            schema = change.schema.text if change.schema else b""
            if not self.is_dry_run:
                guarded.check_rights(self.ctx, self.caller, change.prefix, "schema")
        elif request.schema and restates and self._parts[0] == folder:
            schema = self._owned.schemas[folder].text if folder in self._owned.schemas else b""
        if request.sections:
            stored = self._owned.sections_of(site_changes.parse_folder(request.sections, folder))
            items = sections.complete(request.sections, stored)
            own = await anyio.to_thread.run_sync(sections.parse, self._parts[-1], items, stored)
            text = own.text if own.changes_from(stored) else stored.text if restates else None
        changed = self._parts[:1] * (schema is not None) + self._parts[-1:] * (text is not None)
        if other := next((one for one in changed if one != folder), None):
            raise errors.RefusedError(
                f"one staged change cannot have both the schema or the sections of {upward_keys.format_key(other)} and "
                "keys outside that folder",
                hint="nothing was written; change that folder by itself, or write everything at once with --urgent",
            )
        return record.FolderPatch(dict(sorted(values.items())), schema, text)

    async def is_unchanged(self, base: sections.Base) -> bool:
        """Return whether the request's conditions hold, as far as they concern the keys of a folder."""
        for key, one in self.keys:
            entry = base.entries.get(key.removeprefix(base.folder))
            if key.startswith(base.folder) and one.revision not in {msgspec.UNSET, entry.mod_revision if entry else 0}:
                return False
        guard = self.request.folder
        return not guard or await guarded.is_unchanged(self._space, self.guarded, guard)

    async def build_record(
        self,
        change: staged_changes.Change,
        new: record.FolderPatch,
        old: record.FolderPatch,
        outcome: evaluation.Outcome,
        requested: record.Requested,
    ) -> record.Record:
        """Return the first record of the request's change."""
        version, wall = self.ctx.state.version, self.ctx.clock.wall()
        change = msgspec.structs.replace(change, id=self.change_id, author=self.caller.name, started=wall)
        before, after = [await anyio.to_thread.run_sync(proofs.digest, one) for one in (outcome.before, outcome.after)]
        transition = proofs.Transition(before, after, version)
        return record.Record(
            change, version.generation, 0, False, self.digest, new, old, transition=transition, requested=requested
        )

    async def check_required_keys(self) -> None:
        """Only the request shows whether it deletes the whole folder on purpose."""
        if not self.request.folder and all(one.value is None for _, one in self.keys):
            removals = self._list_operations()
            await required_keys.check(self.ctx.store, self._space.schemas, self._owned, removals, is_guarded=False)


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
