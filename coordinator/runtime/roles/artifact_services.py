"""Runs the artifact service of a coordinator, which fetches missing artifacts, stores equal files once, and deletes
the artifacts that are no longer needed.
"""

import functools
import pathlib
import shutil
from collections.abc import Callable, Mapping

import anyio
import anyio.to_thread

from coordinator.releases.artifacts import catalogue, site_access, urgency
from coordinator.releases.backup import export
from coordinator.request import context as request_context
from coordinator.runtime import artifact_services, server_state
from coordinator.runtime.store import copies
from coordinator.store import port
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names, role
from tiercast_core.artifacts import admission, store, worker
from tiercast_core.document import bandwidth, expansion, topology
from tiercast_core.hop import site_lines
from tiercast_core.hop.artifacts import download, replication, service
from tiercast_core.host import logs
from tiercast_core.propagation import mirror, site_reader
from tiercast_core.propagation.parent import authorization
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import pacing

SYNC_S = 5.0
REMOVED_S = 10.0  # removed content may be in the middle of being uploaded again
UNNAMED_S = 7 * 24 * 3600.0  # left by a failed upload, or newer than a restored store
SHARE_RETRY_S = 600.0  # a failed attempt may have read many files

_LOG = logs.Log("artifacts")


def _document(context: role.Context) -> expansion.Expanded | None:
    view = context.view()
    return authorization.ExpandedDocumentCache().read(view.digest, view.body or None)


