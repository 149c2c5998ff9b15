"""The API operations that list, describe, download and remove artifacts."""

import collections
from collections.abc import Iterator

import anyio.to_thread
import msgspec

from coordinator import errors
from coordinator.apitypes import artifacts
from coordinator.artifacts import pack, release, retention, worker
from coordinator.config import artifact_references, release_labels
from coordinator.config.artifact_references import Reference
from coordinator.mic.artifacts import catalogue, uploads, usage
from coordinator.mic.config import prepare_status
from coordinator.mic.request import context
from coordinator.mic.restarts import pending
from coordinator.propagation.protocol import effective
from coordinator.support import wording

_Waiting = tuple[str, str, str]
"""The site, the state and the detail text of a role that is waiting for an artifact."""


async def listed(
    ctx: context.RequestContext, _caller: context.Caller, _request: artifacts.ListArtifacts
) -> artifacts.Artifacts:
    known, counts = catalogue.of(ctx), usage.versions(await usage.uses(ctx))
    return artifacts.Artifacts(
        tuple(known.view(one, sum(counts.get(one.name, {}).values())) for one in known.stored)
    )


async def status(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.Named
) -> artifacts.ArtifactStatus:
    """Report, for each site, how many roles run an artifact and how many are waiting for it. Raises `NotFoundError`
    if the artifact does not exist.
    """
    record = catalogue.of(ctx).find(request.name)
    reference, uses = Reference(record.name, record.digest), await usage.uses(ctx)
    running: dict[str, list[usage.Use]] = collections.defaultdict(list)
    for use in uses:
        if reference in use.runs:
            running[use.site].append(use)
    pending = [_pending(use) for use in uses if reference in use.wanted and reference not in use.runs]
    counted: set[tuple[str, str]] = {
        (use.server, use.role) for use in uses if reference in (*use.wanted, *use.runs)
    }
    waiting: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    details: dict[str, str] = {}
    for site, state, detail in sorted([*pending, *await _waiting_for_prepared(ctx, reference, counted)]):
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
    return artifacts.ArtifactStatus(catalogue.of(ctx).view(record, sum(map(len, running.values()))), sites)


def _pending(use: usage.Use) -> _Waiting:
    if use.is_downloading:
        return use.site, artifacts.DOWNLOADING, use.detail
    if use.state == artifacts.FELL_BACK:
        return use.site, artifacts.FAILED, f"{use.role}: {use.detail}" if use.detail else ""
    return use.site, use.state, ""


async def _waiting_for_prepared(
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
        for server, by_role in (await usage.layout(ctx, prepared.record.revision)).items()
        for role, references in by_role.items()
        if reference in references and (server, role) not in counted
    )
    if roles:
        await prepare_status.ask(ctx, prepared)
    states = {"held": artifacts.PREPARED, "coming": artifacts.DOWNLOADING, "refused": artifacts.FAILED}
    result: list[_Waiting] = []
    for server in prepare_status.servers(ctx, prepared):
        state = states.get(server.state, artifacts.OFFLINE)
        detail = (
            server.troubles[0].message
            if server.troubles
            else ""
            if state == artifacts.OFFLINE
            else server.reason
        )
        result += [(server.site, state, detail)] * roles[server.server]
    return result


async def download(
    ctx: context.RequestContext, _caller: context.Caller, request: artifacts.Download
) -> artifacts.Content:
    """Return one chunk of a packed artifact. Raises `NotFoundError` if the coordinator has no intact copy, and
    `UsageError` if the offset or length is invalid.
    """
    record = catalogue.of(ctx).find(request.name)
    depot = catalogue.of(ctx).depot
    if request.offset < 0 or not 0 < request.length <= artifacts.CHUNK_BYTES:
        raise errors.UsageError(
            f"cannot download {request.length} bytes at offset {request.offset}: the offset must not be negative, and the length must be from 1 to {artifacts.CHUNK_BYTES}"
        )
    path = depot.store.pack(record.digest)
    is_packed = (request.offset > 0 and path.exists()) or await depot.has_pack(
        record.digest, uploads.ANSWER_S
    )
    if not is_packed and depot.store.has(record.digest):
        return artifacts.Content(record.digest)
    if not depot.store.has(record.digest):
        raise errors.NotFoundError(
            f"the active coordinator has no intact copy of the artifact {record.name}",
            hint="wait until the artifact has been fetched from another coordinator, or upload the same content again",
        )
    try:
        offset = min(request.offset, uploads.PACK_BYTES)
        chunk = await anyio.to_thread.run_sync(pack.read_range, path, offset, request.length)
    except OSError as error:
        raise worker.translated(error) from error
    return artifacts.Content(record.digest, *chunk)


async def remove(
    ctx: context.RequestContext, caller: context.Caller, request: artifacts.Named
) -> artifacts.Artifact:
    """Remove an artifact. Raises `NotFoundError` if it does not exist, and `RefusedError` if it is in use."""
    async with ctx.write_lock:
        ctx.may_change()
        record = catalogue.of(ctx).find(request.name)
        if reason := await _reason_in_use(ctx, Reference(record.name, record.digest)):
            raise errors.RefusedError(
                f"the artifact {record.name} is in use: {reason}",
                hint=f"run `tiercast artifact status {record.name}` to see which sites run the artifact or are waiting for it",
            )
        await catalogue.commit(ctx, caller, msgspec.structs.replace(record, removed=True))
    return catalogue.of(ctx).view(record)


async def _reason_in_use(ctx: context.RequestContext, reference: Reference) -> str:
    """Return why an artifact cannot be removed, or an empty string if nothing uses the artifact."""
    for revision, purpose in _needed_revisions(ctx):
        is_release = retention.family(reference.name) == release.FAMILY
        if (
            is_release
            and (labelled := await ctx.document(revision))
            and reference in release_labels.of(labelled)
        ):
            return f"revision {revision} ({purpose}) needs it for `tiercast upgrade` or its rollback"
        by_server = (await usage.layout(ctx, revision)).values()
        if roles := sorted(
            role for by_role in by_server for role, used in by_role.items() if reference in used
        ):
            return f"revision {revision} ({purpose}) uses it for {wording.listing(roles, 3)}"
    documents = ctx.state.latest_rollout.documents if ctx.state.latest_rollout.in_progress else None
    for document in () if documents is None else (documents.base, documents.goal):
        if reference in await anyio.to_thread.run_sync(artifact_references.first_users, document):
            return "the migration in progress uses it"
    if servers := sorted({use.server for use in await usage.uses(ctx) if reference in use.runs}):
        return f"it still runs on {wording.listing(servers, 3)}"
    for revision, waiting in pending.still_running(
        ctx
    ).items():  # a server that awaits its new machine has no ack
        layout, asked = await usage.layout(ctx, revision), ctx.master.convergence.asked
        for name in sorted(asked[server].name for server in waiting if server in asked):
            if any(reference in used for used in layout.get(name, {}).values()):
                return f"{name} needs it until it has started the active revision"
    return ""


def _needed_revisions(ctx: context.RequestContext) -> Iterator[tuple[int, str]]:
    yield ctx.state.version.revision, "active"
    target, rollout = ctx.state.content.target, ctx.state.latest_rollout.in_progress
    for pointer in () if target is None else effective.others(target.content):
        yield (
            pointer.revision,
            "prepared" if target and pointer is target.content.prepared else "needed to revert",
        )
    if rollout is not None:
        yield rollout.base.revision, "needed to revert"
