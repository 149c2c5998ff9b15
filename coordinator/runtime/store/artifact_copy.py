"""Copies the artifacts to a server to which the store is moving. The move waits until the server has all of them."""

from collections.abc import Sequence

import anyio

from coordinator.runtime import server_state
from tiercast.common import clock, settings
from tiercast_core.artifacts import messages, store
from tiercast_core.hop.artifacts import artifact_cache, download, replication

POLL_INTERVAL_S = 0.1


class ArtifactCopy:
    """Copies the artifacts to one future coordinator server."""

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        local_state: server_state.ServerState,
        sources: Sequence[download.Address],
        local: str | None,
    ) -> None:
        own = local_state.content.admissions.get(local_state.identity.server_id)
        route = download.ArtifactSources(b"" if own is None else own.raw, sources)
        self._uplink = download.DownloadEnv(local_state.own, local, lambda: route, clock.SystemClock())
        self._store = store.Store(layout.artifacts)
        self._missing: Sequence[tuple[str, str]] = ()
        self._progress = ""

    @property
    def problem(self) -> str:
        """Return a progress message if some artifacts have not been copied yet, and an empty string otherwise."""
        return (
            f"the server is still copying the artifacts ({len(self._missing)} left{self._progress})"
            if self._missing
            else ""
        )

    def set_expected(self, artifacts: Sequence[tuple[str, str]]) -> None:
        """Set the artifacts that this server must copy from the coordinator, as pairs of digest and name."""
        self._missing = [(digest, name) for digest, name in artifacts if not self._store.has(digest)]

    async def run(self) -> None:
        """Keep fetching the missing artifacts until cancelled."""
        async with anyio.create_task_group() as tasks:
            artifacts = artifact_cache.ArtifactCache(self._store, self._uplink, tasks.start_soon)
            while True:
                await replication.fetch_missing(artifacts, self._missing, self._record_progress)
                self.set_expected(self._missing)
                await anyio.sleep(POLL_INTERVAL_S)

    def _record_progress(self, name: str, progress: messages.Progress) -> None:
        self.set_expected(self._missing)
        self._progress = f"; {name}: {progress.text}" if progress.text else ""
