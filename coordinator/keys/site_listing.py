"""Shows the sections of an owned folder, where its keys differ, and the values that one site has."""

import collections
import itertools
from collections.abc import Iterator
from typing import Any

import msgspec

from coordinator.keys import delivery, operations, site_changes
from coordinator.keyspace import key_access
from coordinator.keyspace.sites import effects, evaluation, resolution, sections
from coordinator.request import context
from coordinator.store import port
from tiercast import errors
from tiercast.api import findings, site_values
from tiercast.common import key_names
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.propagation.keys import site_table
from tiercast_core.support import long_work


async def read(
    ctx: context.RequestContext, caller: context.Caller, request: site_values.ReadSites
) -> site_values.FolderSites:
    """Raises `NotAllowedError` unless the caller may read the whole folder, and `NotFoundError` if the key is not in an
    owned folder or the site does not get that folder.
    """
    access = operations.Access(ctx, caller)
    space, site = access.space, names.SiteName(request.site)
    folder = await find_folder(ctx, access, access.prefix(request.key, "", writes=False), site)
    audience = site_changes.audience(ctx, folder)
    async with space.hold(folder):  # the keys and the table must belong to one revision
        revision = (await space.store.scan(folder, limit=1)).revision
        content, table = await site_changes.read_written(ctx, space, folder)
    access.charge(len(content.base.entries) + len(table.cells))
    if site:
        audience = audience._replace(sites={site: audience.sites[site]})
    offline = delivery.find_offline_sites(ctx, folder, set(audience.sites), revision) if audience.is_published else ()

    def describe() -> site_values.FolderSites:
        invalid = (
            effects.invalid_sites(evaluation.evaluate(audience, table, content, content)) if content.sections else ()
        )
        return site_values.FolderSites(
            prefix=folder.decode(),
            revision=revision,
            sites=tuple(sorted(audience.sites)) if audience.is_published else (),
            sections=() if site else tuple(content.sections.by_selector.values()),
            differences=() if site else tuple(_differences(content, table)),
            values=tuple(list_values(content, table, table.row(site))) if site else (),
            invalid=invalid,
            offline=offline or msgspec.UNSET,
        )

    if site and table.is_closed and site not in table.rows:
        raise errors.NoCoordinatorError(f"the values of site {site} are still being computed", hint="try again shortly")
    return await long_work.run(describe)


async def find_folder(
    ctx: context.RequestContext, access: operations.Access, key: bytes, site: names.SiteName
) -> bytes:
    """Return the owned folder that contains a key. Raises the errors of `read`."""
    await access.space.load_schemas()
    if (schema := access.space.owned.covering(key) or access.space.owned.schemas.get(key + b"/")) is None:
        raise errors.NotFoundError(
            f"{upward_keys.format_key(key)} is not in an owned folder, so it has no values by site",
            hint="name a key or a prefix within a folder that has a schema of its own",
        )
    access.rights.check_read(schema.prefix)
    audience = site_changes.audience(ctx, schema.prefix)
    if site and not (audience.is_published and site in audience.sites):
        raise _unknown_site_error(ctx, schema.prefix, site)
    return schema.prefix


def _unknown_site_error(ctx: context.RequestContext, folder: bytes, site: str) -> errors.NotFoundError:
    if site in (known := ctx.state.document.sites):
        return errors.NotFoundError(
            f"{upward_keys.format_key(folder)} is not published to site {site}",
            hint="add the folder to `keys.publish` in the document",
        )
    hint = findings.suggest(site[:80], sorted(known), "run `tiercast sites` to list the sites")
    return errors.NotFoundError(f"there is no site {site[:80]!r}", hint=hint)


def _sources(content: evaluation.FolderState, table: site_table.Table, row: site_table.Row) -> sections.Overrides:
    """Return the overrides of a row, with the selector of each one that its sections still give."""
    own = resolution.overrides_of(table, row)
    merged = content.sections.merge(filter(content.sections.by_selector.__contains__, row.selectors), content.base)
    given = {name for name, _ in own.values.items() & merged.values.items()}
    given.update(name for name in merged.removed if name not in own.values)
    other = site_values.KEPT
    if row.state is site_table.State.STAGED:  # an override stays the site's own while its value changes
        other = site_values.STAGED
        given.update(name for name in merged.values if own.values.get(name) != content.base.values.get(name))
    sources = {name: merged.source(name) if name in given else other for name in (*own.removed, *own.values)}
    return own._replace(sources=sources)


def list_values(
    content: evaluation.FolderState, table: site_table.Table, row: site_table.Row
) -> Iterator[site_values.Value]:
    base, cells, own = content.base, table.cells_of(row), _sources(content, table, row)
    for name in sorted({*base.entries, *own.values}) if row.state is not site_table.State.WITHHELD else ():
        if key_names.is_type_marker(name):
            continue
        entry = site_table.visible(base.folder, name, row, cells.get(name), base.entries.get(name))
        key = (base.folder + name).decode(errors="backslashreplace")
        if entry is None:
            yield site_values.Value(key=key, value=None, section=own.source(name))
            continue
        item = key_access.to_api_item(port.KeyValue(b"", *msgspec.structs.astuple(entry)[1:]))
        section = own.sources[name] if name in own.values else ""
        yield site_values.Value(**dict[str, Any](msgspec.structs.asdict(item), key=key, section=section))


def _differences(content: evaluation.FolderState, table: site_table.Table) -> Iterator[site_values.Difference]:
    by_row = collections.defaultdict(list)
    found: dict[tuple[bytes, bytes | None, str], list[names.SiteName]] = collections.defaultdict(list)
    for site, row in table.rows.items():
        if row.state is not site_table.State.WITHHELD:
            by_row[row].append(site)
    for row, sites in by_row.items():
        own = _sources(content, table, row)
        for name in itertools.filterfalse(key_names.is_type_marker, {*own.values, *content.base.covered(own.removed)}):
            found[name, own.values.get(name), own.source(name)] += sites
    for (name, value, section), sites in sorted(found.items(), key=lambda item: (item[0][0], min(item[1]))):
        yield site_values.Difference(
            key=(content.base.folder + name).decode(errors="backslashreplace"),
            value=None if value is None else value.decode(errors="backslashreplace"),
            section=section,
            sites=tuple(sorted(sites)),
        )
