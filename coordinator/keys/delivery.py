"""Tells a client which servers have stored a change of a published key.

The relays are queried only while a client is waiting. If no client waits for a change, the coordinator's work for
that change does not depend on the number of servers.
"""

from typing import cast

import anyio

from coordinator.keys import operations, publishing
from coordinator.keyspace import key_access, transactions
from coordinator.request import context
from coordinator.store import port
from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import backoff
from tiercast_core import names

ASK_FIRST_S, ASK_LIMIT_S = 0.01, 0.5
SETTLE_S = 0.1  # the least time for the relays to respond


async def wait(ctx: context.RequestContext, caller: context.Caller, request: kv.AwaitDelivery) -> kv.Delivery:
    """Wait until every reachable server has stored a change of a published key, or until the request's `wait_s` has
    passed. Raises `UsageError` if the key is not published.
    """
    access = operations.Access(ctx, caller)
    key, publisher = access.key(request.key, "", writes=False), access.space.publisher
    published = {} if publisher is None else publisher.sites()
    sites = {site for site, prefixes in published.items() if key.startswith(prefixes)}
    if publisher is None or not sites:
        raise errors.UsageError(
            f"the key {key_access.format_key(key)} is not published to any site",
            hint="add its prefix to `keys.publish` in the document",
        )
    revision = request.revision or (await ctx.store.status()).revision
    if isinstance(ctx.store, port.External) and revision > access.space.usage.revision:
        ctx.store.advance_watches()
    deadline = ctx.clock.monotonic() + min(max(request.wait_s, SETTLE_S), operations.WAIT_S)
    delays_s = backoff.delays_s(ASK_FIRST_S, ASK_LIMIT_S)
    while True:
        state, behind = _state(ctx, publisher, sites, revision)
        left_s = deadline - ctx.clock.monotonic()
        if not state.waiting or left_s <= 0:
            return state
        for site in behind:
            publisher.ask_servers(site)
        await anyio.sleep(min(next(delays_s), left_s))
        ctx.require_writable()


def find_offline_sites(
    ctx: context.RequestContext, folder: bytes, sites: set[names.SiteName], revision: int
) -> tuple[site_values.OfflineSite, ...]:
    """Return those of a folder's sites that may lack its keys of a revision, because a server is offline."""
    if ctx.kv is None or (publisher := cast("publishing.Publisher | None", ctx.kv.publisher)) is None:
        return ()
    offline, generation = set(_state(ctx, publisher, sites, revision)[0].offline), ctx.state.version.generation
    oldest: dict[names.SiteName, int] = {}
    for target in (one for one in ctx.convergence.targets.values() if one.name in offline):
        own_generation, stored = publisher.service.stored.get(target.name, (0, 0))
        oldest[target.site] = min(oldest.get(target.site, stored), stored if own_generation == generation else 0)
    staged = ctx.kv.owned.staged.get(folder)
    returns = () if staged is None else staged.record.withdrawals
    withdrawn = {site for one in returns for site in one.sites if oldest.get(site, one.end) < one.end}
    return tuple(
        site_values.OfflineSite(site=site, revision=stored, may_have_withdrawn=site in withdrawn)
        for site, stored in sorted(oldest.items())
    )


def _state(
    ctx: context.RequestContext, publisher: transactions.Publisher, sites: set[names.SiteName], revision: int
) -> tuple[kv.Delivery, set[names.SiteName]]:
    """Report how far a change of a published key has spread. `revision` is the store revision of the change.

    Return two values: the delivery report for the client, and the sites whose servers are still awaited.
    """
    convergence = ctx.convergence
    confirmed, waiting, offline, behind = 0, [], [], set()
    for server, target in convergence.targets.items():
        if target.site not in sites:
            continue
        ack = convergence.facts[server].ack
        is_current = ack is None or ack.version >= ctx.state.version
        if publisher.is_delivered(target.site, target.name, revision, is_current=is_current):
            confirmed += 1
        elif convergence.facts[server].links or not ctx.settled:
            waiting.append(target.name)
            behind.add(target.site)
        else:
            offline.append(target.name)
    state = kv.Delivery(
        revision=revision, confirmed=confirmed, waiting=tuple(sorted(waiting)), offline=tuple(sorted(offline))
    )
    return state, behind
