"""Downloads the artifacts that this server's roles use, reports the progress, and removes unused versions.

An artifact is marked as verified only while a revision that the server may have to run uses it (see `needs`). The role
host starts a role with new parameters only after all of the role's artifacts are marked as verified. An older version
that was kept on disk is therefore verified again before a rollback uses it.
"""

import contextlib
import functools
import pathlib
from collections.abc import Callable, Iterable, Mapping

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core, events
from nodeagent.servershell.downloads import server_needs
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core import names
from tiercast_core import role as role_contract
from tiercast_core.artifacts import messages, retention, store
from tiercast_core.document import applications, artifact_references
from tiercast_core.document.artifact_references import ByRole, Reference
from tiercast_core.hop import driver
from tiercast_core.hop.artifacts import artifact_cache, download
from tiercast_core.host import disk, logs
from tiercast_core.propagation import needs
from tiercast_core.propagation.child import prepared_body
from tiercast_core.propagation.protocol import messages as protocol_messages

BUSY_S, IDLE_S = 2.0, 15.0  # every change of the progress is an ack that crosses the site's line
TIDY_S = 120.0  # between two searches for unused artifacts while nothing changes
SETTLING_S = 2 * IDLE_S  # a role records its last good parameters some time after its acknowledgement
VERIFY_S = 24 * 3600.0
NOTHING_YET = "0%"
HISTORY = "history.json"

_LOG = logs.Log("artifacts")


