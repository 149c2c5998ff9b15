"""Lets a repair pass the releases in progress. A repair changes only the coordinators and their addresses.

Such a change is normally a migration, which cannot run during a release. With `--urgent`, the store is copied first,
and the repair is then an ordinary urgent change, whose transaction also commits the move of the store.

Invariant: the copy begins only after the change has passed every guard, because the copy hands out the CA's keys.
"""

import anyio
import msgspec

from coordinator.releases.revisions import document_source, plan
from coordinator.releases.rollout import proposing
from coordinator.releases.rollout.planning import guards
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request, routing
from coordinator.request import context
from coordinator.servers.members import prepare
from tiercast import errors
from tiercast.api import stages
from tiercast.common import wording
from tiercast_core.document import expansion
from tiercast_core.document.migration import mic

COPY_S = 10.0  # well below a client's timeout; a larger store needs several requests
POLL_INTERVAL_S = 0.25


async def adapt_parts(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
    ordinary: list[routing.ReleasePart],
) -> list[routing.ReleasePart]:
    """Return the repair that replaces the `ordinary` parts of an urgent change, if those would be rejected. Without
    `--urgent`, the parts of a repair are only marked, so that hints can recommend the option.
    """
    repair = await _as_repair(ctx, caller, change, document)
    if repair is None:
        return ordinary
    if not change.options.urgent:
        return [msgspec.structs.replace(one, change=_marked(one.change, one.change.options)) for one in ordinary]
    try:
        for part in ordinary:
            guards.run_all(part.ctx, await proposing.propose(part.ctx, caller, part.change, part.document))
    except errors.TiercastError:
        return [repair]
    return ordinary


def _marked(change: request.ChangeRequest, options: stages.Options) -> request.ChangeRequest:
    return msgspec.structs.replace(change, options=options, is_repair=True)


async def _as_repair(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> routing.ReleasePart | None:
    """Return a change as one urgent release, if it is a repair that can pass the releases in progress."""
    releases, options = ctx.state.unfinished_releases, change.options
    if not releases or any(one.migration or one.awaits_confirmation for one in releases):
        return None
    if (
        change.kind is not policy.Kind.APPLY
        or caller.team
        or options.replace
        or options.is_given
        or options.auto_revert
    ):
        return None
    wanted = await plan.run_in_thread_if_large(document, expansion.expand, document.document)
    old, new = mic.member_addresses(ctx.state.expanded), mic.member_addresses(wanted)
    if old == new or not old.items() & new.items():  # a branch that waits must still know one coordinator
        return None
    urgent = _marked(change, msgspec.structs.replace(options, urgent=True, at_once=False))
    try:
        part, *others = await routing.parts(ctx, caller, urgent, document)
        proposal = await proposing.propose(part.ctx, caller, part.change, part.document)
    except errors.TiercastError:
        return None
    is_pure = proposal.plan.difference.affected_servers <= old.keys() | new.keys()
    return part if is_pure and not (others or proposal.plan.refusals) else None


async def copy_store(ctx: context.RequestContext, caller: context.Caller, wanted: prepare.Wanted) -> None:
    """Wait until the store has been copied to the members `wanted`. Raises `BusyError` after `COPY_S` seconds."""
    deadline = ctx.clock.monotonic() + COPY_S
    author = msgspec.structs.replace(caller, request="")
    while waits := await prepare.prepare_for_repair(ctx, wanted, author):
        if ctx.clock.monotonic() >= deadline:
            raise errors.BusyError(
                f"the store must be copied before the change: {wording.listing(waits, separator='; ')}",
                hint="repeat the command; the copy continues for a minute after each attempt",
            )
        await anyio.sleep(POLL_INTERVAL_S)
