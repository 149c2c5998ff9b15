"""Raises the feature level of a store in an external etcd. The coordinator must decide when to do so, because etcd
does not know which versions the coordinators run.

The level is raised on request, or automatically after an upgrade has been possible for `commands.RISE_AFTER_S`
without interruption.

Invariant: the level rises only while every other server with access to the store is connected and supports the
newest protocol.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import anyio

from coordinator.releases.revisions import plan
from coordinator.request import context, installed_versions
from coordinator.store import commands
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.host import logs

POLL_INTERVAL_S: Final = 60.0
"""The interval between checks of whether all coordinator servers are online and upgraded."""

_LOG = logs.Log("mic")


async def servers_blocking_upgrade(ctx: context.RequestContext) -> tuple[names.ServerName, ...]:
    """Return the other coordinator servers that block an upgrade of the store, because they are offline or run an
    older version.
    """
    offline = plan.offline_servers(ctx, ctx.state.document) | installed_versions.outdated_servers(ctx).keys()
    return tuple(sorted((await plan.store_members(ctx) - {ctx.deps.server}) & offline))


async def raise_level_if_unblocked(ctx: context.RequestContext, raise_level: Callable[[], Awaitable[int]]) -> int:
    """Raise the store's feature level and return the new level. Raises `RefusedError` if another coordinator server
    is offline or runs an older version. Store errors are propagated.
    """
    if (await ctx.store.status()).shared and (blockers := await servers_blocking_upgrade(ctx)):
        raise errors.RefusedError(
            f"cannot upgrade the store now: {', '.join(blockers)} may be offline or may still run an older version",
            hint="make sure that all servers with the mic role are online and upgraded, then try again",
        )
    return await raise_level()


class UpgradeTimer:
    """Times the waiting period before an automatic upgrade of the store's feature level. The period starts again
    whenever something blocks the upgrade.
    """

    def __init__(self) -> None:
        self._since: float | None = None

    def is_due(self, *, free: bool, now: float) -> bool:
        """Return whether the store's feature level should be raised now. `free` says whether all servers with
        access to the store are online and run the newest version.
        """
        if not free:
            self._since = None
            return False
        self._since = now if self._since is None else self._since
        return now - self._since >= commands.RISE_AFTER_S


async def run_upgrade_loop(
    active: Callable[[], context.RequestContext | None], raise_level: Callable[[], Awaitable[int]]
) -> None:
    """Check periodically whether the store's feature level is due to be raised, and raise it if so, until
    cancelled. `active` returns the local coordinator's request context if that coordinator is the leader, and None
    otherwise.
    """
    wait = UpgradeTimer()
    while True:
        ctx = active()
        if ctx is not None and ctx.store.level < commands.LEVEL:
            try:
                if wait.is_due(free=not await servers_blocking_upgrade(ctx), now=ctx.clock.monotonic()):
                    _LOG.info(
                        "raised the store's feature level",
                        level=await raise_level_if_unblocked(ctx, raise_level),
                    )
            except (errors.TiercastError, OSError) as problem:
                _LOG.warning("cannot raise the store's feature level", reason=redaction.reason(problem))
        await anyio.sleep(POLL_INTERVAL_S)
