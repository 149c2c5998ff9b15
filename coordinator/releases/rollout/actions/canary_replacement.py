"""Gives a new machine the place in a staged rollout of the canary that it replaces. The machine would otherwise start
the active revision at a site that already runs the staged one.
"""

import msgspec

from coordinator.releases.rollout.actions import transaction
from coordinator.request import context
from coordinator.state import membership
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import effective, objects


def replaced_canaries(ctx: context.RequestContext) -> dict[names.ServerId, names.ServerId]:
    """Map each revoked server that has run the staged revision to the server that has its name now."""
    content = ctx.state.content
    record = ctx.state.latest_rollout.in_progress
    targets = ctx.convergence.targets
    if record is None or content.target is None or content.target.content.early is None:
        return {}
    revoked = [
        content.admissions[one].content for one in record.servers if one not in targets and one in content.admissions
    ]
    revoked = [one for one in revoked if one.state is objects.AdmissionState.EXPELLED and one.last_ran is not None]
    current = membership.by_name(content) if revoked else {}
    return {
        old.server_id: new.server_id
        for old in revoked
        if (new := current.get(old.name)) is not None
        and new.server_id in targets
        and new.server_id not in record.servers
        and effective.is_reached_by_staged_rollout(content.target.content, old.server_id, new.site)
    }


async def replace_canaries(ctx: context.RequestContext) -> None:
    """Put each new machine into the stage of the canary that it replaces. Raises the errors of a commit."""
    if not replaced_canaries(ctx):
        return
    async with ctx.write_lock:
        txn, new = transaction.Transaction(ctx, None), replaced_canaries(ctx)
        record, early = ctx.state.latest_rollout.in_progress, txn.target.early
        if record is None or early is None or not new:
            return
        listed = {*early.servers, *new.values()} - new.keys()
        if len(listed) <= limits.EARLY_SERVERS:
            txn.sign_new_target(early=msgspec.structs.replace(early, servers=tuple(sorted(listed))))
            steps = (
                msgspec.structs.replace(step, servers=tuple(new.get(one, one) for one in step.servers))
                for step in record.steps
            )
            txn.save(msgspec.structs.replace(record, steps=tuple(steps)))
            await txn.commit()
