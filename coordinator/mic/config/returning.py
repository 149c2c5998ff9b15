"""Lets a request wait for servers that are changing their parent, before it is refused because they are away.

A server has no link for a second or two after its IC or MIC has moved. Laws: only a request that would be refused waits,
at most `PATIENCE_S`; a server that fell silent, or left longer ago, is not waited for.
"""

from collections.abc import Collection, Mapping

import anyio

from coordinator import limits, names
from coordinator.config.changes import transition
from coordinator.config.rules import change_rules
from coordinator.mic.request import context
from coordinator.propagation import convergence, server_facts

PATIENCE_S = limits.SILENT_S
LINKED_AGAIN_S = 2 * limits.SILENT_S
"""A child notices within `limits.SILENT_S` that its parent is gone, and soon finds another one."""
LOOK_S = 0.5

_Servers = frozenset[names.ServerName]


def returning(
    asked: Mapping[names.ServerId, server_facts.Asked],
    facts: Mapping[names.ServerId, server_facts.Facts],
    now: float,
    *,
    settled: bool,
) -> _Servers:
    """Servers whose link ended moments ago; of a MIC that is not `settled` all without one, since it has just taken office."""
    return frozenset(
        item.name
        for server, item in asked.items()
        if not (known := facts[server]).links
        and known.ack is not None
        and (not settled or now - known.since < LINKED_AGAIN_S)
    )


def all_linked(picture: convergence.Convergence) -> bool:
    """Whether no server of the active revision is missing; False where no revision is known."""
    return bool(picture.asked) and all(picture.facts[server].links for server in picture.asked)


def present(ctx: context.RequestContext) -> _Servers:
    """Those that are on their way back at this moment."""
    picture = ctx.master.convergence
    return returning(picture.asked, picture.facts, ctx.clock.monotonic(), settled=ctx.settled)


def concerns(refusals: Collection[transition.Refusal]) -> bool:
    """Whether a change may be possible once more servers are linked."""
    return any(refusal.rule in change_rules.BY_ABSENCE for refusal in refusals)


async def waited(ctx: context.RequestContext) -> bool:
    """Wait until the servers that are on their way back are linked; False where there are none."""
    missing = present(ctx)
    if not missing:
        return False
    with anyio.move_on_after(PATIENCE_S):
        while missing & present(ctx):
            with anyio.move_on_after(LOOK_S):
                await ctx.notifier.wait()
    return True
