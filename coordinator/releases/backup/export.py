"""The API operations that give a client the keys, the store and the artifacts as one consistent state.

The client encrypts the archive, so the coordinator never sees the passphrase.

Invariants:

- The keys, the snapshot and the list of artifacts are taken while no change can be committed.
- The content of a listed artifact is kept until the backup has ended.
- Only the token that began a backup can read it.
"""

import collections
import functools
import os
import pathlib
import shutil
from collections.abc import Awaitable, Callable

import anyio
import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue, uploads
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import artifacts, backups
from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.artifacts import store, worker
from tiercast_core.hop.artifacts import artifact_cache
from tiercast_core.host import logs
from tiercast_core.trust import authority

DIRECTORY = "backups"
"""The folder in the data directory that holds the snapshots and the increments of the backups in progress."""
IN_PROGRESS = 4  # each has a snapshot on disk; a further backup replaces the one that has been idle longest
IDLE_S = 600.0  # a client stops retrying after a minute
ID_BYTES = 8
POLL_S = 0.1  # how often a request looks for an increment that is being written
POSTPONED = 256  # audit entries that wait for space in the store; the log has all of them
POSTPONED_RETRY_S = 5.0

_LOG = logs.Log("mic")


class Source(msgspec.Struct, frozen=True):
    """The parts of a backup that the request context does not provide."""

    root: effects.Disk
    directory: pathlib.Path
    snapshot: Callable[[pathlib.Path], Awaitable[int]]


class _Backup(msgspec.Struct):
    token: str
    record: backups.LastBackup
    snapshot: pathlib.Path
    artifacts: dict[str, str]
    """The name of each artifact by its digest, in the order of the archive."""
    used_at: float
    packing: artifact_cache.Job | None = None
    """The job that writes the increments, once the client has requested one."""

    @property
    def increments(self) -> pathlib.Path:
        return self.snapshot.with_suffix(".increments")


class Backups:
    """The backups in progress at the active coordinator, and the last complete backup."""

    def __init__(self) -> None:
        self.source: Source | None = None
        self.in_progress: dict[str, _Backup] = {}
        self.last: backups.LastBackup | None = None
        self.last_id = ""
        self.postponed: collections.deque[tuple[context.Caller, str]] = collections.deque(maxlen=POSTPONED)
        """The callers and details of the audit entries that a full store has rejected."""
        self.packing = anyio.Lock()
        """Backups are packed one at a time, which leaves a worker for uploads and for the sites."""

    def end(self, backup_id: str) -> None:
        if (backup := self.in_progress.pop(backup_id, None)) is not None:
            backup.snapshot.unlink(missing_ok=True)
            if backup.packing is not None:
                backup.packing.scope.cancel()
            shutil.rmtree(backup.increments, ignore_errors=True)

    def end_idle(self, now: float) -> None:
        for backup_id, backup in tuple(self.in_progress.items()):
            if now - backup.used_at > IDLE_S:
                self.end(backup_id)


async def enable_backups(ctx: context.RequestContext, source: Source) -> None:
    """Enable backups on a coordinator that is about to serve requests."""
    state, stored = ctx.component(Backups), await ctx.store.get(keys.LAST_BACKUP)
    state.source = source
    state.last = None if stored is None else msgspec.json.decode(stored.value, type=backups.LastBackup)
    shutil.rmtree(source.directory, ignore_errors=True)


def age_s(ctx: context.RequestContext) -> float | None:
    """Return the age of the last complete backup, or None if there is none."""
    last = ctx.component(Backups).last
    return None if last is None else max(0.0, ctx.clock.wall() - last.created)


def needed_artifacts(ctx: context.RequestContext) -> frozenset[str]:
    """End the abandoned backups, and return the digests of the artifacts that the other backups still need."""
    state = ctx.component(Backups)
    state.end_idle(ctx.clock.monotonic())
    return frozenset().union(*(backup.artifacts for backup in state.in_progress.values()))


