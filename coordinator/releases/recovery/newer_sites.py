"""Handles the sites that connect after a recovery with a newer revision than the recovery has found.

Such a site is not sent the target, so it keeps its revision (see `Target.recovered`). The protection ends when an
operator overwrites the site's revision, or when the site's document has become the active one. An adoption is
therefore an ordinary change, which follows the document's rollout settings and the conditions that the site knows.
"""

from typing import cast

import anyio.to_thread
import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.holds import verbs as hold_verbs
from coordinator.releases.revisions import document_source
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.actions import engine, recovered_pause, transaction
from coordinator.releases.rollout.planning import windows
from coordinator.releases.rollout.rules import policy, recovered_limits
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, idempotency
from tiercast import errors
from tiercast.api import backups, base, stages
from tiercast_core import names
from tiercast_core.document import addresses, expansion, model
from tiercast_core.document.changes import removal_guard
from tiercast_core.propagation.parent import offered_revisions
from tiercast_core.propagation.protocol import objects, restarts

CHECK_S = 1.0


class _RestoredTargets(set[names.Serial]):
    """The targets of late sites whose freezes this coordinator has restored."""


async def reconcile(ctx: context.RequestContext) -> float:
    """End the protection of the newest site if its document was already active when it arrived. Otherwise the
    transaction that activates the document does so.
    """
    offers = ctx.master.offers
    if (newest := offers.newest) is not None:
        await _restore_freezes(ctx, newest)
        if offers.adoptable[0] != newest.content.digest:
            await _document(ctx, newest)
    if offers.offer_adopted_by_document(ctx.state.content.digest) is not None:
        async with ctx.write_lock:
            await transaction.Transaction(ctx, None).commit()
    return CHECK_S


async def _restore_freezes(ctx: context.RequestContext, offered: offered_revisions.OfferedRevision) -> None:
    """Store the freezes that only a late site knows. A target that is older than one which has been read may list a
    freeze that had ended before the recovery.
    """
    target, seen = offered.content.target, ctx.component(_RestoredTargets)
    if target is not None and all(target.content.serial > serial for serial in seen):
        await hold_verbs.restore(ctx, recovered_limits.freezes_in_target(target.content, (), ctx.clock.wall()))
        seen.add(target.content.serial)


async def adopt(ctx: context.RequestContext, caller: context.Caller, arguments: backups.Decide) -> base.Applied:
    """Apply the document of the newest site, with the versions of secrets and artifacts that it names. Raises
    `NotFoundError` if no site has a newer revision, `UnreachableError` if the document has not arrived, and the
    errors of an apply.
    """
    newest = _newest(ctx, arguments)
    await _restore_freezes(ctx, newest)
    document, record = await _document(ctx, newest), newest.content.record
    if document is None or record is None:
        raise errors.UnreachableError(
            f"the document of revision {newest.content.version.revision} has not arrived from {newest.server} yet",
            hint="try again when that server has been connected for a moment",
        )
    message = f"adopted {newest.content.version} from {newest.server}: {record.content.message}"
    observed = ctx.convergence
    kept = tuple(entry.name for server, entry in observed.targets.items() if observed.keeps_newer_revision(server))
    owed = _conditions(newest)
    options = stages.Options(
        strand=kept,  # a migration cannot reach these servers before its last step
        window="" if owed.period == restarts.DOCUMENT else owed.period,
        keep=owed.keep or None,
        keep_per=cast(stages.KeepPer, owed.keep_per if owed.keep else ""),
        skip_frozen=bool(freezes.frozen_sites(ctx)),  # a frozen site follows after its thaw
    )
    change = request.ChangeRequest(
        source=base.Source(),
        kind=policy.Kind.ADOPTION,
        options=options,
        message=message.removesuffix(": "),
        dry_run=arguments.dry_run,
        allow_removals=removal_guard.UNGUARDED,
        steps=-1,
        digest=idempotency.digest(caller, arguments),
        adopted=document,
    )
    try:
        applied = await submit_adoption(ctx, caller, change)
    except request.InProgressError as error:  # its hint offers --replace, which an adoption lacks
        error.hint = "wait for the rollout to end, or undo it with `tiercast rollout abort`, and try again"
        raise
    is_halted = newest.content.target is not None and recovered_limits.is_halted(newest.content.target.content)
    if is_halted and (arguments.dry_run or await recovered_pause.pause_adoption(ctx, applied.version.revision)):
        warning = f"{recovered_pause.REASON}, so the adoption waits for `tiercast rollout resume`"
        return msgspec.structs.replace(applied, warnings=(*applied.warnings, warning))
    return applied


