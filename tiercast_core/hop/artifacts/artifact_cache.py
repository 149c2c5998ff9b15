"""Manages the artifacts of one process, and the background jobs that fetch, verify and pack them. A pack is the
compressed form in which an artifact is transferred.

Invariant: at most one job runs for each artifact and for each pack, however many callers need the result.
"""

import functools
import math
import shutil
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from typing import Any

import anyio
import anyio.to_thread

from tiercast import errors
from tiercast.common import redaction
from tiercast_core.artifacts import content, messages, release, retention, store, worker
from tiercast_core.hop.artifacts import download
from tiercast_core.host import logs

WORKERS = 2  # child processes at a time, so that one large artifact does not delay all others
PACK_UNUSED_S = 7 * 24 * 3600.0  # a site may be offline for days in the middle of a download
PACK_CRAMPED_S = 3600.0  # while less than a tenth of the disk is free
SCRATCH_S = 6 * 3600.0  # no import or export takes this long
IDLE_SCRATCH_S = 10.0  # without a job, anything in the scratch folder was left by a killed process

_LOG = logs.Log("artifacts")

Spawn = Callable[[Callable[[], Coroutine[Any, Any, None]]], object]


class Job:
    """Background work that several callers can wait for."""

    def __init__(self) -> None:
        self.scope = anyio.CancelScope()
        self.family: str | None = None
        """For a job that downloads an artifact, the application that the artifact belongs to. Stored versions of
        that application can serve as the base of a patch.
        """
        self.error: errors.TiercastError | None = None
        self.download: download.Download | None = None
        self._ended = anyio.Event()

    @property
    def progress(self) -> messages.Progress:
        return messages.Progress() if self.download is None else self.download.machine.progress

    def end(self) -> None:
        self._ended.set()

    async def wait(self, timeout_s: float = math.inf) -> bool:
        """Wait up to `timeout_s` seconds for the job to finish, and return whether it has finished."""
        with anyio.move_on_after(timeout_s):
            await self._ended.wait()
        return self._ended.is_set()


