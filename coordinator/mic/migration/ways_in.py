"""Notes how administrators reach this MIC: what a `ws` must have shown before another one, or its former address, goes."""

from collections.abc import Mapping

from coordinator.config import admin_access, model
from coordinator.config.migration import ways_in
from coordinator.domains import accounts
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation import convergence


class Access:
    """How administrators have reached this coordinator."""

    endpoints: frozenset[tuple[str, int]] = frozenset()
    """The addresses and ports of the administration API at which their requests have arrived."""
    followed_at = 0.0
    """The monotonic time at which a client last received the state of the migration."""


def note(ctx: context.RequestContext, caller: context.Caller) -> None:
    """Note where the request of an administrator of the master domain came in."""
    person, through = caller.person, caller.entry.through
    if through is None or person.rank < accounts.Rank.ADMINISTRATOR or person.domain != ctx.master_domain:
        return
    place = ways_in.place(ctx.state.expanded, through)
    if place is not None and place not in ctx.component(Access).endpoints:
        ctx.component(Access).endpoints |= {place}
        ctx.notifier.notify()


def followed(ctx: context.RequestContext) -> None:
    """A client has been told how the migration goes, and the present address of the `ws` that it asked."""
    ctx.component(Access).followed_at = ctx.clock.monotonic()
    ctx.notifier.notify()


async def fact(ctx: context.RequestContext, _goal: model.Document) -> Mapping[str, str]:
    """`ways_in.10.1.0.12:8443` is `answered`; `ways_in.followed` is `https://10.1.0.12:8443` while a client may not know it."""
    result = {ways_in.fact(place): ways_in.ANSWERED for place in ctx.component(Access).endpoints}
    now, known = ctx.clock.monotonic(), membership.by_name(ctx.state.content)
    for way in admin_access.ways(ctx.state.expanded):
        admission = known.get(way.server) if way.former else None
        facts = admission and ctx.master.convergence.facts.get(admission.server_id)
        if not facts or facts.sync is not convergence.Sync.CONVERGED:
            continue  # other gates wait for it, where it is not given up
        if ctx.component(Access).followed_at < facts.since and now - facts.since < ways_in.LEARN_S:
            result[ways_in.FOLLOWED] = way.url
    return result
