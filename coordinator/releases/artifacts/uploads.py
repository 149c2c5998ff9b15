"""Receives an uploaded artifact in chunks, verifies the content, copies it to the other coordinators, and then
records the artifact's name.

Invariant: a name is committed only after a majority of the coordinator servers have the verified content on disk.
"""

import functools

import anyio
import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue
from coordinator.request import context, permissions
from tiercast import errors
from tiercast.api import artifacts, base, routes
from tiercast.common import limits, wording
from tiercast_core.artifacts import content, messages, release, retention, store, worker
from tiercast_core.document import artifact_references, topology
from tiercast_core.hop.artifacts import artifact_cache, replication

ANSWER_S = 5.0  # a request then reports the state, and the client repeats it
PACK_BYTES = limits.ARTIFACT_BYTES + 2 * limits.ARTIFACT_MANIFEST_BYTES  # incompressible content grows slightly


class _Import:
    """The background task that verifies and replicates one uploaded artifact."""

    job: artifact_cache.Job

    def __init__(self) -> None:
        self.state = artifacts.VERIFYING
        self.summary = content.Summary()
        self.copies = 0
        self.ended_at: float | None = None


class Uploads:
    """The uploads in progress at the active coordinator."""

    def __init__(self) -> None:
        self.appending = anyio.Lock()
        self.admissions: dict[str, _Import] = {}


async def upload(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.UploadPart
) -> artifacts.Received:
    """Append a chunk to an incomplete upload. Raises `UsageError` if the chunk lies outside the upload,
    `TooLargeError` if the upload exceeds the size limit, and `NoSpaceError` if the disk is full.
    """
    if request.size > PACK_BYTES:
        raise errors.TooLargeError(f"the upload is too large: {request.size} bytes (limit {PACK_BYTES})")
    if not 0 <= request.offset <= request.offset + len(request.data) <= request.size:
        raise errors.UsageError(
            f"the uploaded chunk of {len(request.data)} bytes at offset {request.offset} lies outside the declared "
            f"size of the upload ({request.size} bytes)"
        )
    store.checked_digest(request.pack)
    ctx.require_writable()
    artifact_store = catalogue.from_context(ctx).artifact_cache.store
    chunk = request.pack, request.offset, request.size, request.data
    async with ctx.component(Uploads).appending:
        try:
            return artifacts.Received(await anyio.to_thread.run_sync(append, artifact_store, *chunk))
        except OSError as error:
            raise worker.translate_os_error(error) from error


def append(artifact_store: store.Store, pack_id: str, offset: int, size_bytes: int, data: bytes) -> int:
    """Append a chunk to a partial pack if the chunk continues the pack, and return how many bytes are stored."""
    artifact_store.create()
    with artifact_store.partial(pack_id).open("ab") as file:
        if file.tell() > size_bytes:
            file.truncate(0)
            file.seek(0)
        store.check_space(artifact_store.root, size_bytes - file.tell())
        if file.tell() == offset:
            file.write(data)
        return file.tell()


async def put(ctx: context.RequestContext, caller: context.Caller, request: artifacts.Put) -> artifacts.Stored:
    """Store uploaded content under its name. Raises `NotAllowedError` if the name is reserved for releases and the
    caller may not upgrade Tiercast, and the errors of `register_artifact_name`.
    """
    is_reserved = release.FAMILY in {retention.unversioned_name(request.name), request.name.partition("/")[0]}
    if is_reserved and not permissions.allows(caller.person, routes.BY_VERB[base.Verb.UPGRADE], ctx.master_domain):
        raise errors.NotAllowedError(
            f"the name {request.name[:140]} is reserved for releases of Tiercast, and storing one "
            "requires the right to upgrade",
            hint="choose another name, or use an administrator's token that has no scopes or the scope cfg",
        )
    return await register_artifact_name(ctx, caller, request)


async def register_artifact_name(
    ctx: context.RequestContext, caller: context.Caller, request: artifacts.Put
) -> artifacts.Stored:
    """Record the name of content, after the content has been verified and replicated. A release that is stored under
    its own name is recorded as a release, so the content must come from the coordinator or have passed `put`. Raises
    `UsageError` for an invalid name, `ConflictError` if the name belongs to other content, `NoSpaceError` if
    there is no space for another artifact, and `NoQuorumError` if too few coordinators have a copy.
    """
    _check(ctx, request)
    known, imports = catalogue.from_context(ctx), ctx.component(Uploads).admissions
    for digest, earlier in tuple(imports.items()):  # nobody has requested the result, which may be outdated by now
        if earlier.ended_at is not None and ctx.clock.monotonic() - earlier.ended_at > 2 * ANSWER_S:
            del imports[digest]
    current_import = imports.get(request.digest)
    if current_import is None:
        current_import = imports[request.digest] = _Import()
        key = (current_import, request.digest)
        current_import.job = known.artifact_cache.start(
            key, functools.partial(_verify_and_replicate, ctx, request, current_import)
        )
    if not await current_import.job.wait(ANSWER_S):
        return artifacts.Stored(current_import.state)
    imports.pop(request.digest, None)
    if current_import.job.error is not None:
        raise current_import.job.error
    if current_import.state != artifacts.STORED:
        return artifacts.Stored(artifacts.MISSING)
    is_release = release.is_name(request.name) and await anyio.to_thread.run_sync(
        _is_release, known.artifact_cache.store, request
    )
    async with ctx.write_lock:
        _check(ctx, request)
        record, summary = known.records.get(request.name), current_import.summary
        unchanged = record is not None and not record.removed
        if record is None or record.removed:
            record = catalogue.Record(
                request.name, request.digest, summary.files, summary.size_bytes, caller.name, ctx.clock.wall()
            )
        if not unchanged or is_release != record.is_release:
            await catalogue.commit(ctx, caller, msgspec.structs.replace(record, is_release=is_release))
    return artifacts.Stored(artifacts.STORED, known.view(record), current_import.copies, unchanged)


