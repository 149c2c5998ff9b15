"""Sends a replaced or wiped server the revision that it ran before, if it still waits for a later change.

The server needs a signed target for its worker processes, but the store keeps only the newest one. The coordinator
therefore signs a target with the sequence number 0. That is older than every real target, so it can replace none.
"""

import anyio
import anyio.to_thread
import msgspec

from coordinator.releases.revisions import kept_source
from coordinator.releases.rollout.actions import canary_replacement
from coordinator.request import context, copies, tracks
from coordinator.restarts import pending
from coordinator.secrets import delivery
from tiercast_core import names
from tiercast_core.propagation import mirror, revision_package, signed_revision
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import secret_transfer

PACKAGES_KEPT = 2  # machines are rarely replaced at the same time


class _Packages:
    """Caches the packages by revision, so that all pieces of a download belong to one package."""

    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.by_revision: dict[tuple[int, names.Serial], bytes] = {}


async def deliver(ctx: context.RequestContext, caller: context.Caller, body: bytes) -> revision_package.PackageResponse:
    """Respond to a server's request for the last revision of the application that it names in place of a pin. Raises
    `UnauthenticatedError` unless a current server has signed the request.
    """
    wanted, signer = secret_transfer.verify_request(ctx.deps.cluster, body)
    server = delivery.authenticate(ctx, wanted.server_id, signer)
    copies.reject_cloned_server(ctx, caller, server.server_id)
    is_placed = server.state is objects.AdmissionState.PLACED and wanted.name == revision_package.REQUEST
    application = wanted.pin if wanted.pin in tracks.application_names(ctx.state) else ""
    view = tracks.context_for_application(ctx, application)
    replacing = (
        canary_replacement.replaced_canaries(one).values()
        for one in (view, tracks.context_for_track(ctx, tracks.JOINT))
    )
    if is_placed and any(server.server_id in servers for servers in replacing):
        return revision_package.PackageResponse(is_pending=True)
    if is_placed and pending.is_last_version_lost(ctx, server.server_id):
        return revision_package.PackageResponse(is_unknown=True)
    if not is_placed or pending.restart_of(view, server.server_id) is None:
        return revision_package.PackageResponse()
    revision, start = pending.running_revision(ctx, server.server_id, application), max(0, wanted.offset)
    if (package := await _package(ctx, revision)) is None:
        return revision_package.PackageResponse(is_unknown=revision > 0)
    return revision_package.PackageResponse(
        revision, len(package), package[start : start + revision_package.PIECE_BYTES]
    )


async def _package(ctx: context.RequestContext, revision: int) -> bytes | None:
    cache, key = ctx.component(_Packages), (revision, ctx.state.content.numbers.trust)
    async with cache.lock:
        if key not in cache.by_revision:
            record, body = ctx.state.records.get(revision), await ctx.body(revision)
            if record is None or body is None:
                return None
            package = await anyio.to_thread.run_sync(revision_package.pack, await _sign_content(ctx, record), body)
            cache.by_revision = dict([*cache.by_revision.items(), (key, package)][-PACKAGES_KEPT:])
        return cache.by_revision[key]


async def _sign_content(ctx: context.RequestContext, record: objects.Record) -> mirror.Content:
    is_second_schema = kept_source.uses_tiercast2_rules(ctx, await kept_source.files_of_revision(ctx, record.revision))
    content = ctx.state.content
    assert content.target is not None
    target = msgspec.structs.replace(
        content.target.content,
        generation=record.generation,
        seq=0,
        active=objects.RevisionPointer(record.revision, record.digest),
        prepared=None,
        early=None,
        unconfirmed=None,
        window=None,
        second_schema=(record.revision,) if is_second_schema else (),
        recovered=(),
        applications=(),
        earlier_revisions=(),
        returns=(),
    )
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record), record)
    return mirror.Content(content.trust, signed_revision.sign_target(ctx.signer, target, signed), signed)
