"""Runs the artifact cache of a site relay, which fetches missing artifacts and deletes those that are no
longer needed.
"""

import functools
import pathlib
from collections.abc import Callable

import anyio
import anyio.to_thread
import msgspec

from coordinator.runtime import artifact_services, server_state
from tiercast import errors
from tiercast_core import names, role
from tiercast_core.artifacts import pack, retention, store
from tiercast_core.document import artifact_references, release_labels
from tiercast_core.hop.artifacts import download, service
from tiercast_core.propagation import holdings, mirror, needs, site_reader
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.protocol import events, objects

TIDY_S = 60.0


class RelayArtifacts:
    """The artifact cache of a site relay. The cache fetches artifacts from the coordinator when the site's servers
    request them.
    """

    def __init__(
        self,
        context: role.Context,
        local_state: server_state.ServerState,
        content: Callable[[], mirror.Content],
        parent: Callable[[], events.Parent | None],
        body: Callable[[names.Digest], bytes | None],
    ) -> None:
        self._body = body
        self._pinned: dict[names.Digest, set[str]] = {}
        self._context, self._local_state, self._content, self._parent = context, local_state, content, parent
        self.artifact_cache = artifact_services.create(
            context, local_state, pathlib.Path(context.state_directory, store.RELAY_FOLDER), self._route
        )
        self.service = service.Service(
            self.artifact_cache,
            service.Policy(self._newest_content, fetches_on_demand=True, serves_site=self._is_own_site),
        )
        context.background(self._remove_unused)

    async def _newest_content(self) -> mirror.Content:
        return self._content()

    async def _is_own_site(self, client: objects.Admission, _digest: str) -> bool:
        """Serve only the relay's own site. The coordinator decides what reaches the relay's cache."""
        own = self._content().admissions.get(self._local_state.identity.server_id)
        return client.site == self._context.site or (own is not None and client.site == own.content.site)

    def _route(self) -> download.ArtifactSources:
        coordinators = server_state.coordinator_addresses(self._local_state, self._context.view().body)
        order = parent_search.order_stream_parents(coordinators, (), self._parent())
        return download.ArtifactSources(
            artifact_services.own_admission(self._content(), self._local_state), *order, is_relay=True
        )

    async def digests(self) -> tuple[str, ...]:
        """Return the digests of the intact artifacts in the cache."""
        cached = await anyio.to_thread.run_sync(self.artifact_cache.store.list_artifacts)
        return tuple(one.digest for one in cached if self.artifact_cache.store.has(one.digest))

    async def read(self, request: holdings.ReadArtifact) -> holdings.ArtifactChunk:
        """Return one chunk of a packed artifact to a coordinator that has lost it. Raises `NotFoundError` if the
        cache has no intact copy.
        """
        if request.offset == 0 and not await self.artifact_cache.wait_for_pack(request.digest, service.WAITING_S):
            if not self.artifact_cache.store.has(request.digest):
                raise errors.NotFoundError("the site relay has no intact copy of the artifact")
            return holdings.ArtifactChunk()
        path = self.artifact_cache.store.pack(request.digest)
        return holdings.ArtifactChunk(
            *await anyio.to_thread.run_sync(pack.read_range, path, request.offset, request.length)
        )

    async def _remove_unused(self) -> None:
        while True:
            await anyio.sleep(TIDY_S)
            if self.artifact_cache.store.root.is_dir():
                pinned, now = await self._needed_digests(), self._context.clock.wall()
                await self.artifact_cache.remove_unused(
                    functools.partial(retention.unused_at_relay, pinned=pinned, now=now)
                )

    async def _needed_digests(self) -> set[str]:
        """Return the digests of the artifacts in the revisions that the site's servers may have to run."""
        view, target, pinned = self._context.view(), self._content().target, {}
        for digest in {view.digest} if target is None else needs.revisions(target.content, view.digest):
            body = view.body if digest == view.digest else self._body(digest)
            if digest in self._pinned:
                pinned[digest] = self._pinned[digest]
            elif body and (artifact_references.may_be_in(body) or release_labels.may_be_in(body)):
                pinned[digest] = await anyio.to_thread.run_sync(_artifact_digests_in, body, self._context.site)
        self._pinned = pinned
        return set().union(*pinned.values())


def _artifact_digests_in(body: bytes, site: names.SiteName) -> set[str]:
    try:
        return artifact_services.pinned_digests(site_reader.read(body, site_reader.NO_SERVER, site), site)
    except (
        msgspec.MsgspecError,
        ValueError,
    ):  # a relay also serves documents that only a newer version can read
        return set()