def _is_release(artifact_store: store.Store, request: artifacts.Put) -> bool:
    try:
        _, description = release.read_index(artifact_store.files(request.digest) / release.INDEX)
    except errors.UsageError:
        return False
    return description.name == request.name


def _check(ctx: context.RequestContext, request: artifacts.Put) -> None:
    if not artifact_references.is_name(request.name):
        raise errors.UsageError(f"invalid artifact name {request.name[:80]!r}", hint=artifact_references.NAME_FORM)
    store.checked_digest(request.digest)
    ctx.require_writable()
    known = catalogue.from_context(ctx)
    record = known.records.get(request.name)
    if record is not None and record.digest != request.digest:
        raise errors.ConflictError(
            f"the artifact name {request.name} {'belonged' if record.removed else 'already belongs'} to other content "
            f"(digest {record.digest[:12]}, uploaded by {record.author})",
            hint="choose a new name, because the content of an artifact name can never change",
        )
    if (record is None or record.removed) and len(known.stored_records) >= limits.ARTIFACTS:
        raise errors.NoSpaceError(
            f"the system has reached its limit of {limits.ARTIFACTS:,} artifacts",
            hint="remove old artifacts with `tiercast artifact rm`",
        )


async def _verify_and_replicate(
    ctx: context.RequestContext, request: artifacts.Put, current_import: _Import, _job: artifact_cache.Job
) -> None:
    try:
        summary = await _store(catalogue.from_context(ctx).artifact_cache, request)
        if summary is not None:
            current_import.summary, current_import.state = summary, artifacts.REPLICATING
            current_import.copies = await _replicate(ctx, request)
            current_import.state = artifacts.STORED
    finally:
        current_import.ended_at = ctx.clock.monotonic()


async def _store(artifact_cache: artifact_cache.ArtifactCache, request: artifacts.Put) -> content.Summary | None:
    """Verify an artifact's content on this server, importing the uploaded pack first if the request has one. Return
    a summary of the content, or None if the client must upload the content first.
    """
    folder = artifact_cache.store.folder(request.digest)
    store.touch(folder)  # removed content that is being uploaded again must not be cleaned up now
    if not request.pack:
        await artifact_cache.import_installed_release(request.name)
        try:
            return await artifact_cache.perform(worker.Task("verify", request.digest)) if folder.exists() else None
        except errors.DamagedError:
            return None
    path = artifact_cache.store.partial(request.pack)
    if not path.exists():
        return None
    try:
        task = worker.Task("import", request.digest, pack_id=request.pack, name=request.name)
        return await artifact_cache.perform(task)
    except errors.DamagedError as error:
        raise errors.UsageError(f"the upload is invalid: {error.message}", hint="upload the artifact again") from error
    finally:
        path.unlink(missing_ok=True)


async def _replicate(ctx: context.RequestContext, request: artifacts.Put) -> int:
    """Wait until a majority of the coordinator servers have an artifact's content, and return the number of copies."""
    others: dict[str, tuple[str, int]] = {
        parent.server: (parent.address, parent.port)
        for parent in topology.master_site_coordinators(ctx.state.expanded)
        if parent.server != ctx.deps.server
    }
    needed = (len(others) + 1) // 2
    keep = messages.StoreRequest(request.digest, request.name)
    copies, problems = await replication.replicate_to_peers(
        catalogue.from_context(ctx).artifact_cache.uplink, others, keep, needed
    )
    if copies < needed:
        reasons = wording.listing(
            (f"{server}: {reason}" for server, reason in sorted(problems.items())), separator="; "
        )
        raise errors.NoQuorumError(
            f"only {copies + 1} of {len(others) + 1} coordinator servers have the artifact, "
            f"but {needed + 1} must have it ({reasons})",
            hint="repeat the command once the listed servers work again; the content is not uploaded a second time",
        )
    return copies + 1
