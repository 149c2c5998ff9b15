"""Commits a transaction that has a condition on a whole folder, and that may change the folder's own schema.

The other writes to that folder wait while it is read and checked. Writes to other keys continue.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import anyio.lowlevel
import anyio.to_thread
import msgspec

from coordinator import features
from coordinator.apitypes import digests
from coordinator.config import upward_keys
from coordinator.config.key_schemas import checking
from coordinator.config.rules import versions
from coordinator.domains import scopes
from coordinator.mic.keyspace import key_access, owned_folders, schema_problems, transactions
from coordinator.mic.request import context, installed_versions
from coordinator.mic.state import keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, limits

SCHEMA_COST: Final = 200_000  # keys; a schema counts against the rate limit like a read of so many, a tenth of a second
_FALSE: Final = commands.compare_absent(keys.TERM)


class Change(NamedTuple):
    """A valid request to change the schema of a folder. `schema` is None for a removal."""

    prefix: bytes
    schema: owned_folders.Schema | None

    def is_needed(self, owned: owned_folders.OwnedFolders) -> bool:
        stored = owned.schemas.get(self.prefix)
        return not stored.equals(self.schema) if stored and self.schema else stored is not self.schema


async def parse_change(request: kv.SchemaChange, within: bytes) -> Change:
    """Raises `UsageError` if the schema is invalid, or if its folder does not have the prefix `within`."""
    prefix = key_access.full_prefix(key_access.decode_text(request.prefix, ""))
    if not prefix.startswith(keys.KV) or prefix == keys.KV or not prefix.endswith(b"/"):
        raise errors.UsageError(
            f"invalid folder for a schema: {request.prefix[:80]!r}",
            hint="name a folder with its final slash, as in shop/",
        )
    if not prefix.startswith(within):
        raise errors.UsageError(f"the schema's folder must lie within {upward_keys.format_key(within)}")
    key_access.full_key(keys.schema_of_folder(prefix))
    if request.text is None:
        return Change(prefix, None)
    schema = owned_folders.Schema(prefix, key_access.decode_text(request.text, ""))
    await schema.prepare()
    schema.text = await anyio.to_thread.run_sync(lambda: msgspec.json.format(schema.text, indent=-1))
    return Change(prefix, schema)


async def commit(
    ctx: context.RequestContext, caller: context.Caller, request: kv.Txn, branches: transactions.Branches, key: str
) -> port.TxnResult:
    """Like `Keyspace.commit`, for the `branches` that were translated from `request`. `key` is the idempotency key."""
    space, guard = ctx.kv, request.folder
    assert space is not None, "the leader always has a keyspace"
    if guard is msgspec.UNSET:
        raise errors.UsageError("a transaction with `schema` must also have `folder`")
    prefix = key_access.full_prefix(key_access.decode_text(guard.prefix, ""))
    key_access.Rights(caller.person, ctx.master_domain).check_read(prefix)
    _check_shape(request, guard, branches, prefix)
    change = None if request.schema is msgspec.UNSET else await parse_change(request.schema, prefix)
    fingerprint = digests.transaction(commands.Txn(branches.compare, branches.success, branches.failure))
    fingerprint += msgspec.json.encode((guard, request.schema or None))
    branches = msgspec.structs.replace(branches, fingerprint=fingerprint)
    async with space.hold(prefix) as commit_held:
        if change is not None and change.is_needed(space.owned):
            _check_rights(ctx, caller, change)
        else:
            change = None
        if not await _is_unchanged(space, prefix, guard):  # a repeated request gets its first result in this way
            return await commit_held(msgspec.structs.replace(branches, compare=(_FALSE,), success=()), key)
        if change is None:
            return await commit_held(branches, key)
        await _check_result(space, change, branches.success)
        store_key = keys.schema_of_folder(change.prefix)
        write = commands.put(store_key, change.schema.text) if change.schema else commands.delete(store_key)
        if change.schema is not None:  # only now, because other folders may have been added during the check
            space.owned.check_room(change.prefix, space.server_keys.templates)
        with space.usage.recording(change.prefix):
            return await commit_held(msgspec.structs.replace(branches, success=(*branches.success, write)), key)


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


def _check_rights(ctx: context.RequestContext, caller: context.Caller, change: Change) -> None:
    shown = upward_keys.format_key(change.prefix)
    key_access.Rights(caller.person, ctx.master_domain).check_write(change.prefix)
    if not caller.person.has_added_right(scopes.SCHEMA, change.prefix.decode()):
        raise errors.NotAllowedError(
            f"this token may not change the schema of {shown}",
            hint=f"nothing was written; ask an administrator for a token with the scope schema:{shown}",
        )
    known = installed_versions.outdated_servers(ctx)  # also offline ones, which can return and become the leader
    if change.schema and (old := versions.outdated_servers(features.OWNED_FOLDERS, (), ctx.state.expanded, known)):
        raise errors.RefusedError(
            f"{features.OWNED_FOLDERS.name} needs version {features.release(features.OWNED_FOLDERS.since)}, but an "
            f"older coordinator runs on {versions.format_servers(old, known)}",
            hint=versions.upgrade_advice(old, known),
        )


async def _read(store: port.Store, prefix: bytes, counts: Callable[[port.KeyValue], bool]) -> list[port.KeyValue]:
    """Return the keys of a folder that count. If they exceed the limit for a check, the rest is not read."""
    found: list[port.KeyValue] = []
    after, has_more = b"", True
    while has_more and len(found) <= limits.KV_CHECKED_KEYS:
        page = await store.scan(prefix, limit=limits.KV_PAGE_KEYS, after=after)
        found += filter(counts, page.items)
        after, has_more = page.items[-1].key if page.items else after, page.more
        await anyio.lowlevel.checkpoint()
    return found


async def _is_unchanged(space: transactions.Keyspace, prefix: bytes, guard: kv.FolderGuard) -> bool:
    if space.owned.has_changed(prefix, guard.revision):
        return False
    if guard.lenient:
        return not await space.fence.has_guarded_write(prefix, guard.revision)
    servers = space.server_keys
    lasting = await _read(space.store, prefix, lambda item: not item.lease and not servers.covers(item.key))
    return len(lasting) == guard.count and all(item.mod_revision <= guard.revision for item in lasting)


async def read_folder(store: port.Store, prefix: bytes) -> list[port.KeyValue]:
    """Return a folder's keys without the queues of locks. Raises `TooLargeError` if they are too many to check."""
    found = await _read(
        store, prefix, lambda item: not key_names.is_named_after_lease(item.key.decode(errors="replace"), item.lease)
    )
    if len(found) > limits.KV_CHECKED_KEYS:
        raise errors.TooLargeError(
            f"{upward_keys.format_key(prefix)} has too many keys for a new schema (limit {limits.KV_CHECKED_KEYS})",
            hint="give each subfolder a schema of its own",
        )
    return found


