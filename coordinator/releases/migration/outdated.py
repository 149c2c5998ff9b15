"""Lists the join tokens and CLI contexts that use an address which a migration removes, each with the address to
use instead.
"""

from coordinator.releases.revisions import plan
from coordinator.request import context
from coordinator.state import join_tokens
from tiercast.common import durations, wording
from tiercast_core.document import model
from tiercast_core.document.migration import outdated

NAMED = 10


async def describe_outdated_clients(
    ctx: context.RequestContext, base: model.Document | None, goal: model.Document
) -> tuple[str, ...]:
    """Describe the CLI contexts and the unused join tokens that need a new address after a migration from `base` to
    `goal`. Return one line for each.
    """
    result = await _outdated_join_tokens(ctx, goal)
    if base is not None:
        result += await plan.run_in_thread_if_large(
            ctx.state, lambda: list(outdated.context_update_commands(base, goal))
        )
    return tuple(result)


async def _outdated_join_tokens(ctx: context.RequestContext, goal: model.Document) -> list[str]:
    wall = ctx.clock.wall()
    usable = [line for line in await join_tokens.scan(ctx.store) if line.state(wall) == "open"]
    new_addresses, result = dict[int, str](), list[str]()
    for line in usable:
        revision = _revision_active_at(ctx, line.made)
        if revision not in new_addresses:
            new_addresses[revision] = await _join_address(ctx, revision, goal)
        if new_addresses[revision]:
            left = durations.format_duration(line.expires - wall)
            result.append(
                f"join token {line.id} for {line.server or 'any server'} (valid for {left}): "
                f"use --at {new_addresses[revision]} on that machine"
            )
    more = wording.and_more(len(result) - NAMED, "join token")
    return [*result[:NAMED], f"{more}; see `tiercast token list`"] if more else result


async def _join_address(ctx: context.RequestContext, revision: int, goal: model.Document) -> str:
    document = await ctx.document(revision)
    if document is None:
        return ""
    return await plan.run_in_thread_if_large(ctx.state, outdated.replacement_join_address, document, goal)


def _revision_active_at(ctx: context.RequestContext, wall: float) -> int:
    """Return the revision that was active at the Unix time `wall`. If that revision has been pruned, return the
    oldest stored revision.
    """
    issued = sorted(ctx.state.records)
    return max((one for one in issued if ctx.state.records[one].issued <= wall), default=issued[0])
