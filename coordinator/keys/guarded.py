"""Commits a transaction that has a condition on a whole folder, and that may change the folder's schema and sections.

The other writes to that folder wait while it is read and checked. Writes to other keys continue.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import anyio.to_thread
import msgspec

from coordinator.auth import scopes
from coordinator.keys import site_changes
from coordinator.keyspace import folder_keys, key_access, owned_folders, schema_problems, transactions, write_lock
from coordinator.keyspace.sites import effects, sections
from coordinator.request import context
from coordinator.state import digests, keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import limits
from tiercast_core.document import upward_keys
from tiercast_core.document.key_schemas import checking

SCHEMA_COST: Final = 200_000  # keys; a schema counts against the rate limit like a read of so many, a tenth of a second
_FALSE: Final = commands.compare_absent(keys.TERM)


class SchemaUpdate(NamedTuple):
    """A valid request to change the schema of a folder. `schema` is None for a removal."""

    prefix: bytes
    schema: owned_folders.Schema | None

    def resulting(self, owned: owned_folders.OwnedFolders, folder: bytes) -> owned_folders.Schema | None:
        """Return the schema that any folder has after the change."""
        return self.schema if folder == self.prefix and self.is_needed(owned) else owned.schemas.get(folder)

    def is_needed(self, owned: owned_folders.OwnedFolders) -> bool:
        stored = owned.schemas.get(self.prefix)
        return not stored.equals(self.schema) if stored and self.schema else stored is not self.schema


NO_CHANGE: Final = SchemaUpdate(b"", None)


async def parse_change(request: kv.SchemaChange, within: bytes) -> SchemaUpdate:
    """Raises `UsageError` if the schema is invalid, or if its folder does not have the prefix `within`."""
    prefix = key_access.full_prefix(key_access.decode_text(request.prefix, ""))
    if not prefix.startswith(keys.KV) or prefix == keys.KV or not prefix.endswith(b"/"):
        raise errors.UsageError(
            f"invalid folder for a schema: {request.prefix[:80]!r}",
            hint="name a folder with its final slash, as in shop/",
        )
    if not prefix.startswith(within):
        raise errors.UsageError(f"the schema's folder must lie within {upward_keys.format_key(within)}")
    key_access.full_key(keys.folder_record(keys.KV_SCHEMAS, prefix))
    if request.text is None:
        return SchemaUpdate(prefix, None)
    schema = owned_folders.Schema(prefix, key_access.decode_text(request.text, ""))
    await schema.prepare()
    schema.text = await anyio.to_thread.run_sync(lambda: msgspec.json.format(schema.text, indent=-1))
    return SchemaUpdate(prefix, schema)


async def commit(
    ctx: context.RequestContext,
    caller: context.Caller,
    request: kv.Txn,
    branches: transactions.Branches,
    key: str,
    *,
    records: tuple[commands.Put, ...] = (),
) -> port.TxnResult:
    """Like `Keyspace.commit`, for the `branches` that were translated from `request`. `key` is the idempotency key, and
    the folder's `records` are stored with the success branch.
    """
    space, guard = ctx.kv, request.folder
    assert space is not None, "the leader always has a keyspace"
    if guard is msgspec.UNSET:
        raise errors.UsageError("a transaction with `schema` or `sections` must also have `folder`")
    prefix = key_access.full_prefix(key_access.decode_text(guard.prefix, ""))
    key_access.Rights(caller.person, ctx.master_domain).check_read(prefix)
    _check_shape(request, guard, branches, prefix)
    change = NO_CHANGE if request.schema is msgspec.UNSET else await parse_change(request.schema, prefix)
    fingerprint = digests.transaction(commands.Txn(branches.compare, branches.success, branches.failure))
    fingerprint += msgspec.json.encode((guard, request.schema or None))
    if request.sections is not msgspec.UNSET:
        key_access.Rights(caller.person, ctx.master_domain).check_write(
            site_changes.parse_folder(request.sections, prefix)
        )
        fingerprint += msgspec.json.encode(request.sections)
    branches = msgspec.structs.replace(branches, fingerprint=fingerprint)
    async with space.hold(prefix) as commit_held:
        if changes_schema := change.is_needed(space.owned):
            check_rights(ctx, caller, change.prefix, "schema")
        if not await is_unchanged(space, prefix, guard):  # a repeated request gets its first result in this way
            return await commit_held(msgspec.structs.replace(branches, compare=(_FALSE,), success=()), key)
        site_folders = _changed_site_folders(space, prefix, branches.success, change, request.sections)
        if changes_schema:
            await check_result(space, change, branches.success, is_complete=change.prefix not in site_folders)
        success = (*branches.success, *records)
        for folder, items in site_folders.items():
            writes = await _site_writes(ctx, folder, branches.success, change.resulting(space.owned, folder), items)
            is_plain = items is None and not changes_schema and _spares_early_stage(space, folder, branches.success)
            success += () if is_plain else writes
        try:
            if not changes_schema:
                return await commit_held(msgspec.structs.replace(branches, success=success), key)
            store_key = keys.folder_record(keys.KV_SCHEMAS, change.prefix)
            write = commands.put(store_key, change.schema.text) if change.schema else commands.delete(store_key)
            if change.schema is not None:  # only now, because other folders may have been added during the check
                space.owned.check_room(change.prefix, space.server_keys.templates)
            return await commit_held(msgspec.structs.replace(branches, success=(*success, write)), key)
        finally:
            if site_folders:  # the document may have changed during the check, so wake the controller
                ctx.views_changed()


def _spares_early_stage(space: transactions.Keyspace, folder: bytes, success: Sequence[commands.Operation]) -> bool:
    """Return whether the folder has an early stage that continues, and whose rows must therefore stay."""
    if not space.owned.table_of(folder).staged_sites:
        return False
    return folder not in space.owned.early_stages_ended_by(list_written(success))


def list_written(operations: Sequence[commands.Operation]) -> list[tuple[bytes, bool]]:
    """Return the keys that some operations write or delete, each with whether it stands for a prefix."""
    writes = (one for one in operations if not isinstance(one, commands.Range))
    return [(one.key, isinstance(one, commands.Delete) and bool(one.end)) for one in writes]


def _changed_site_folders(
    space: transactions.Keyspace,
    prefix: bytes,
    success: Sequence[commands.Operation],
    change: SchemaUpdate,
    request: site_values.SectionsChange | msgspec.UnsetType,
) -> dict[bytes, Sequence[site_values.NewSection] | None]:
    """Return the folders with values by site that a transaction changes, with their new sections if there are any. If
    the guard covers only a part of a folder, the transaction counts as a plain write there.
    """
    found: dict[bytes, Sequence[site_values.NewSection] | None] = {
        folder: None
        for folder in space.owned.site_folders
        if folder.startswith(prefix) and (folder == change.prefix or write_lock.Hold(folder).blocks(success))
    }
    if request is not msgspec.UNSET:
        folder = site_changes.parse_folder(request, prefix)
        found[folder] = sections.complete(request, space.owned.sections_of(folder))
    return found


async def _site_writes(
    ctx: context.RequestContext,
    folder: bytes,
    success: Sequence[commands.Operation],
    schema: owned_folders.Schema | None,
    items: Sequence[site_values.NewSection] | None,
) -> tuple[commands.Operation, ...]:
    """Return the writes of a folder's sections and site table. Raises `UsageError` if any site would become invalid."""
    outcome = await site_changes.evaluate_write(ctx, folder, success, schema, items)
    if outcome.rejections:
        raise schema_problems.error(effects.rejected_keys(outcome), outcome.after.checkers)
    return tuple(await anyio.to_thread.run_sync(site_changes.record_writes, outcome))


