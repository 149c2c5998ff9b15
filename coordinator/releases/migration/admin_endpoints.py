"""Records the API addresses through which administrators reach the coordinator. A migration removes an old API
address only after a new address has worked.
"""

from collections.abc import Mapping

from coordinator.auth import accounts
from coordinator.request import context
from coordinator.state import membership
from tiercast_core.document import admin_access, model
from tiercast_core.document.migration import admin_endpoints
from tiercast_core.propagation import convergence


class EndpointUsage:
    """Records the API endpoints through which administrators have reached this coordinator."""

    endpoints: frozenset[tuple[str, int]] = frozenset()
    """The addresses and ports of the API at which requests from administrators have arrived."""
    followed_at = 0.0
    """The monotonic time at which a client last received the state of the migration."""


def record_endpoint(ctx: context.RequestContext, caller: context.Caller) -> None:
    """Record the endpoint through which an administrator of the master domain sent a request."""
    person, through = caller.person, caller.entry.through
    if through is None or person.rank < accounts.Rank.ADMINISTRATOR or person.domain != ctx.master_domain:
        return
    place = admin_endpoints.entry_address(ctx.state.expanded, through)
    if place is not None and place not in ctx.component(EndpointUsage).endpoints:
        ctx.component(EndpointUsage).endpoints |= {place}
        ctx.notifier.notify()


def record_client_poll(ctx: context.RequestContext) -> None:
    """Record that a client has just fetched the state of the migration, and has thereby learned the current address
    of the API.
    """
    ctx.component(EndpointUsage).followed_at = ctx.clock.monotonic()
    ctx.notifier.notify()


async def planner_facts(ctx: context.RequestContext, _goal: model.Document) -> Mapping[str, str]:
    """Tell the migration planner how clients reach the API.

    The result lists the API endpoints that administrators have used. If the API has a new address, the result also
    says whether clients that follow the migration may still be unaware of that address.
    """
    result = {
        admin_endpoints.reached_fact_key(place): admin_endpoints.ANSWERED
        for place in ctx.component(EndpointUsage).endpoints
    }
    now, known = ctx.clock.monotonic(), membership.by_name(ctx.state.content)
    for endpoint in admin_access.endpoints(ctx.state.expanded):
        admission = known.get(endpoint.server) if endpoint.former else None
        facts = admission and ctx.convergence.facts.get(admission.server_id)
        if not facts or facts.sync is not convergence.Sync.CONVERGED:
            continue  # other preconditions wait for this server, unless it is stranded
        if ctx.component(EndpointUsage).followed_at < facts.since and now - facts.since < admin_endpoints.LEARN_S:
            result[admin_endpoints.FOLLOWED] = endpoint.url
    return result