async def begin(ctx: context.RequestContext, caller: context.Caller, _request: backups.Begin) -> backups.Begun:
    """Record the request in the audit log, take a snapshot of the store, and return the keys. Raises
    `NoSpaceError` if the snapshot cannot be written.
    """
    state, backup_id = ctx.component(Backups), ctx.deps.random.token(ID_BYTES)
    if (source := state.source) is None:
        raise errors.NoCoordinatorError("the coordinator is not ready for backups yet", hint="try again")
    path = source.directory / backup_id
    async with ctx.write_lock:
        await _audit(ctx, caller, f"backup {backup_id} started", state.last)
        while len(state.in_progress) >= IN_PROGRESS:
            state.end(min(state.in_progress, key=lambda other: state.in_progress[other].used_at))
        try:
            await anyio.Path(source.directory).mkdir(mode=0o700, exist_ok=True)
            await source.snapshot(path)
            identity = await anyio.to_thread.run_sync(authority.identity_files, source.root)
        except OSError as error:
            raise errors.NoSpaceError(
                f"the coordinator cannot write a snapshot of the store: {redaction.reason(error)}",
                hint="free some space on the server of the active coordinator",
            ) from error
        listed: dict[str, backups.Artifact] = {}
        for one in catalogue.from_context(ctx).stored_records:
            listed.setdefault(one.digest, backups.Artifact(one.name, one.digest, one.size_bytes))
        record = backups.LastBackup(ctx.clock.wall(), caller.name, ctx.state.version)
        now = ctx.clock.monotonic()
        names = {digest: one.name for digest, one in listed.items()}
        state.in_progress[backup_id] = _Backup(caller.person.token, record, path, names, now)
    return backups.Begun(
        id=backup_id,
        cluster=ctx.deps.cluster,
        server=ctx.deps.server,
        version=record.version,
        created=record.created,
        identity=identity,
        snapshot_bytes=(await anyio.Path(path).stat()).st_size,
        artifacts=tuple(listed.values()),
        has_increments=len(listed) > 1,
    )


async def read_chunk(ctx: context.RequestContext, caller: context.Caller, request: backups.Read) -> backups.Chunk:
    """Return one chunk of the snapshot or of a packed artifact. Raises `NotFoundError` if the backup or the part
    does not exist, and `UsageError` if the offset or length is invalid.
    """
    backup = _find(ctx, caller, request.id)
    if not (0 <= request.offset <= uploads.PACK_BYTES and 0 < request.length <= artifacts.CHUNK_BYTES):
        raise errors.UsageError(
            f"cannot read {request.length} bytes at offset {request.offset} (limit {artifacts.CHUNK_BYTES} bytes)"
        )
    digest = request.part.removeprefix(backups.INCREMENT)
    if request.part != backups.SNAPSHOT and digest not in backup.artifacts:
        raise errors.NotFoundError(f"the backup has no part {request.part[:80]!r}")
    try:
        if request.part == backups.SNAPSHOT:
            return await anyio.to_thread.run_sync(_read, backup.snapshot, request)
        if request.part == digest:
            return await _read_full_pack_chunk(catalogue.from_context(ctx).artifact_cache, request)
        return await _read_increment(ctx, backup, backup.increments / digest, request)
    except OSError as error:
        raise errors.NotFoundError(
            f"the coordinator cannot read a part of the backup: {redaction.reason(error)}",
            hint="create the backup again",
        ) from error


async def _read_full_pack_chunk(content: artifact_cache.ArtifactCache, request: backups.Read) -> backups.Chunk:
    path = content.store.pack(request.part)
    store.touch(path)  # an earlier reader may have retired the pack
    if (request.offset == 0 or not path.exists()) and not await content.wait_for_pack(request.part, uploads.ANSWER_S):
        if content.store.has(request.part):
            return backups.Chunk(backups.PREPARING)
        if request.offset == 0:
            return backups.Chunk(backups.MISSING)
    chunk = await anyio.to_thread.run_sync(_read, path, request)
    if request.offset + len(chunk.data) >= chunk.size:
        store.mark_pack_expired(path)
    return chunk


