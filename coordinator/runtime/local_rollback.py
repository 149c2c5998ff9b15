"""Implements the coordinator's side of `tiercast server rollback --local`, which requests a rollback on the active
coordinator's machine.

A local rollback differs from a rollback through the HTTP API in two ways. It needs no token. Also, validation rule
D12 (administrators must keep access) only produces a warning, because the local command itself provides access.

Invariant: the audit log records the rollback under the name `local root`, even if the rollback is rejected.
"""

import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.releases.revisions import progress_views
from coordinator.releases.rollout import submit
from coordinator.request import context, rollout_history
from tiercast import errors
from tiercast.api import base
from tiercast_core.document import document_pair

NAME = "local root"
VERB = "server.rollback"


class RollbackResult(msgspec.Struct, frozen=True):
    """The result of `tiercast server rollback --local`, or of its dry run."""

    applied: base.Applied
    to: int
    """The revision whose document is restored."""


async def rollback(ctx: context.RequestContext, request: base.Rollback, strand: tuple[str, ...] = ()) -> RollbackResult:
    """Roll the configuration back on behalf of the user `local root`. Raises the same errors as `submit.rollback`."""
    caller = context.Caller(
        NAME, f"{ctx.deps.server}, this machine", VERB, "", entry=document_pair.RequestOrigin(local=True)
    )
    resolved_request = msgspec.structs.replace(
        request, to=request.to or rollout_history.default_rollback_revision(ctx), replace=True
    )
    try:
        if not request.dry_run and (document := await ctx.document(resolved_request.to)) is not None:
            backlogs.check_removals(ctx, document, strand)
        return RollbackResult(await submit.rollback(ctx, caller, resolved_request), resolved_request.to)
    except errors.TiercastError as refused:
        if not request.dry_run and ctx.step_down_reason is None and not ctx.recovery:
            await ctx.audit_refusal(caller, refused.code, refused.message)
        raise


async def rollout(ctx: context.RequestContext, request: base.WaitRollout) -> base.RolloutView:
    """Return the state of a rollout. Raises `NotFoundError` if no such rollout is stored."""
    return await progress_views.rollout(ctx, context.Caller(NAME, "", VERB, ""), request)
