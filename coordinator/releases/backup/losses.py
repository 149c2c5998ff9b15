"""Finds the secrets and artifacts that a restored coordinator lacks, and fetches the artifacts from the site relays.

A relay may be behind NAT, so an artifact travels over the connection that the relay has opened.

Invariant: an artifact is accepted only if the catalogue or a signed document names its digest.
"""

import anyio
import anyio.to_thread

from coordinator.releases.artifacts import catalogue, uploads
from coordinator.releases.revisions import kept_source
from coordinator.request import context, server_requests, site_budget
from coordinator.secrets import records, revisions
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.artifacts import messages, worker
from tiercast_core.document import artifact_references, bandwidth, topology
from tiercast_core.host import logs
from tiercast_core.propagation import holdings, master, operations
from tiercast_core.support import pacing

CHECK_S = 2.0
REPLICATION_S = 60.0  # the other coordinators get this long to provide an artifact over the local network
RETRY_S = 60.0
CHUNK_MIN_BYTES = 16 * 1024
CHUNK_S = 1.0  # a larger chunk would delay the relay's other frames on a slow line
RESPONSE_S = 25.0
AUTHOR = context.Caller("store recover", "", "artifacts.put", "")

_LOG = logs.Log("mic")


class Losses:
    """What the active coordinator lacks."""

    def __init__(self) -> None:
        self.secrets: tuple[str, ...] = ()
        """The secrets whose value in the active revision is not in the store."""
        self.artifacts: dict[artifact_references.Reference, float] = {}
        """The artifacts without a record or without content, each with the time of the next attempt to fetch it."""
        self.lacks_source = False
        """Whether a recovery has left the active revision without the source files that an earlier revision has."""
        self.source_checked: names.Version | None = None
        self.target: object = None
        self.referenced: frozenset[artifact_references.Reference] = frozenset()
        self.at_relays: dict[names.LinkId, frozenset[str]] = {}


async def find(ctx: context.RequestContext) -> float:
    """Update the lists of lost secrets and missing artifacts, and whether the source files are lost."""
    losses, known, target = ctx.component(Losses), catalogue.from_context(ctx), ctx.state.content.target
    before = losses.secrets, tuple(losses.artifacts), losses.lacks_source
    if losses.source_checked != (version := ctx.state.version):
        is_lost = not ctx.deps.is_isolated and bool(await kept_source.revisions_replacing_lost_source(ctx))
        losses.lacks_source = is_lost and ctx.state.latest_rollout.migration is None
        losses.source_checked = version
    if ctx.state.version.generation > 1 and losses.target is not target:  # only a recovery adopts such a revision
        pins, stored = revisions.active_pins(ctx), await records.load(ctx)
        lost = (name for name, one in pins.items() if name not in stored or not stored[name].version_by_pin(one.pin))
        documents = await revisions.distributed_documents(ctx)
        references = (one for document in documents for _, one in artifact_references.in_use(document))
        losses.secrets, losses.referenced, losses.target = tuple(sorted(lost)), frozenset(references), target
    if known.attached is not None:
        listed = {artifact_references.Reference(one.name, one.digest) for one in known.stored_records}
        missing = {one for one in listed if not known.attached.store.has(one.digest)}
        missing |= {one for one in losses.referenced - listed if one.digest}
        delay_s = REPLICATION_S if missing and len(topology.master_site_coordinators(ctx.state.expanded)) > 1 else 0.0
        due = ctx.clock.monotonic() + delay_s
        losses.artifacts = {one: losses.artifacts.get(one, due) for one in sorted(missing, key=str)}
    if before != (losses.secrets, tuple(losses.artifacts), losses.lacks_source):
        ctx.views_changed()
    return CHECK_S


