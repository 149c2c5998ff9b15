"""The API operations that list, describe, download and remove artifacts."""

import collections

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue, removal, uploads, usage
from coordinator.releases.revisions import prepare_status
from coordinator.request import context
from tiercast import errors
from tiercast.api import artifacts
from tiercast_core.artifacts import pack, store, worker
from tiercast_core.document.artifact_references import Reference

_Waiting = tuple[str, str, str]
"""The site, the state and the detail text of a role that is waiting for an artifact."""


async def list_artifacts(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.ListArtifacts
) -> artifacts.Artifacts:
    unused = await removal.unused_artifacts(ctx) if request.find_unused else None
    known, counts = catalogue.from_context(ctx), usage.versions(await usage.role_usages(ctx))
    return artifacts.Artifacts(
        tuple(known.view(one, sum(counts.get(one.name, {}).values())) for one in known.stored_records), unused
    )


async def status(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.Named
) -> artifacts.ArtifactStatus:
    """Report, for each site, how many roles run an artifact and how many are waiting for it. Raises `NotFoundError`
    if the artifact does not exist.
    """
    record = catalogue.from_context(ctx).find(request.name)
    reference, uses = Reference(record.name, record.digest), await usage.role_usages(ctx)
    running: dict[str, list[usage.RoleUsage]] = collections.defaultdict(list)
    for use in uses:
        if reference in use.runs:
            running[use.site].append(use)
    pending = [_pending(use) for use in uses if reference in use.wanted and reference not in use.runs]
    counted: set[tuple[str, str]] = {(use.server, use.role) for use in uses if reference in (*use.wanted, *use.runs)}
    waiting: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    details: dict[str, str] = {}
    for site, state, detail in sorted([*pending, *await _prepared_download_states(ctx, reference, counted)]):
        waiting[site][state] += 1
        details[site] = details.get(site) or detail
    sites = tuple(
        artifacts.SiteUse(
            site,
            usage.versions(running[site]).get(record.name, {}),
            dict(waiting[site]),
            details.get(site, ""),
        )
        for site in sorted({*running, *waiting})
    )
    return artifacts.ArtifactStatus(catalogue.from_context(ctx).view(record, sum(map(len, running.values()))), sites)


def _pending(use: usage.RoleUsage) -> _Waiting:
    if use.is_downloading:
        return use.site, artifacts.DOWNLOADING, use.detail
    if use.state == artifacts.FELL_BACK:
        return use.site, artifacts.FAILED, f"{use.role}: {use.detail}" if use.detail else ""
    return use.site, use.state, ""


async def _prepared_download_states(
    ctx: context.RequestContext, reference: Reference, counted: set[tuple[str, str]]
) -> list[_Waiting]:
    """Return the download state of the roles that will use an artifact once the prepared revision is active. The
    (server, role) pairs in `counted` are omitted.
    """
    prepared = ctx.state.prepared
    if prepared is None:
        return []
    roles = collections.Counter[str](
        server
        for server, by_role in (await usage.references_by_server(ctx, prepared.record.revision)).items()
        for role, references in by_role.items()
        if reference in references and (server, role) not in counted
    )
    if roles:
        await prepare_status.poll_servers(ctx, prepared)
    states = {"held": artifacts.PREPARED, "coming": artifacts.DOWNLOADING, "refused": artifacts.FAILED}
    result: list[_Waiting] = []
    for server in prepare_status.servers(ctx, prepared):
        state = states.get(server.state, artifacts.OFFLINE)
        detail = server.troubles[0].message if server.troubles else "" if state == artifacts.OFFLINE else server.reason
        result += [(server.site, state, detail)] * roles[server.server]
    return result


async def download(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.Download
) -> artifacts.Content:
    """Return one chunk of a packed artifact. Raises `NotFoundError` if the coordinator has no intact copy, and
    `UsageError` if the offset or length is invalid.
    """
    record = catalogue.from_context(ctx).find(request.name)
    artifact_cache = catalogue.from_context(ctx).artifact_cache
    if request.offset < 0 or not 0 < request.length <= artifacts.CHUNK_BYTES:
        raise errors.UsageError(
            f"cannot download {request.length} bytes at offset {request.offset}: the offset must not be negative, and "
            f"the length must be from 1 to {artifacts.CHUNK_BYTES}"
        )
    path = artifact_cache.store.pack(record.digest)
    is_packed = (request.offset > 0 and path.exists()) or await artifact_cache.wait_for_pack(
        record.digest, uploads.ANSWER_S
    )
    if not is_packed and artifact_cache.store.has(record.digest):
        return artifacts.Content(record.digest)
    if not artifact_cache.store.has(record.digest):
        raise errors.NotFoundError(
            f"the active coordinator has no intact copy of the artifact {record.name}",
            hint="wait until the artifact has been fetched from another coordinator, or upload the same content again",
        )
    try:
        offset = min(request.offset, uploads.PACK_BYTES)
        pack_id, size, data = await anyio.to_thread.run_sync(pack.read_range, path, offset, request.length)
    except FileNotFoundError:  # another download has just finished with the pack
        return artifacts.Content(record.digest)
    except OSError as error:
        raise worker.translate_os_error(error) from error
    if offset + len(data) >= size:
        store.mark_pack_expired(path)
    return artifacts.Content(record.digest, pack_id, size, data)


async def remove(ctx: context.RequestContext, caller: context.Caller, request: artifacts.Named) -> artifacts.Artifact:
    """Remove an artifact. Raises `NotFoundError` if it does not exist, and `RefusedError` if it is in use."""
    async with ctx.lock_for_change():
        record = catalogue.from_context(ctx).find(request.name)
        if reason := (await removal.unremovable_artifacts(ctx)).get(Reference(record.name, record.digest)):
            raise errors.RefusedError(
                f"the artifact {record.name} is in use: {reason}",
                hint=(
                    f"run `tiercast artifact status {record.name}` to see which sites run the artifact "
                    "or are waiting for it"
                ),
            )
        await catalogue.commit(ctx, caller, msgspec.structs.replace(record, removed=True))
    return catalogue.from_context(ctx).view(record)
