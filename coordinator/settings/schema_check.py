"""Lists the schemas of keys, and checks keys against them without writing anything."""

import functools

import anyio.to_thread
import msgspec

from coordinator.keys import guarded, operations, site_changes
from coordinator.keyspace import folder_keys, key_access, owned_folders, schema_problems
from coordinator.keyspace.sites import edits, effects, evaluation, sections
from coordinator.request import context
from coordinator.settings import role_checks
from coordinator.settings.staged import surveys
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits
from tiercast_core.document.key_schemas import checking, excerpts
from tiercast_core.support import long_work


class _Checks:
    def __init__(self) -> None:
        self.turns: dict[str, anyio.Lock] = {}
        """Each account runs one check at a time, because every busy thread slows down the event loop."""


async def check(ctx: context.RequestContext, caller: context.Caller, request: kv.Check) -> kv.Checked:
    """Return the problems of a folder's keys. Raises `NotAllowedError` unless the caller may read the folder, and
    `UsageError` if the request has a schema that the folder cannot get.
    """
    access = operations.Access(ctx, caller)
    prefix, space = access.prefix(request.prefix, "", writes=False), access.space
    if not prefix.endswith(b"/"):
        raise errors.UsageError("the prefix must end with a slash")
    if len(request.values) > limits.KV_CHECKED_KEYS:
        raise errors.TooLargeError(f"too many keys to check: {len(request.values)} (limit {limits.KV_CHECKED_KEYS})")
    access.charge(len(request.values) + (guarded.SCHEMA_COST if request.schema or request.sections else 0))
    values = {key_access.full_prefix(prefix + name.encode()): text.encode() for name, text in request.values.items()}
    async with ctx.component(_Checks).turns.setdefault(caller.name, anyio.Lock()):
        change = await guarded.parse_change(request.schema, prefix) if request.schema else guarded.NO_CHANGE
        await space.load_schemas()
        folders = await schema_problems.covering(space.schemas, space.owned, [prefix, *values], without=change.prefix)
        problems = []
        if change.schema is not None:
            space.owned.check_room(change.prefix, space.server_keys.templates)
            folders.append(new := await change.schema.prepare())
            stored = await folder_keys.read_checked(space.store, change.prefix) if change.is_needed(space.owned) else ()
            problems = await anyio.to_thread.run_sync(list, schema_problems.stored_secrets(new, stored))
        roles = role_checks.Check(ctx, access, prefix, values)
        if not problems and (request.sections or (prefix in space.owned.sections and not request.partial)):
            schema = change.resulting(space.owned, prefix)
            checked, outcome = await _check_sites(ctx, caller, request, prefix, values, schema)
            return checked if checked.problems else await roles.add_to(checked, outcome)
        if folders and not problems:
            is_complete = not request.partial and not prefix.startswith(tuple(space.owned.sections))
            find = functools.partial(schema_problems.of_folder, folders, prefix, values, is_complete=is_complete)
            problems = await long_work.run(find)
        checked = kv.Checked(problems=tuple(kv.SchemaProblem(key=key, message=message) for key, message in problems))
        return checked if request.partial else await roles.add_to(checked)


async def _check_sites(
    ctx: context.RequestContext,
    caller: context.Caller,
    request: kv.Check,
    folder: bytes,
    values: dict[bytes, bytes],
    schema: owned_folders.Schema | None,
) -> tuple[kv.Checked, evaluation.Outcome]:
    """Check the values that each site would have, because the base of a folder with sections may be incomplete."""
    if request.sections and (request.partial or site_changes.parse_folder(request.sections, folder) != folder):
        raise errors.UsageError("a check with `sections` must have all keys of the same folder")
    writes: list[commands.Operation] = [commands.delete_prefix(folder)]
    writes += (commands.Put(key, value) for key, value in values.items())
    assert ctx.kv is not None, "the leader always has a keyspace"
    items = sections.complete(request.sections, ctx.kv.owned.sections_of(folder)) if request.sections else None
    outcome = await site_changes.evaluate_write(ctx, folder, writes, schema, items)
    if items is not None:
        await ctx.kv.usage.catch_up(ctx.kv.history.written)
    history = ctx.kv.history.sections.copy(keys.folder_record(keys.KV_SECTIONS, folder))

    def describe() -> kv.Checked:
        if not outcome.rejections and outcome.most_table_bytes > limits.KV_SITE_TABLE_BYTES:
            site_changes.table_writes(folder, outcome.table, outcome.next_table)  # a dry run must fail at the limit too
        stored, wanted = outcome.before.sections, outcome.after.sections
        authors = edits.find_overwritten(history, caller.name, stored, wanted)
        undone = tuple(edits.find_undone(history, authors, stored, wanted))
        effect = msgspec.structs.replace(effects.describe(outcome, authors), undone=undone or msgspec.UNSET)
        return kv.Checked(problems=tuple(effects.rejections(outcome)), sites=effect)

    return await long_work.run(describe), outcome


async def list_schemas(
    ctx: context.RequestContext, caller: context.Caller, request: kv.ReadSchemas
) -> kv.FolderSchemas:
    """Return the schemas at, above and below a prefix. Raises `NotAllowedError` unless the caller may read it. Of a
    folder that the caller cannot read in full, the schema has only the rules for the prefix.
    """
    access = operations.Access(ctx, caller)
    key, space = access.prefix(request.key, "", writes=False), access.space
    await space.load_schemas()
    texts = [(one.prefix, one.text, True) for one in space.owned.overlapping(key)]
    written = (prefix for prefix in space.schemas.prefixes if owned_folders.overlap(key, prefix))
    texts += ((prefix, msgspec.json.encode(space.schemas.written(prefix)), False) for prefix in written)
    readable, found = access.rights.prefixes(writes=False), []
    for prefix, whole, owned in texts:
        is_whole = prefix.startswith((key, *readable))
        text = whole if is_whole else await anyio.to_thread.run_sync(_excerpt, whole, key.removeprefix(prefix))
        has_sections = (owned and prefix in space.owned.sections) or msgspec.UNSET
        staged = last.change.state if owned and (last := space.owned.staged.get(prefix)) else msgspec.UNSET
        name = prefix.decode()
        found.append(
            kv.FolderSchema(prefix=name, text=text.decode(), owned=owned, has_sections=has_sections, staged=staged)
        )
    access.charge(sum(len(one.text) for one in found) // operations.EVENT_BYTES)
    return kv.FolderSchemas(
        schemas=tuple(found),
        is_frozen=surveys.is_system_frozen(ctx) or msgspec.UNSET,
        has_roles=bool(role_checks.find_roles(ctx, key)) or msgspec.UNSET,
    )


def _excerpt(text: bytes, prefix: bytes) -> bytes:
    shape = checking.Checker(b"", msgspec.json.decode(text)).shape
    return msgspec.json.encode(excerpts.excerpt(shape, prefix.decode(errors="replace")))