class ArtifactCache:
    """An artifact store together with its background jobs. `spawn` runs a coroutine function in the background."""

    def __init__(
        self,
        artifacts: store.Store,
        uplink: download.DownloadEnv,
        spawn: Spawn,
        work: download.Work = worker.run,
    ) -> None:
        self.store = artifacts
        self.uplink = uplink
        self.spawn = spawn
        self._work = work
        self._workers = anyio.Semaphore(WORKERS)
        self._jobs: dict[Hashable, Job] = {}

    def start(self, key: Hashable, action: Callable[[Job], Awaitable[object]]) -> Job:
        """Return the running job that has this key, or start `action` as a new job. If the action raises a
        `TiercastError`, the exception is stored in the job's `error` attribute.
        """
        if key not in self._jobs:
            job = self._jobs[key] = Job()
            self.spawn(functools.partial(self._run, key, job, action))
        return self._jobs[key]

    async def _run(self, key: Hashable, job: Job, action: Callable[[Job], Awaitable[object]]) -> None:
        try:
            with job.scope:
                await action(job)
        except (errors.TiercastError, OSError) as error:
            job.error = worker.translate_os_error(error) if isinstance(error, OSError) else error
            _LOG.warning("cannot process an artifact", reason=job.error.message)
        except Exception:  # noqa: BLE001 a fault in one transfer must not stop the server agent or the coordinator
            job.error = errors.TiercastError(
                "an internal error occurred while processing an artifact; the server's log has the details"
            )
            _LOG.crashed("a job for an artifact failed")
        finally:
            del self._jobs[key]
            job.end()

    async def perform(self, task: worker.Task) -> content.Summary:
        """Run a task on the artifact store as soon as one of the limited worker slots is free. Raises
        `TiercastError` if the task fails.
        """
        async with self._workers:
            return await self._work(self.store, task)

    def fetch(self, digest: str, name: str, for_s: float = math.inf) -> Job:
        """Start or join a job that verifies the stored copy of an artifact, and downloads the artifact if the copy
        is missing or damaged.

        The job is cancelled after `for_s` seconds unless this method is called again. A later job for the same
        artifact resumes the interrupted download.
        """
        job = self.start(digest, functools.partial(self._fetch, digest, name))
        job.scope.deadline, job.family = anyio.current_time() + for_s, retention.unversioned_name(name)
        return job

    async def import_installed_release(self, name: str) -> None:
        """If `name` is a release of Tiercast, add the installed release to the store. That release is either the wanted
        artifact, or the base of its patch.
        """
        if retention.unversioned_name(name) == release.FAMILY and release.running_folder() is not None:
            await self.start(release.FAMILY, lambda _job: self.perform(worker.Task("adopt", ""))).wait()

    async def _fetch(self, digest: str, name: str, job: Job) -> None:
        await self.import_installed_release(name)
        if self.store.folder(digest).exists():
            try:
                await self.perform(worker.Task("verify", digest))
            except errors.DamagedError as error:
                _LOG.warning("a stored artifact is damaged and will be repaired", artifact=name, reason=error.message)
            else:
                return
        bases = retention.patch_base_candidates(await anyio.to_thread.run_sync(self.store.list_artifacts), digest, name)
        job.download = download.Download(
            self.store,
            self.uplink,
            lambda _store, task: self.perform(task),
            messages.ArtifactRequest(digest, name, bases),
        )
        await job.download.run()

    def pack(self, digest: str, base: str) -> Job:
        """Start or join a job that compresses the artifact `digest` for transfer. If `base` is given, the result (a
        pack) is a patch against the artifact `base`. An intact pack in the cache is reused.
        """
        return self.start((digest, base), lambda _job: self.perform(worker.Task("export", digest, base)))

    async def wait_for_pack(self, digest: str, timeout_s: float) -> bool:
        """Return whether an intact pack of a whole artifact is ready within `timeout_s` seconds. If it is not, the
        packing continues, unless the artifact is missing or damaged. Raises `TiercastError` if the packing fails.
        """
        if not self.store.has(digest):
            return False
        job = self.pack(digest, "")
        has_ended = await job.wait(timeout_s)
        if job.error is not None and self.store.has(digest):
            raise job.error
        return has_ended and job.error is None

    async def remove_unused(self, unused: Callable[[tuple[store.StoredArtifact, ...]], list[str]]) -> None:
        """Free disk space by removing old transfer files (packs) and unused artifacts. `unused` receives the stored
        artifacts and returns the digests to remove. Errors are logged, not raised.
        """
        if not self.store.root.is_dir():
            return
        now = self.uplink.clock.wall()
        try:
            stored = await anyio.to_thread.run_sync(self.store.list_artifacts)
            for digest in set(unused(stored)) - self._bases_in_use(stored):
                if digest not in self._jobs:
                    self.store.mark(digest, verified=False)
                    await self.start(digest, functools.partial(self._remove, digest)).wait()
            scratch_before = now - SCRATCH_S if self._jobs else now - IDLE_SCRATCH_S
            await anyio.to_thread.run_sync(self.store.expire, now - self._pack_lifetime_s(), scratch_before)
        except OSError as error:
            _LOG.warning("cannot remove unused artifacts", reason=redaction.reason(error))

    def _bases_in_use(self, stored: tuple[store.StoredArtifact, ...]) -> set[str]:
        """Return the stored artifact versions that must not be removed, because a running download may use them as
        the base of a patch.

        A download that needs an operator's help, for example because the disk is full, protects no versions.
        Freeing space matters more in that case.
        """
        families = {job.family for job in self._jobs.values() if not job.progress.failure}
        return {artifact.digest for artifact in stored if retention.unversioned_name(artifact.name) in families}

    def _pack_lifetime_s(self) -> float:
        if self.store.read_only and not self._jobs:
            return 0.0  # the server has everything that it needs
        usage = shutil.disk_usage(self.store.root)
        return PACK_CRAMPED_S if usage.free < usage.total // 10 and not self._jobs else PACK_UNUSED_S

    async def _remove(self, digest: str, _job: Job) -> None:
        await anyio.to_thread.run_sync(self.store.remove, digest)
        _LOG.info("removed an unused artifact", digest=digest)