class ArtifactDownloader:
    """Downloads, verifies and removes the artifacts of one server."""

    _artifact_cache: artifact_cache.ArtifactCache

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        shell: core.Shell,
        tracker: server_needs.Tracker,
        ground: driver.DriverEnv,
        feed: Callable[[events.Downloads | events.StoredItemsChanged], None],
    ) -> None:
        self._layout, self._shell, self._env, self._feed = layout, shell, ground, feed
        self._store = store.Store(layout.releases, read_only=True)
        self._wake = anyio.Event()
        self._jobs: dict[str, artifact_cache.Job] = {}
        self._errors: dict[str, errors.TiercastError] = {}
        self._verified_at: dict[str, float] = {}
        self._tracker = tracker
        self._releases: dict[str, Reference] | None = None
        """The releases of Tiercast to fetch, or None if this server installs none."""
        self._lacks_document = False
        self._usage: object = None
        self._usage_changed_at = self._tidied_at = 0.0
        self._reported: Mapping[names.RoleName, events.Download] = {}

    def notify(self) -> None:
        """Wake the download task, because the configuration has changed and may need other artifacts."""
        self._wake.set()

    def set_needed_versions(self, releases: Iterable[Reference]) -> None:
        """Set the releases of Tiercast that this server must download."""
        if (wanted := {release.digest: release for release in releases}) != self._releases:
            self._releases = wanted
            self.notify()

    def files(self, reference: Reference) -> pathlib.Path | None:
        """Return the folder of an artifact, or None if the artifact has not been downloaded and verified."""
        return self._store.files(reference.digest) if self._store.has(reference.digest) else None

    async def run(self) -> None:
        """Fetch the needed artifacts and remove the unused ones until the task is cancelled."""
        assert self._env.own is not None
        uplink = download.DownloadEnv(self._env.own, self._env.local_address, self._route, self._env.clock)
        async with anyio.create_task_group() as tasks:
            self._artifact_cache = artifact_cache.ArtifactCache(self._store, uplink, tasks.start_soon)
            while True:
                self._wake = anyio.Event()
                try:
                    await self._reconcile()
                except OSError as error:
                    _LOG.warning("cannot manage the artifacts of this server", reason=redaction.reason(error))
                await self._wait_for_work()

    async def _wait_for_work(self) -> None:
        """Wait until the next reconciliation is due. While downloads run, only their progress is reported."""
        is_downloading = bool(self._jobs) and not self._lacks_document
        is_busy = not is_downloading and (self._lacks_document or self._is_switching())
        with anyio.move_on_after(BUSY_S if is_busy else IDLE_S):
            while is_downloading and not self._wake.is_set():
                with anyio.move_on_after(BUSY_S):
                    await self._wake.wait()
                    return
                self._report_progress()
            await self._wake.wait()

    async def check_prepared(self, status: prepared_body.PrepareStatus) -> prepared_body.PrepareStatus | None:
        """Check whether the server has all artifacts of the prepared revision. If it does, return None. Otherwise,
        return a copy of `status` that includes the download progress of each application.
        """
        needed = await self._tracker.current(with_fallbacks=False)
        items = None if needed is None else needed.revisions.get(names.Digest(status.digest))
        pending = {} if items is None else self._pending(items.artifacts)
        if not pending:
            return None
        problems = tuple(
            prepared_body.Problem(role, download.failure, download.detail)
            for role, download in pending.items()
            if download.failure
        )
        site = self._shell.revisions.documents.site_excerpt(names.Digest(status.digest), self._shell.admission)
        downloading = {applications.of_role(site.document, role): one.detail for role, one in pending.items() if site}
        return msgspec.structs.replace(
            status.with_problems(problems),
            stage=prepared_body.DownloadStage.COMING.value,
            progress=next(iter(pending.values())).detail,
            downloading=downloading,
        )

    # --- fetching -----------------------------------------------------------------------------------------------------

    async def _reconcile(self) -> None:
        needed = await self._tracker.current(with_fallbacks=False)
        if needed is None:  # the document is being fetched again, and nothing is known about what is needed
            return
        wanted, self._lacks_document = {**needed.artifacts, **(self._releases or {})}, needed.lacks_document
        self._update_download_jobs(wanted)
        if self._releases is None and frozenset(needed.releases) != self._shell.running.stock.get(
            "releases", frozenset()
        ):
            # no revision waits for them
            self._feed(events.StoredItemsChanged("releases", frozenset(needed.releases)))
        if (stored := frozenset(filter(self._store.has, wanted))) != self._shell.running.stock.get("artifacts"):
            self._feed(events.StoredItemsChanged("artifacts", stored))
        self._report_progress()
        if not self._wake.is_set() and self._is_cleanup_due(wanted):
            await self._remove_unused(wanted)

    def _report_progress(self) -> None:
        pending = self._pending(self._artifacts_by_role())
        if pending != self._reported:
            self._reported = pending
            self._feed(events.Downloads(pending))

    def _artifacts_by_role(self) -> ByRole:
        roles = (role for node in self._shell.nodes.values() if node.planned for role in node.planned.roles)
        return {role.name: used for role in roles if (used := artifact_references.from_params(role.type, role.params))}

    def _update_download_jobs(self, wanted: Mapping[str, Reference]) -> None:
        for digest in self._jobs.keys() - wanted.keys():
            self._jobs[digest].scope.cancel()
        now = self._env.clock.monotonic()
        self._verified_at = {digest: time for digest, time in self._verified_at.items() if digest in wanted}
        for digest, reference in wanted.items():
            is_due = digest not in self._verified_at or now - self._verified_at[digest] > VERIFY_S
            if digest not in self._jobs and (is_due or not self._store.has(digest)):
                job = self._jobs[digest] = self._artifact_cache.fetch(digest, reference.name)
                self._artifact_cache.spawn(functools.partial(self._follow, digest, job))

    async def _follow(self, digest: str, job: artifact_cache.Job) -> None:
        await job.wait()
        self._errors.pop(digest, None)
        if job.error is not None:
            self._errors[digest] = job.error
            await anyio.sleep(BUSY_S)
        elif not job.scope.cancel_called:
            self._verified_at[digest] = self._env.clock.monotonic()
        del self._jobs[digest]
        self.notify()

    def _route(self) -> download.ArtifactSources:
        own = self._shell.content.admissions.get(self._shell.me.server_id)
        return download.ArtifactSources(b"" if own is None else own.raw, *self._shell.subscriber.stream_parents())

    def _pending(self, roles: ByRole) -> dict[names.RoleName, events.Download]:
        """Return the download progress of each role that lacks an artifact. Only one download is reported per role,
        and a failed download takes priority.
        """
        result = {}
        for role, references in sorted(roles.items()):
            missing = [self.download(one) for one in references if one.digest and not self._store.has(one.digest)]
            if missing:
                result[role] = max(missing, key=lambda one: bool(one.failure))
        return result

    def download(self, reference: Reference) -> events.Download:
        job, error = self._jobs.get(reference.digest), self._errors.get(reference.digest)
        progress = messages.Progress() if job is None else job.progress
        if error is not None and (job is None or job.download is None):
            progress = messages.Progress(problem=error.message, failure="cannot_write")
        is_stored = self._store.folder(reference.digest).exists()
        is_verifying = is_stored and (job is None or job.download is None) and error is None
        if progress.failure:
            detail = f"cannot download {reference.name}: {progress.problem}"
        else:
            detail = (
                f"{'verifying' if is_verifying else f'downloading {progress.text or NOTHING_YET}'} ({reference.name})"
            )
        return events.Download(detail, progress.failure, is_repair=is_stored and not is_verifying)

    # --- removing -----------------------------------------------------------------------------------------------------

    def _is_switching(self) -> bool:
        planned = self._artifacts_by_role()
        return bool(
            planned.keys() - {ack.role for ack in self._shell.role_acks if ack.level is protocol_messages.Level.READY}
        )

    def _is_cleanup_due(self, wanted: Mapping[str, Reference]) -> bool:
        """Return whether to look for unused artifacts, which is costly and pointless after a change at another site."""
        acks = [(ack.role, ack.level, ack.code, ack.artifacts) for ack in self._shell.role_acks]
        usage, now = (set(wanted), set(self._artifacts_by_role()), acks), self._env.clock.monotonic()
        if usage != self._usage or self._jobs or self._errors:
            self._usage, self._usage_changed_at = usage, now
        if now >= self._usage_changed_at + SETTLING_S and now < self._tidied_at + TIDY_S:
            return False
        self._tidied_at = now
        return True

    async def _remove_unused(self, wanted: Mapping[str, Reference]) -> None:
        if not self._store.root.is_dir():
            return
        for artifact in self._store.list_artifacts():
            if artifact.digest not in wanted:
                self._store.mark(artifact.digest, verified=False)
        if any(node.ack is None for node in self._shell.nodes.values()):
            return  # a worker process that has not reported may be running any version
        needed = await self._tracker.current(with_fallbacks=True)
        if needed is None:
            return
        ready: dict[str, tuple[str, ...]] = {
            ack.role: needs.running_artifacts(ack)
            for ack in self._shell.role_acks
            if ack.artifacts and ack.level is protocol_messages.Level.READY and ack.code != role_contract.EARLIER_RUN
        }
        retained = await anyio.to_thread.run_sync(
            self._update_artifact_history, ready, set[str](self._artifacts_by_role())
        )
        retained |= needed.kept | needed.artifacts.keys() | needed.releases.keys()
        await self._artifact_cache.remove_unused(
            lambda stored: [] if self._wake.is_set() else [one.digest for one in stored if one.digest not in retained]
        )

    def _update_artifact_history(self, ready: Mapping[str, tuple[str, ...]], roles: set[str]) -> set[str]:
        """Update the stored history of each role's artifacts, and return the digests in it. These artifacts are kept so
        that a rollback needs no download.
        """
        folder, history = disk.DirectoryDisk(self._store.root), dict[str, retention.RoleHistory]()
        with contextlib.suppress(msgspec.DecodeError):
            history = msgspec.json.decode(folder.read(HISTORY) or b"{}", type=dict[str, retention.RoleHistory])
        updated = retention.update_history(history, ready, roles, self._env.clock.wall())
        if updated != history:
            with contextlib.suppress(OSError):  # on a full disk, removing unused versions matters most
                folder.write(HISTORY, msgspec.json.encode(updated))
        return {digest for ran in updated.values() for digest in (*ran.current, *ran.previous)}