async def _check_result(space: transactions.Keyspace, change: Change, success: Sequence[commands.Operation]) -> None:
    """Raise `UsageError` unless the puts, and all keys that a folder would have with a new schema, are valid."""
    puts = {one.key: one for one in success if isinstance(one, commands.Put)}
    folders = await schema_problems.covering(space.schemas, space.owned, puts, without=change.prefix)
    problems = await schema_problems.find(folders, ((one.key, one.value, one.lease) for one in puts.values()))
    if change.schema is not None and not problems:
        folders, stored = [await change.schema.prepare()], await read_folder(space.store, change.prefix)
        problems = await anyio.to_thread.run_sync(_find_problems, folders[0], stored, success)
    if problems:
        raise schema_problems.error(problems, folders)


def _find_problems(
    folder: checking.Folder, stored: Sequence[port.KeyValue], success: Sequence[commands.Operation]
) -> list[checking.Problem]:
    values = {item.key: item.value for item in stored}
    for one in success:
        if isinstance(one, commands.Delete):
            for key in [key for key in values if one.key <= key < one.end] if one.end else [one.key]:
                values.pop(key, None)
        elif isinstance(one, commands.Put):
            values[one.key] = one.value
    secrets = list(schema_problems.stored_secrets(folder, stored))
    return secrets or schema_problems.of_folder([folder], folder.prefix, values)
