"""Handles the operations that exist for direct connections: finding the coordinator, following a watch without polling,
and waiting in a lock's queue.
"""

import collections
import contextlib
from collections.abc import Callable, Mapping

import anyio

from coordinator.keys import operations
from coordinator.request import context
from tiercast import errors
from tiercast.api import kv as kv_types
from tiercast.api import measurements
from tiercast.common import limits
from tiercast_core.propagation.protocol import api_clients
from tiercast_core.support import metric_catalogue

BATCH_COST = 0.25  # of a streamed batch, relative to the response to a long poll


class DirectService:
    """What the coordinator knows about its direct connections. The listener keeps it current."""

    def __init__(self) -> None:
        self.list_endpoints: Callable[[], tuple[kv_types.Endpoint, ...]] = tuple
        self.ask_to_reconnect: Callable[[], None] = lambda: None
        self.list_pending_clients: Callable[[], list[api_clients.Client]] = list
        self.requests: collections.Counter[tuple[str, str]] = collections.Counter()
        """The number of finished requests for each operation and error code."""


async def endpoints(
    ctx: context.RequestContext, _caller: context.Caller, _request: kv_types.Nothing
) -> kv_types.Endpoints:
    return kv_types.Endpoints(endpoints=ctx.component(DirectService).list_endpoints())


def requests_metric(requests: Mapping[tuple[str, str], int]) -> measurements.Family:
    return metric_catalogue.labelled(
        "direct_requests_total",
        (({"operation": verb, "code": code or "ok"}, count) for (verb, code), count in requests.items()),
    )


def open_feed(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Watch) -> operations.Feed:
    return operations.Feed(operations.Access(ctx, caller), request, BATCH_COST)


async def wait_for_turn(
    ctx: context.RequestContext, caller: context.Caller, request: kv_types.AwaitTurn
) -> kv_types.Turn:
    """Wait until no key in a lock's queue is older than the caller's. Only the key directly ahead is watched, so a
    release wakes one waiter. Raises `NotAllowedError` if the caller may not read the queue, or any error of the store.
    """
    access = operations.Access(ctx, caller)
    prefix, store = access.prefix(request.queue, "", writes=False), access.space.store
    replica = access.space.replica  # up to date since the token was read, and then through the watch
    own_key = access.key(request.key, "", writes=False)
    wait_s = min(max(request.wait_s, 0.0), operations.WAIT_S)
    with access.space.ceilings.watches.hold(access.holder), anyio.move_on_after(wait_s):
        while True:
            revision = 0 if replica is None else replica.revision
            try:
                ahead, is_queued, revision = await _find_position(access, prefix, own_key, request.revision, revision)
            except errors.ConflictError:  # the revision was compacted between two pages; the client tries again
                break
            if not ahead:
                return kv_types.Turn(first=is_queued)
            with contextlib.closing(store.watch(ahead, revision + 1, exact=True)) as watch:
                await watch.next()
    return kv_types.Turn(first=False)


async def _find_position(
    access: operations.Access, prefix: bytes, own_key: bytes, own_revision: int, revision: int
) -> tuple[bytes, bool, int]:
    """Read a queue in pages, because its prefix may cover any number of ordinary keys. Return the key directly ahead
    of the caller's (empty if there is none), whether the caller's key exists, and the revision that was read.
    """
    ahead, is_queued, after = (0, b""), False, b""
    while True:
        page = await access.space.store.scan(prefix, limit=limits.KV_PAGE_KEYS, revision=revision, after=after)
        access.charge(len(page.items))
        revision = revision or page.revision
        for item in page.items:
            if item.create_revision < own_revision:
                ahead = max(ahead, (item.create_revision, item.key))
            elif item.create_revision == own_revision and item.key == own_key:
                is_queued = True
        if not page.more:
            return ahead[1], is_queued, revision
        after = page.items[-1].key
        await anyio.sleep(limits.KV_TURN_PAUSE_S)
