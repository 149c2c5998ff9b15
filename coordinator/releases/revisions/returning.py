"""Lets a request wait for servers that are reconnecting, instead of treating them as offline.

A server is disconnected for a second or two after its relay or the coordinator has moved. On a new coordinator, views,
plans and changes wait for the first reports. Later, a change waits only if it would otherwise be rejected, and not for
a server that has been disconnected for more than `LINKED_AGAIN_S` seconds. No wait exceeds `PATIENCE_S` seconds.
"""

from collections.abc import Collection, Mapping

import anyio

from coordinator.request import context, health
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document.changes import transition
from tiercast_core.document.rules import change_rules
from tiercast_core.propagation import convergence, server_facts
from tiercast_core.support import conditions

PATIENCE_S = limits.SILENT_S
LINKED_AGAIN_S = 2 * limits.SILENT_S
"""How long a disconnected server counts as reconnecting. A server notices within `limits.SILENT_S` that its relay
or coordinator is gone, and then needs a moment to connect to another one.
"""
POLL_INTERVAL_S = 0.5

_Servers = frozenset[names.ServerName]


def expected_to_reconnect(
    asked: Mapping[names.ServerId, server_facts.TargetServer],
    facts: Mapping[names.ServerId, server_facts.Facts],
    now: float,
    *,
    settled: bool,
) -> _Servers:
    """Return the servers that are expected to reconnect soon. Normally, these are the servers that have just
    disconnected.

    While a new coordinator is still waiting for servers to connect, `settled` is false. It then does not matter how
    long a server has been offline.
    """
    return frozenset(
        item.name
        for server, item in asked.items()
        if not (known := facts[server]).links
        and known.ack is not None
        and (not settled or now - known.since < LINKED_AGAIN_S)
    )


def are_all_connected(view: convergence.Convergence) -> bool:
    """Return whether every server of the active revision is connected, or False if no revision is known."""
    return bool(view.targets) and all(view.facts[server].links for server in view.targets)


def reconnecting_servers(ctx: context.RequestContext) -> _Servers:
    """Return the servers that are reconnecting now."""
    view = ctx.convergence
    return expected_to_reconnect(view.targets, view.facts, ctx.clock.monotonic(), settled=ctx.settled)


async def wait_for_first_reports(ctx: context.RequestContext) -> None:
    """Wait until a new coordinator knows which servers are offline: each server has reported, or has had the time."""

    def is_unknown(one: names.ServerId) -> bool:
        facts = ctx.convergence.facts[one]
        if facts.heard or facts.links:
            return False
        # A server that has joined may be running although none of its reports has been saved, as on the first start.
        return one in ctx.state.content.admissions or health.server_condition(ctx, one).presence == conditions.OFFLINE

    if not ctx.has_grace_timer:
        return
    while not ctx.settled and ctx.step_down_reason is None and any(map(is_unknown, ctx.convergence.targets)):
        await ctx.notifier.wait()


def may_pass_after_reconnect(refusals: Collection[transition.Refusal]) -> bool:
    """Return whether a rejected change might be accepted once more servers are connected."""
    return any(refusal.rule in change_rules.BY_ABSENCE for refusal in refusals)


async def wait_for_reconnect(ctx: context.RequestContext) -> bool:
    """Wait up to `PATIENCE_S` seconds for recently disconnected servers to reconnect. Return False immediately if
    there are no such servers, and True otherwise.
    """
    missing = reconnecting_servers(ctx)
    if not missing:
        return False
    with anyio.move_on_after(PATIENCE_S):
        while missing & reconnecting_servers(ctx):
            with anyio.move_on_after(POLL_INTERVAL_S):
                await ctx.notifier.wait()
    return True