async def fetch_artifacts(ctx: context.RequestContext) -> float:
    """Fetch each missing artifact that a connected relay has."""
    losses = ctx.component(Losses)
    due = [one for one, due_at in losses.artifacts.items() if due_at <= ctx.clock.monotonic()]
    if not due:
        losses.at_relays = {}
        return CHECK_S
    relays = ctx.master.relays
    new = {relay.link: (relay.link, None) for relay in relays if relay.link not in losses.at_relays}
    losses.at_relays = {relay.link: losses.at_relays[relay.link] for relay in relays if relay.link not in new}
    for link, response in (await ctx.servers.call_each(operations.HOLDINGS, new)).items():
        if not isinstance(response, server_requests.Failure):
            losses.at_relays[link] = frozenset(response.artifacts)
        elif not response.is_temporary:
            losses.at_relays[link] = frozenset()
    for reference in due:
        holders = [relay for relay in relays if reference.digest in losses.at_relays.get(relay.link, ())]
        holders.sort(key=lambda relay: bandwidth.bytes_per_s(ctx.state.document, relay.site) is not None)
        if not await _restore(ctx, reference, holders) and holders and reference in losses.artifacts:
            losses.artifacts[reference] = ctx.clock.monotonic() + RETRY_S
    return CHECK_S


async def _restore(
    ctx: context.RequestContext, reference: artifact_references.Reference, holders: list[master.Relay]
) -> bool:
    """Store an artifact's content and its record, and return whether that has succeeded."""
    known = catalogue.from_context(ctx)
    for relay in [None] if known.artifact_cache.store.has(reference.digest) else holders:
        try:
            pack_id = "" if relay is None else await _download(ctx, relay, reference.digest)
            action = worker.Task("import" if pack_id else "verify", reference.digest, "", pack_id, reference.name)
            try:
                summary = await known.artifact_cache.perform(action)
            finally:
                if pack_id:
                    known.artifact_cache.store.partial(pack_id).unlink(missing_ok=True)
        except (errors.TiercastError, OSError) as error:
            _LOG.warning("cannot restore an artifact", artifact=reference.name, reason=redaction.reason(error))
            continue
        async with ctx.write_lock:
            record, wall = known.records.get(reference.name), ctx.clock.wall()
            if record is None or (record.removed and reference in ctx.component(Losses).referenced):
                name, digest = reference.name, reference.digest
                record = catalogue.Record(name, digest, summary.files, summary.size_bytes, AUTHOR.name, wall)
                await catalogue.commit(ctx, AUTHOR, record)
        ctx.component(Losses).artifacts.pop(reference, None)
        ctx.views_changed()
        return True
    return False


async def _download(ctx: context.RequestContext, relay: master.Relay, digest: str) -> str:
    """Download a packed artifact into the folder of partial packs, and return the pack's id. An earlier download of
    the same pack is resumed.
    """
    artifacts = catalogue.from_context(ctx).artifact_cache.store
    offset = 0
    length = CHUNK_MIN_BYTES
    pack_id = ""
    while True:
        if bytes_per_s := site_budget.bytes_per_s(ctx, relay.site):
            length = min(length, int(bytes_per_s * pacing.PIECE_S))
        piece = pacing.PendingChunk(pacing.TrafficKind.ARTIFACTS, length, is_metered=True)
        await site_budget.wait_to_receive(ctx, relay.site, piece)
        started, request = ctx.clock.monotonic(), holdings.ReadArtifact(digest, offset, length)
        chunk = await ctx.servers.try_call(operations.READ_ARTIFACT, relay.link, request, RESPONSE_S)
        if isinstance(chunk, server_requests.Failure):
            raise chunk.error
        if not chunk.pack_id:
            await anyio.sleep(CHUNK_S)
            continue
        if pack_id not in {"", chunk.pack_id} or not chunk.data or chunk.size > uploads.PACK_BYTES:
            raise errors.ProtocolError(f"the site relay on {relay.server} sent an invalid chunk")
        pack_id, took_s = chunk.pack_id, ctx.clock.monotonic() - started
        offset = await anyio.to_thread.run_sync(uploads.append, artifacts, pack_id, offset, chunk.size, chunk.data)
        if offset >= chunk.size:
            return pack_id
        length = min(messages.CHUNK_BYTES, max(CHUNK_MIN_BYTES, length * 2 if took_s < CHUNK_S else length // 2))
