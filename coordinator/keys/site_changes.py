"""Reads what `keyspace.sites.evaluation` needs for one folder, and turns its outcome into operations on the store."""

import functools
from collections.abc import Iterable, Sequence

import anyio.to_thread

from coordinator.keyspace import folder_keys, key_access, owned_folders, transactions
from coordinator.keyspace.sites import evaluation, sections
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import site_values
from tiercast.common import limits
from tiercast_core.document import model, published_keys, upward_keys
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import site_table
from tiercast_core.support import long_work


class _Audiences:
    """The sites of each folder under the active document."""

    def __init__(self) -> None:
        self.document: model.Document | None = None
        self.by_folder: dict[bytes, sections.Audience] = {}
        self.published: set[bytes] = set()


def _follow_document(ctx: context.RequestContext) -> _Audiences:
    if (known := ctx.component(_Audiences)).document is not (document := ctx.state.document):
        known.document, known.by_folder = document, {}
        known.published = set[bytes]().union(*published_keys.by_site(document).values())
    return known


def is_published(ctx: context.RequestContext, selected: Sequence[tuple[bytes, bool]]) -> bool:
    """Return whether any site gets one of some keys, each of which comes with whether it stands for a prefix."""
    return any(owned_folders.touches(selected, one) for one in _follow_document(ctx).published)


def audience(ctx: context.RequestContext, folder: bytes) -> sections.Audience:
    """Return the sites of a folder. The result is the same object until the document changes."""
    known = _follow_document(ctx)
    if len(known.by_folder) > limits.KV_OWNED_FOLDERS:
        known.by_folder = {}
    if folder not in known.by_folder:
        known.by_folder[folder] = sections.find_audience(ctx.state.document, folder)
    return known.by_folder[folder]


def parse_folder(request: site_values.SectionsChange, within: bytes) -> bytes:
    """Return the folder whose sections a request changes. Raises `UsageError` unless it has the prefix `within`."""
    folder = key_access.full_prefix(key_access.decode_text(request.prefix, ""))
    if not folder.startswith(within) or not folder.endswith(b"/"):
        raise errors.UsageError(f"the folder of the sections must lie within {upward_keys.format_key(within)}")
    key_access.full_key(keys.folder_record(keys.KV_SITE_TABLES, folder))
    return folder


async def checkers(
    document: checking.Schemas, folder: bytes, schema: owned_folders.Schema | None
) -> list[checking.Checker]:
    """Return the document's schemas for any key of a folder, and the folder's own one."""
    written = [document.folder(one) for one in document.prefixes if owned_folders.overlap(one, folder)]
    return written if schema is None else [*written, await schema.prepare()]


async def read_content(space: transactions.Keyspace, folder: bytes) -> tuple[evaluation.FolderState, site_table.Table]:
    """Return what is stored in a folder. Its parts belong together only while the folder is held."""
    entries = map(folder_keys.to_entry, await folder_keys.read_checked(space.store, folder))
    own = await checkers(space.schemas, folder, space.owned.schemas.get(folder))
    content = evaluation.FolderState(sections.Base(folder, entries), space.owned.sections_of(folder), own)
    return content, space.owned.table_of(folder)


async def read_written(
    ctx: context.RequestContext, space: transactions.Keyspace, folder: bytes
) -> tuple[evaluation.FolderState, site_table.Table]:
    """Like `read_content`, but a site that a deferred change holds has the values that have been written for it."""
    content, table = await read_content(space, folder)
    if (stored := space.owned.staged.get(folder)) is None or not stored.is_held:
        return content, table

    def release(sites: sections.Audience) -> site_table.Table:
        released = evaluation.evaluate(sites, table, content, content, is_return=True).next_table
        return table if released is table else site_table.decode(site_table.encode(released), stored.revision)

    return content, await long_work.run(release, audience(ctx, folder))


async def evaluate_write(
    ctx: context.RequestContext,
    folder: bytes,
    operations: Sequence[commands.Operation],
    schema: owned_folders.Schema | None,
    items: Sequence[site_values.NewSection] | None,
    *,
    is_return: bool = False,
) -> evaluation.Outcome:
    """Evaluate some operations, after which the folder has this schema, and these sections unless they are None.
    Raises `UsageError` if sections would be left without a schema, and the errors of `sections.parse` and
    `evaluate`.
    """
    assert ctx.kv is not None, "the leader always has a keyspace"
    stored = ctx.kv.owned.sections_of(folder)
    own = stored if items is None else await anyio.to_thread.run_sync(sections.parse, folder, items, stored)
    if own and schema is None:
        raise _unowned_error(folder, has_sections=bool(stored))
    before, table = await read_content(ctx.kv, folder)
    base = sections.Base(folder, folder_keys.after(folder, before.base.entries.values(), operations))
    after = evaluation.FolderState(base, own, await checkers(ctx.kv.schemas, folder, schema))
    evaluate = functools.partial(evaluation.evaluate, is_return=is_return)
    return await long_work.run(evaluate, audience(ctx, folder), table, before, after)


async def evaluate_stored(ctx: context.RequestContext, folder: bytes, sites: sections.Audience) -> evaluation.Outcome:
    """Evaluate a folder as it is stored, for these sites."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    content, table = await read_content(ctx.kv, folder)
    return await long_work.run(evaluation.evaluate, sites, table, content, content)


def _unowned_error(folder: bytes, *, has_sections: bool) -> errors.UsageError:
    shown = upward_keys.format_key(folder)
    if has_sections:
        return errors.UsageError(
            f"{shown} has values by site, so it must keep its schema",
            hint="to remove the sections too, give --sites a file that contains only {}",
        )
    return errors.UsageError(
        f"{shown} has no schema of its own, so it cannot have values by site",
        hint="add --schema, or name the whole folder that has the schema",
    )


def record_writes(outcome: evaluation.Outcome) -> list[commands.Operation]:
    """Return the operations that store the sections and the table, as far as they change. Call it in a thread."""
    folder, old, new = outcome.after.base.folder, outcome.before.sections, outcome.after.sections
    writes = [_write(keys.KV_SECTIONS, folder, new.text)] if new.changes_from(old) else []
    return [*writes, *table_writes(folder, outcome.table, outcome.next_table)]


def table_writes(folder: bytes, old: site_table.Table, new: site_table.Table) -> Iterable[commands.Operation]:
    """Return the operation that replaces a table, if one is needed. Raises `TooLargeError`."""
    if new is old:
        return ()
    data = site_table.encode(new) if new.rows or new.is_closed else b""
    if len(data) > limits.KV_SITE_TABLE_BYTES:
        raise errors.TooLargeError(
            f"the sites of {upward_keys.format_key(folder)} differ in too many values: {len(data)} bytes (limit "
            f"{limits.KV_SITE_TABLE_BYTES})",
            hint="move the values that most sites have to the base, or split the folder",
        )
    return (_write(keys.KV_SITE_TABLES, folder, data),)


def _write(kind: bytes, folder: bytes, data: bytes) -> commands.Operation:
    key = keys.folder_record(kind, folder)
    return commands.put(key, data) if data else commands.delete(key)