def _check_shape(request: kv.Txn, guard: kv.FolderGuard, branches: transactions.Branches, prefix: bytes) -> None:
    if not prefix.startswith(keys.KV):
        raise errors.UsageError("the prefix of `folder` must lie under /kv/")
    if guard.count > limits.KV_CHECKED_KEYS and not guard.lenient:
        raise errors.TooLargeError(f"too many keys in `folder`: {guard.count} (limit {limits.KV_CHECKED_KEYS})")
    if any(one.ttl_s is not msgspec.UNSET for one in (*request.success, *request.failure)):
        raise errors.UsageError("a transaction with `folder` cannot have a put with a TTL", hint="use a lease instead")
    for one in (*branches.success, *branches.failure):
        if not isinstance(one, commands.Range) and not one.key.startswith(prefix):
            raise errors.UsageError(f"the transaction writes {upward_keys.format_key(one.key)}, outside its `folder`")


def check_rights(ctx: context.RequestContext, caller: context.Caller, folder: bytes, part: str) -> None:
    """Raise `NotAllowedError` unless the caller may change a folder's schema, and therefore its saved stages."""
    shown = upward_keys.format_key(folder)
    key_access.Rights(caller.person, ctx.master_domain).check_write(folder)
    if not caller.person.has_added_right(scopes.SCHEMA, folder.decode()):
        raise errors.NotAllowedError(
            f"this token may not change the {part} of {shown}",
            hint=f"nothing was written; ask an administrator for a token with the scope schema:{shown}",
        )


async def is_unchanged(space: transactions.Keyspace, prefix: bytes, guard: kv.FolderGuard) -> bool:
    if space.owned.has_changed(prefix, guard.revision):
        return False
    if guard.lenient:
        return not await space.fence.has_guarded_write(prefix, guard.revision)
    servers = space.server_keys
    lasting = await folder_keys.read(space.store, prefix, lambda item: not item.lease and not servers.covers(item.key))
    return len(lasting) == guard.count and all(item.mod_revision <= guard.revision for item in lasting)


async def check_result(
    space: transactions.Keyspace, change: SchemaUpdate, success: Sequence[commands.Operation], *, is_complete: bool
) -> None:
    """Raise `UsageError` unless the puts, and all keys that a folder would have with a new schema, are valid."""
    puts = {one.key: one for one in success if isinstance(one, commands.Put)}
    folders = await schema_problems.covering(space.schemas, space.owned, puts, without=change.prefix)
    problems = await schema_problems.find(folders, ((one.key, one.value, one.lease) for one in puts.values()))
    if change.schema is not None and not problems:
        folders, stored = [await change.schema.prepare()], await folder_keys.read_checked(space.store, change.prefix)
        problems = await anyio.to_thread.run_sync(_find_problems, folders[0], stored, success, is_complete)
    if problems:
        raise schema_problems.error(problems, folders)


def _find_problems(
    folder: checking.Checker, stored: Sequence[port.KeyValue], success: Sequence[commands.Operation], is_complete: bool
) -> list[checking.Problem]:
    values = {
        one.key: one.value for one in folder_keys.after(folder.prefix, map(folder_keys.to_entry, stored), success)
    }
    secrets = list(schema_problems.stored_secrets(folder, stored))
    return secrets or schema_problems.of_folder([folder], folder.prefix, values, is_complete=is_complete)