class CoordinatorArtifacts:
    """The artifact service of a coordinator. The leader and the standbys all keep and serve every artifact."""

    def __init__(
        self,
        context: role.Context,
        local_state: server_state.ServerState,
        leader: Callable[[], request_context.RequestContext | None],
        moving: copies.CopyServer,
    ) -> None:
        """Create the artifact service. `leader` returns the request context if this coordinator is the leader, and
        None otherwise. `moving` is the service that sends copies of the store to new members during a store move.
        """
        self._context, self._local_state, self._leader = context, local_state, leader
        self._known = local_state.content
        self._share_at = 0.0
        self._uplink: tuple[expansion.Expanded | None, float | None] = None, None
        self._client_terms: dict[tuple[names.ServerName, names.SiteName], service.DownloadTerms] = {}
        self._terms_document: expansion.Expanded | None = None
        self.artifact_cache = artifact_services.create(
            context,
            local_state,
            settings.ServerDirectoryLayout(context.server_directory).artifacts,
            self._download_route,
        )
        policy = service.Policy(
            self._newest_content,
            self._cached_download_terms,
            serves_unassigned=lambda one: moving.progress_of(one) is not None,
            serves_site=self._site_may_download,
            rank=self._download_priority,
            uplink_bytes_per_s=self._uplink_bytes_per_s,
            uplink=lambda: None if (ctx := leader()) is None else ctx.component(pacing.SharedUplinkSchedule),
            lines=lambda: None if (ctx := leader()) is None else ctx.component(site_lines.SiteBudgets),
            is_urgent=self._is_urgent,
        )
        self.service = service.Service(self.artifact_cache, policy)
        moving.artifacts = self._artifacts_to_copy

    def _artifacts_to_copy(self) -> tuple[tuple[str, str], ...]:
        """Return the digests and names of the artifacts that a new coordinator server must copy from this server
        during a store move.
        """
        ctx = self._leader()
        stored = () if ctx is None else catalogue.from_context(ctx).stored_records
        return tuple((one.digest, one.name) for one in stored if self.artifact_cache.store.has(one.digest))

    async def _newest_content(self) -> mirror.Content:
        if (ctx := self._leader()) is not None:
            self._known = ctx.state.content
        else:
            self._known = (await anyio.to_thread.run_sync(server_state.load_for_role, self._context)).content
        return self._known

    def _document(self, site: names.SiteName | None = None) -> expansion.Expanded | None:
        """Return a document that contains at least the coordinators and `site`."""
        if (ctx := self._leader()) is not None:
            return ctx.state.expanded
        body = self._context.view().body
        return site_reader.read(body, site_reader.NO_SERVER, site) if body else None

    def _coordinators(self) -> tuple[topology.Parent, ...]:
        document = self._document()
        return () if document is None else topology.master_site_coordinators(document)

    def _download_route(self) -> download.ArtifactSources:
        ctx = self._leader()
        others = [(one.address, one.port) for one in self._coordinators() if one.server != self._context.server]
        return download.ArtifactSources(
            artifact_services.own_admission(self._known if ctx is None else ctx.state.content, self._local_state),
            others,
        )

    def _cached_download_terms(self, client: objects.Admission) -> service.DownloadTerms:
        """Every chunk asks, so the terms are kept for as long as the document stays the same."""
        document, key = self._document(client.site), (client.name, client.site)
        if document is not self._terms_document:
            self._terms_document, self._client_terms = document, {}
        if key not in self._client_terms:
            self._client_terms[key] = self._compute_download_terms(document, client)
        return self._client_terms[key]

    def _compute_download_terms(
        self, document: expansion.Expanded | None, client: objects.Admission
    ) -> service.DownloadTerms:
        is_remote = client.site != self._context.site
        return service.DownloadTerms(
            bandwidth.bytes_per_s(document.document, client.site) if document is not None and is_remote else None,
            may_replicate=any(one.server == client.name for one in self._coordinators()),
            uses_uplink=is_remote,
        )

    def _uplink_bytes_per_s(self) -> float | None:
        document = self._document(self._context.site)
        if document is not self._uplink[0]:  # every chunk asks
            self._uplink = (
                document,
                None if document is None else bandwidth.uplink_bytes_per_s(document.document),
            )
        return self._uplink[1]

    def _download_priority(self, client: objects.Admission, digest: str) -> admission.Rank:
        """Return how soon a site needs an artifact. A standby does not follow rollouts, and treats all sites alike."""
        ctx = self._leader()
        return admission.Rank() if ctx is None else urgency.rank(ctx, client.site, digest)

    async def _is_urgent(self, client: objects.Admission, digest: str) -> bool:
        ctx = self._leader()
        return ctx is not None and await urgency.is_urgent(ctx, client.site, digest)

    async def _site_may_download(self, client: objects.Admission, digest: str) -> bool:
        """Return whether a site may download an artifact. A standby knows only the revision that it runs."""
        if (ctx := self._leader()) is not None:
            return await site_access.may_download(ctx, client.site, digest)
        return digest in artifact_services.pinned_digests(self._document(client.site), client.site)

    async def run_sync_loop(self, names_store: port.Store) -> None:
        """Keep this server's artifacts in line with the artifact list in the store, until cancelled. Missing
        artifacts are fetched, and artifacts that were removed from the list are deleted.
        """
        while True:
            await anyio.sleep(SYNC_S)
            if (ctx := self._leader()) is None:  # its backups have ended with its leadership
                shutil.rmtree(pathlib.Path(self._context.server_directory, export.DIRECTORY), ignore_errors=True)
            try:
                records = (
                    await catalogue.read(names_store) if ctx is None else dict(catalogue.from_context(ctx).records)
                )
            except errors.TiercastError as error:
                _LOG.debug("cannot read the list of artifacts", reason=error.message)
                continue
            in_backups = frozenset() if ctx is None else export.needed_artifacts(ctx)
            await self.artifact_cache.remove_unused(functools.partial(self._unused_digests, records, in_backups))
            stored = sorted((one for one in records.values() if not one.removed), key=lambda one: one.created)
            await replication.fetch_missing(self.artifact_cache, [(one.digest, one.name) for one in stored])
            await self._deduplicate()

    async def _deduplicate(self) -> None:
        """Replace the copies in new artifacts with links. No artifact is removed in that time, because `run_sync_loop`
        waits.
        """
        unshared = await anyio.to_thread.run_sync(self.artifact_cache.store.unshared_digests)
        if unshared and self._context.clock.monotonic() >= self._share_at:
            job = self.artifact_cache.start("share", lambda _job: self.artifact_cache.perform(worker.Task("share", "")))
            await job.wait()
            if job.error is not None:
                self._share_at = self._context.clock.monotonic() + SHARE_RETRY_S

    def _unused_digests(
        self,
        records: Mapping[str, catalogue.Record],
        in_backups: frozenset[str],
        local_artifacts: tuple[store.StoredArtifact, ...],
    ) -> list[str]:
        needed = in_backups.union(one.digest for one in records.values() if not one.removed)
        listed, now = {one.digest for one in records.values()}, self._context.clock.wall()
        unused = [
            one.digest
            for one in local_artifacts
            if one.digest not in needed and now - one.used_at > (REMOVED_S if one.digest in listed else UNNAMED_S)
        ]
        return sorted(set(unused) - artifact_services.pinned_digests(_document(self._context))) if unused else []
