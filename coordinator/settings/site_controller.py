"""Keeps the site tables current when something other than a guarded transaction changes what a site should have: a new,
renamed or relabelled site, or a plain write that makes an invalid site valid.
"""

from typing import Final

import anyio.to_thread

from coordinator.keys import site_changes
from coordinator.keyspace import transactions
from coordinator.keyspace.sites import resolution, sections
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast_core.document import upward_keys
from tiercast_core.host import logs
from tiercast_core.propagation.keys import site_table

RECHECK_S: Final = 1.0  # between two checks for plain writes, while a folder has an invalid site

_LOG = logs.Log("mic")


class Progress:
    """What this leader has found in its last pass over each folder."""

    def __init__(self) -> None:
        self.causes: dict[bytes, tuple[object, ...]] = {}
        self.failures: dict[bytes, str] = {}
        """Why a folder's table cannot follow the document."""


async def reconcile(ctx: context.RequestContext) -> float | None:
    if (space := ctx.kv) is None:
        return None
    await space.load_schemas()
    progress, folders = ctx.component(Progress), list(space.owned.sections)
    for folder in progress.causes.keys() - folders:
        del progress.causes[folder]
        progress.failures.pop(folder, None)
    for folder in folders:
        if (causes := _causes(ctx, space, folder)) != progress.causes.get(folder):
            failure = await _rewrite(ctx, space, folder) if _is_outdated(ctx, space, folder) else ""
            progress.causes[folder] = causes
            if failure != progress.failures.get(folder, ""):
                progress.failures[folder] = failure
                ctx.views_changed()
    is_waiting = any(space.owned.table_of(one).invalid_sites or progress.failures.get(one) for one in folders)
    return RECHECK_S if is_waiting else None


def _causes(ctx: context.RequestContext, space: transactions.Keyspace, folder: bytes) -> tuple[object, ...]:
    """Return something that differs whenever another pass could have another result."""
    table = space.owned.table_of(folder)
    is_waiting = table.invalid_sites or ctx.component(Progress).failures.get(folder)
    return site_changes.audience(ctx, folder), table, space.schemas, is_waiting and space.owned.last_writes.get(folder)


def _is_outdated(ctx: context.RequestContext, space: transactions.Keyspace, folder: bytes) -> bool:
    table, own = space.owned.table_of(folder), space.owned.sections_of(folder)
    matching = own.matching_by_site(site_changes.audience(ctx, folder).sites)
    if len(table.rows) == len(matching) and table.current_selectors == matching:
        return False
    return bool(table.invalid_sites) or {site: row.selectors for site, row in table.rows.items()} != matching


async def _rewrite(ctx: context.RequestContext, space: transactions.Keyspace, folder: bytes) -> str:
    """Bring a folder's table up to date. If the folder exceeds a limit, withhold it from the new sites, so that they
    get their other keys, and return the reason.
    """
    async with space.hold(folder) as commit_held:
        sites, failure = site_changes.audience(ctx, folder), ""
        try:
            outcome = await site_changes.evaluate_stored(ctx, folder, sites)
            writes = await anyio.to_thread.run_sync(site_changes.record_writes, outcome)
        except errors.TooLargeError as error:
            _LOG.warning(
                "cannot update the values by site", folder=upward_keys.format_key(folder), reason=error.message
            )
            writes, failure = _withhold_from_new_sites(space.owned.table_of(folder), folder, sites), error.message
        if writes and not (await commit_held(transactions.Branches(success=tuple(writes)), "")).succeeded:
            raise errors.ConflictError(f"{upward_keys.format_key(folder)} has changed during the update of its sites")
    if writes:
        ctx.views_changed()
    return failure


def _withhold_from_new_sites(
    table: site_table.Table, folder: bytes, sites: sections.Audience
) -> list[commands.Operation]:
    """The limit of a table leaves room for these rows."""
    base = sections.Base(folder, ())
    new = dict.fromkeys(sites.sites.keys() - table.rows.keys(), resolution.keep(table, site_table.WITHHELD, base, base))
    data = site_table.encode(resolution.resolve(table, base, base, new, is_closed=True))
    return [commands.put(keys.folder_record(keys.KV_SITE_TABLES, folder), data)] if new else []