async def _read_increment(
    ctx: context.RequestContext, backup: _Backup, path: pathlib.Path, request: backups.Read
) -> backups.Chunk:
    if backup.packing is None:
        backup.increments.mkdir(mode=0o700, exist_ok=True)
        backup.packing = catalogue.from_context(ctx).artifact_cache.start(
            backup.increments, functools.partial(_write_increments, ctx, backup)
        )
    with anyio.move_on_after(uploads.ANSWER_S) as waiting:
        while not await anyio.Path(path).exists() and not await backup.packing.wait(POLL_S):
            pass
    if waiting.cancelled_caught:
        return backups.Chunk(backups.PREPARING)
    if backup.packing.error is not None:
        raise backup.packing.error
    chunk = await anyio.to_thread.run_sync(_read, path, request)
    return chunk if chunk.size else backups.Chunk(backups.MISSING)


async def _write_increments(ctx: context.RequestContext, backup: _Backup, _job: artifact_cache.Job) -> None:
    task = worker.Task("back up", "", series=tuple(backup.artifacts.items()), folder=os.fsencode(backup.increments))
    async with ctx.component(Backups).packing:
        await catalogue.from_context(ctx).artifact_cache.perform(task)


def _read(path: pathlib.Path, request: backups.Read) -> backups.Chunk:
    store.touch(path)
    with path.open("rb") as file:
        data = os.pread(file.fileno(), request.length, request.offset)
        return backups.Chunk(backups.READY, os.fstat(file.fileno()).st_size, data)


async def finish(ctx: context.RequestContext, caller: context.Caller, request: backups.Finish) -> backups.LastBackup:
    """Record that the client has written the whole archive. Raises `NotFoundError` if the backup does not exist."""
    state = ctx.component(Backups)
    async with ctx.write_lock:
        if state.last is not None and request.id == state.last_id:  # a repeated request
            return state.last
        record = _find(ctx, caller, request.id).record
        # A backup that began later stays the last one, unless a wrong clock has dated it in the future.
        last = state.last if state.last and record.created < state.last.created <= ctx.clock.wall() else record
        await _audit(ctx, caller, f"backup {request.id} of revision {record.version.revision} completed", last)
        state.last, state.last_id = last, request.id
        state.end(request.id)
    ctx.views_changed()
    return last


async def _audit(
    ctx: context.RequestContext, caller: context.Caller, detail: str, last: backups.LastBackup | None
) -> None:
    """Record a step of a backup. A full store needs its backup most, so the entry is then logged and stored later."""
    try:
        await _commit(ctx, caller, detail, last)
    except errors.NoSpaceError:
        _LOG.warning("the store is too full for an audit entry", who=caller.name, source=caller.source, detail=detail)
        ctx.component(Backups).postponed.append((caller, f"{detail} earlier, while the store was full"))
        ctx.notifier.notify()


async def _commit(
    ctx: context.RequestContext, caller: context.Caller, detail: str, last: backups.LastBackup | None
) -> None:
    puts = () if last is None else (commands.put(keys.LAST_BACKUP, msgspec.json.encode(last)),)
    await ctx.commit(context.Change(puts, ctx.state, caller=caller, detail=detail))


async def store_postponed(ctx: context.RequestContext) -> float | None:
    """Store the audit entries that a full store has rejected, and return the seconds until the next attempt."""
    state = ctx.component(Backups)
    while state.postponed:
        async with ctx.write_lock:
            try:
                await _commit(ctx, *state.postponed[0], state.last)
            except errors.NoSpaceError:
                return POSTPONED_RETRY_S
            state.postponed.popleft()
    return None


def _find(ctx: context.RequestContext, caller: context.Caller, backup_id: str) -> _Backup:
    backup = ctx.component(Backups).in_progress.get(backup_id)
    if backup is None or backup.token != caller.person.token:
        raise errors.NotFoundError(
            "the backup is no longer in progress; the coordinator may have restarted",
            hint="create the backup again",
        )
    backup.used_at = ctx.clock.monotonic()
    return backup
