"""Raises the level of a store in an external etcd, which does not know what programs the MICs run.

Law: the level rises only while every other server that was given the way to the store is linked and speaks the newest
protocol. It rises on request, or by itself after `commands.RISE_AFTER_S` of that without a break.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import anyio

from coordinator import errors, names
from coordinator.host import logs
from coordinator.mic.config import plan
from coordinator.mic.request import context
from coordinator.store import commands
from coordinator.support import redaction

LOOK_S: Final = 60.0
"""Between two looks at the servers."""

_LOG = logs.Log("mic")


async def behind(ctx: context.RequestContext) -> tuple[names.ServerName, ...]:
    """Other servers of the store that are away, or whose programs are older than this one."""
    away = plan.absent(ctx, ctx.state.document) | plan.older(ctx).keys()
    return tuple(sorted((await plan.members(ctx) - {ctx.deps.server}) & away))


async def raise_now(ctx: context.RequestContext, raise_level: Callable[[], Awaitable[int]]) -> int:
    """The new level. Raises `RefusedError` and what the store raises."""
    if (await ctx.store.status()).shared and (older := await behind(ctx)):
        raise errors.RefusedError(
            f"the store cannot rise now: {', '.join(older)} may open it with an older program",
            hint="let all servers with mic run the new program at once, then ask again",
        )
    return await raise_level()


class Wait:
    """Pure: since when nothing has stood in the way of the newest level."""

    def __init__(self) -> None:
        self._since: float | None = None

    def over(self, *, free: bool, now: float) -> bool:
        """Whether the level is to rise; `free`: all servers of the store run the newest program."""
        if not free:
            self._since = None
            return False
        self._since = now if self._since is None else self._since
        return now - self._since >= commands.RISE_AFTER_S


async def keep_raising(
    active: Callable[[], context.RequestContext | None], raise_level: Callable[[], Awaitable[int]]
) -> None:
    """Until cancelled. `active`: the MIC of this server while it is in office."""
    wait = Wait()
    while True:
        ctx = active()
        if ctx is not None and ctx.store.level < commands.LEVEL:
            try:
                if wait.over(free=not await behind(ctx), now=ctx.clock.monotonic()):
                    _LOG.info("store level raised", level=await raise_now(ctx, raise_level))
            except (errors.TiercastError, OSError) as problem:
                _LOG.warning("store level not raised", reason=redaction.reason(problem))
        await anyio.sleep(LOOK_S)
