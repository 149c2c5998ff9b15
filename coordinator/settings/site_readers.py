"""Finds the folders of a site, and the readers that do not get the values which the sections give their site."""

import msgspec

from coordinator.keys import site_changes
from coordinator.keyspace import owned_folders
from coordinator.keyspace.sites import effects
from coordinator.request import context
from tiercast import errors
from tiercast.api import readers, site_values
from tiercast_core import names


def misses_own_values(ctx: context.RequestContext, ack: readers.Ack) -> bool:
    """Return whether a client of the coordinator, which reads the base, runs at a site that has its own values."""
    if not ack.site or ctx.kv is None:
        return False
    owned, prefix, site = ctx.kv.owned, ack.prefix.encode(), names.SiteName(ack.site)
    return any(
        site in owned.table_of(folder).rows and owned.table_of(folder).has_own_values(site, prefix[len(folder) :])
        for folder in owned.sections
        if owned_folders.overlap(folder, prefix)
    )


def list_folders(ctx: context.RequestContext, site: str, prefix: bytes) -> tuple[str, ...]:
    """Return the owned folders under a prefix that a site gets, and the published folders that contain none."""
    if ctx.kv is None or ctx.kv.publisher is None:
        return ()
    published = ctx.kv.publisher.sites().get(names.SiteName(site), ())
    owned = [one for one in ctx.kv.owned.prefixes if one.startswith(published)]
    others = [one for one in published if one.endswith(b"/") and not any(own.startswith(one) for own in owned)]
    return tuple(sorted(one.decode() for one in (*owned, *others) if one.startswith(prefix)))


async def find_invalid_sites(
    ctx: context.RequestContext, prefix: bytes, readable: tuple[bytes, ...]
) -> dict[str, tuple[site_values.InvalidSites, ...]]:
    """Return the invalid sites of each folder that overlaps a prefix, with their problems if it is `readable`."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    await ctx.kv.load_schemas()
    found = {}
    for folder in [one for one in ctx.kv.owned.sections if owned_folders.overlap(one, prefix)]:
        audience, invalid = site_changes.audience(ctx, folder), ctx.kv.owned.table_of(folder).invalid_sites
        sites = {name: audience.sites[name] for name in invalid if name in audience.sites}
        if not (sites and audience.is_published):
            continue
        try:
            groups = effects.invalid_sites(
                await site_changes.evaluate_stored(ctx, folder, audience._replace(sites=sites))
            )
        except errors.TooLargeError as error:
            groups = (site_values.InvalidSites(sites=tuple(sites), has_values=False, problems=(error.message,)),)
        is_whole = folder.startswith(readable)
        found[folder.decode()] = tuple(one if is_whole else msgspec.structs.replace(one, problems=()) for one in groups)
    return found
