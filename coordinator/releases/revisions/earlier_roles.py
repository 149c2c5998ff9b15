"""Looks up the roles and sites that a change brings back, in the stored revisions and in `removed_names`.

The names in each revision are cached, so a change that adds only new names decodes no document.
"""

from collections.abc import Collection, Mapping

import anyio.to_thread
import msgspec

from coordinator.request import context, rollout_history
from coordinator.state import keys, records, removed_names
from tiercast_core import names
from tiercast_core.document import expansion, identities, model, standby
from tiercast_core.document.changes import data_sets, returning_data, site_renames

SEARCHED_BYTES = 32 * 1024 * 1024  # all stored revisions, unless the system has thousands of servers
_ENTRIES = msgspec.json.Decoder(dict[str, msgspec.Raw])
_MARK = f'"{expansion.IDENTITY}":'.encode()


class _Names(msgspec.Struct, frozen=True):
    """The names in one revision."""

    roles: frozenset[names.RoleName]
    sites: frozenset[names.SiteName]
    identities: Mapping[names.RoleName, names.RoleName]
    """The identities that differ from the names of their roles."""

    def has_identity(self, identity: names.RoleName) -> bool:
        return identity in self.roles or identity in self.identities.values()


class _Cache(dict[names.Digest, _Names]):
    """The names in each stored revision, by its digest."""


async def _revisions(ctx: context.RequestContext) -> dict[int, _Names]:
    """Return the names in the stored revisions, newest first."""
    cache, stored, result = ctx.component(_Cache), ctx.state.records, dict[int, _Names]()
    for digest in cache.keys() - {record.digest for record in stored.values()}:
        del cache[digest]
    newer = None
    for revision in sorted(stored, reverse=True)[: 2 + SEARCHED_BYTES // max(len(ctx.state.body), 1)]:
        if (found := cache.get(digest := stored[revision].digest)) is None:
            if (body := await ctx.body(revision)) is None:
                continue
            found = await anyio.to_thread.run_sync(_names, body)
            found = cache[digest] = newer if found == newer else found
        result[revision] = newer = found
    return result


def _names(body: bytes) -> _Names:
    sections = _ENTRIES.decode(body)
    role_names, site_names = (_ENTRIES.decode(sections.get(name, b"{}")) for name in ("roles", "sites"))
    roles = expansion.expand(model.decode_by_parts(body), referring=False).roles if _MARK in body else {}
    renamed = {name: one.identity for name, one in roles.items() if one.identity != name}
    return _Names(frozenset(map(names.RoleName, role_names)), frozenset(map(names.SiteName, site_names)), renamed)


async def history(ctx: context.RequestContext, document: model.Document) -> identities.History:
    """Return the identities that the roles of a new document have had."""
    active = ctx.state.document
    if active.roles.keys() == document.roles.keys():
        return identities.History()
    added, last = document.roles.keys() - active.roles.keys(), dict[names.RoleName, names.RoleName]()
    earlier: dict[names.RoleName, set[names.RoleName]] = {}
    for one in {id(one): one for one in (await _revisions(ctx)).values()}.values():
        last |= {name: one.identities.get(name, name) for name in added & one.roles if name not in last}
        for name, identity in one.identities.items():
            earlier.setdefault(name, set()).add(identity)
    if unknown := added - last.keys():
        removed = (await removed_names.load(ctx.store)).roles
        last |= {name: removed[name] for name in unknown & removed.keys()}
    return identities.History(last, earlier)


async def sites(
    ctx: context.RequestContext, added: Collection[names.SiteName]
) -> dict[names.SiteName, site_renames.EarlierSite]:
    """Return what the added sites were in the last revisions that had them."""
    result: dict[names.SiteName, site_renames.EarlierSite] = {}
    for revision, one in (await _revisions(ctx)).items():
        found = one.sites.intersection(added) - result.keys()
        if found and (document := await ctx.document(revision)) is not None:
            result |= {name: site_renames.EarlierSite.from_document(document, name) for name in found}
    removed = (await removed_names.load(ctx.store)).sites
    return {name: removed[name] for name in added if name in removed} | result


async def data_set_histories(
    ctx: context.RequestContext, target: model.Document
) -> tuple[returning_data.DataSetHistory, ...]:
    """Return what is known about the earlier copies of the data sets that a change starts."""
    active = ctx.state.expanded

    def find() -> list[list[expansion.PlacedRole]]:
        return data_sets.started_sets(active, expansion.expand(target))

    is_large = len(ctx.state.body) >= context.LARGE_BYTES or len(target.roles) > len(active.roles) + 100
    if not (started := await anyio.to_thread.run_sync(find) if is_large else find()):
        return ()
    revisions = {
        number: one
        for number, one in (await _revisions(ctx)).items()
        if number <= ctx.state.version.revision and not rollout_history.was_never_active(ctx, number)
    }
    copies, holders, result = _DataSetTracer(ctx, revisions), await _last_active_instances(ctx), []
    for members in started:
        instances = frozenset(standby.Instance(one.server, one.identity) for one in members if one.server)
        is_grouped = members[0].group or members[0].lease
        holder = holders.get(standby.identity_of(members[0]) if is_grouped else members[0].identity)
        if (last := await copies.last_instances(instances)) or holder is not None:
            result.append(returning_data.DataSetHistory(instances, last, holder))
    return tuple(result)


class _DataSetTracer:
    """Follows data sets through the stored revisions, and decodes each revision at most once."""

    def __init__(self, ctx: context.RequestContext, revisions: Mapping[int, _Names]) -> None:
        self._ctx, self._revisions = ctx, revisions
        self._distinct = list({id(one): one for one in revisions.values()}.values())
        self._decoded: dict[int, returning_data.Revision] = {}

    async def last_instances(self, instances: returning_data.Instances) -> returning_data.Instances:
        """Return the last instances of the data set to which `instances` belonged, or nothing if they have
        never run.
        """
        known = {id(one) for one in self._distinct if any(one.has_identity(it.role) for it in instances)}
        for first, one in self._revisions.items() if known else ():
            if id(one) in known and (ran := instances.intersection(await self._revision(first))):
                later = [await self._revision(n) for n in sorted(self._revisions) if n >= first]
                return returning_data.trace_last_copies(ran, later)
        return frozenset()

    async def _revision(self, number: int) -> returning_data.Revision:
        if number not in self._decoded:
            document = await self._ctx.document(number)
            self._decoded[number] = (
                {}
                if document is None
                else await anyio.to_thread.run_sync(data_sets.instances_by_member, expansion.expand(document))
            )
        return self._decoded[number]


async def _last_active_instances(ctx: context.RequestContext) -> dict[str, standby.Instance]:
    """Return the last active instance of each standby set, by the identity of the set."""
    return {
        item.key.removeprefix(prefix).decode(): records.HOLDER.decode(item.value).instance
        for prefix in (keys.LAST_ACTIVE, keys.ACTIVE)
        for item in (await ctx.store.scan(prefix)).items
    }