async def submit_adoption(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> base.Applied:
    """Submit an adoption. A change that can never wait for a window starts immediately, because there is no `--now`.
    If applications must switch together, the adoption gets one of their windows.
    """
    try:
        try:
            return await submit.submit(ctx, caller, change)
        except windows.SeparateWindowsError as error:
            in_one = msgspec.structs.replace(change.options, window=error.window)
        return await submit.submit(ctx, caller, msgspec.structs.replace(change, options=in_one))
    except windows.CannotWaitError:
        at_once = msgspec.structs.replace(change.options, window="", at_once=True)
    return await submit.submit(ctx, caller, msgspec.structs.replace(change, options=at_once))


async def overwrite(
    ctx: context.RequestContext, caller: context.Caller, arguments: backups.Decide
) -> backups.Overwritten:
    """Send the active revision to the sites that have a newer one. Raises `NotFoundError` if there is no such
    site.
    """
    async with ctx.lock_for_change():
        newest, sites = _newest(ctx, arguments), ctx.master.newer_sites
        if not arguments.dry_run:
            txn = transaction.Transaction(ctx, caller)
            txn.unprotect_newer_sites(newest.content)
            lost = await _document(ctx, newest)
            await engine.align_returning_calls(txn, None if lost is None else lost.document)
            txn.detail = f"overwrote {newest.content.version} of {newest.server} with {ctx.state.version}"
            await txn.commit()
    return backups.Overwritten(ctx.state.version, sites)


def _conditions(offered: offered_revisions.OfferedRevision) -> objects.RestartConditions:
    """Return the window and the turns with which the servers were still to start a site's revision."""
    target, revision = offered.content.target, offered.content.version.revision
    restart_policy = None if target is None else target.content.restart_policy
    listed = () if restart_policy is None else restart_policy.pending or ()
    changes = (one.conditions for one in listed if restarts.applies_to_switch(one, 0, revision))
    return restarts.combine_conditions(changes) or objects.RestartConditions()


def _newest(ctx: context.RequestContext, arguments: backups.Decide) -> offered_revisions.OfferedRevision:
    newest = ctx.master.offers.newest
    if newest is None:
        raise errors.NotFoundError(
            "no site has reported a newer revision than the recovered one",
            hint="run `tiercast status` to see which sites are offline",
        )
    revision = newest.content.version.revision
    if arguments.revision not in {0, revision}:
        raise errors.ConflictError(
            f"the newest revision at the sites is {revision}, but the request expects {arguments.revision}",
            hint="run the command again",
        )
    return newest


async def _document(
    ctx: context.RequestContext, offered: offered_revisions.OfferedRevision
) -> document_source.Prepared | None:
    """Return a site's document, or None if it has not arrived. The coordinator's server keeps its current address,
    because the restore may have changed that address.
    """
    body = ctx.master.offers.bodies.get(offered.content.digest)
    own = ctx.state.document.servers.get(ctx.deps.server)
    if body is None or own is None:
        return None

    def prepare() -> document_source.Prepared:
        original = model.decode_by_parts(body)
        document = addresses.with_control_address(original, ctx.deps.server, expansion.control_address(own))
        encoded = body if document is original else model.canonical(document)
        return document_source.Prepared(document, encoded, model.digest(encoded), (), ())

    prepared = await anyio.to_thread.run_sync(prepare)
    ctx.master.offers.adoptable = offered.content.digest, prepared.digest
    return prepared
