"""Decides which artifacts a site may download: those that a stored revision names for it, and releases of Tiercast.

Every stored revision counts, because a site may still run an old one while it is frozen or waits for a window.
"""

import collections

import anyio
import anyio.to_thread

from coordinator.releases.artifacts import catalogue
from coordinator.request import context
from tiercast_core import names
from tiercast_core.document import artifact_references, expansion, model, release_labels, topology


class ArtifactConsumers:
    """The sites and servers for which one document names each artifact."""

    def __init__(self, document: model.Document) -> None:
        self._releases = {one.digest for one in release_labels.of_document(document).references}
        self._sites: dict[str, set[str]] = collections.defaultdict(set)
        self._servers: dict[str, set[str]] = collections.defaultdict(set)
        expanded, places = expansion.expand(document), topology.site_by_server(document)
        for server in places:
            for placed in expanded.by_server.get(server, ()):
                for reference in artifact_references.from_params(placed.type, placed.params):
                    self._sites[reference.digest] |= _site_names(document, places[server])
                    self._servers[reference.digest].add(server)

    def is_used_at_site(self, digest: str, active: model.Document, site: names.SiteName) -> bool:
        """Return whether the artifact is named for a site, or for a server that the active document places there."""
        if digest in self._releases or not _site_names(active, site).isdisjoint(self._sites.get(digest, ())):
            return True
        return not self._servers.get(digest, set()).isdisjoint(topology.servers_of(active, site))


def _site_names(document: model.Document, site: names.SiteName) -> set[str]:
    return {site, *(document.sites[site].former if site in document.sites else ())}


class _Cache:
    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.by_digest: dict[names.Digest, ArtifactConsumers | None] = {}


async def may_download(ctx: context.RequestContext, site: names.SiteName, digest: str) -> bool:
    """Return whether a site may download an artifact."""
    if any(one.is_release and one.digest == digest for one in catalogue.from_context(ctx).records.values()):
        return True
    cache, records = ctx.component(_Cache), dict(ctx.state.records)
    async with cache.lock:
        for pruned in cache.by_digest.keys() - {record.digest for record in records.values()}:
            del cache.by_digest[pruned]
    for revision in sorted(records, reverse=True):
        if await is_named(ctx, revision, site, digest):
            return True
    return False


async def is_named(ctx: context.RequestContext, revision: int, site: names.SiteName, digest: str) -> bool:
    """Return whether a revision is stored and names an artifact for a site."""
    cache, record = ctx.component(_Cache), ctx.state.records.get(revision)
    if record is None:
        return False
    if record.digest not in cache.by_digest:
        async with cache.lock:
            if record.digest not in cache.by_digest:
                cache.by_digest[record.digest] = await _load_consumers(ctx, revision)
    users = cache.by_digest[record.digest]
    return users is not None and users.is_used_at_site(digest, ctx.state.document, site)


def is_active(ctx: context.RequestContext, site: names.SiteName, digest: str) -> bool:
    """Return whether the active revision names an artifact for a site."""
    if (release := release_labels.current(ctx.state.document)) is not None and release.digest == digest:
        return True
    servers = topology.servers_of(ctx.state.document, site)
    used = (one for server in servers for one in artifact_references.on_server(ctx.state.expanded, server).values())
    return any(reference.digest == digest for references in used for reference in references)


async def _load_consumers(ctx: context.RequestContext, revision: int) -> ArtifactConsumers | None:
    body = await ctx.body(revision) or b""
    if not (artifact_references.may_be_in(body) or release_labels.may_be_in(body)):
        return None
    return await anyio.to_thread.run_sync(ArtifactConsumers, await ctx.decode_document(body))
