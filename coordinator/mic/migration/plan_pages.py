"""Renders the steps of a migration in a plan."""

import functools

import msgspec

from coordinator import limits
from coordinator.apitypes import base, listed_steps
from coordinator.config.changes import rendering
from coordinator.config.migration import rendering as way_rendering
from coordinator.config.migration import steps
from coordinator.mic.config import plan
from coordinator.mic.migration import outdated
from coordinator.mic.request import context


async def page(ctx: context.RequestContext, way: steps.Way, *, full: bool) -> rendering.Rendered:
    """The steps as text, with what needs another address afterwards."""
    return await _page(ctx, way, await _outdated(ctx, way), full=full)


async def _outdated(ctx: context.RequestContext, way: steps.Way) -> tuple[str, ...]:
    return await outdated.told(ctx, ctx.state.document, way.steps[-1].document)


async def _page(
    ctx: context.RequestContext, way: steps.Way, old: tuple[str, ...], *, full: bool
) -> rendering.Rendered:
    shown = await plan.beside(
        ctx.state, functools.partial(way_rendering.page, way, full=full, room=limits.PLAN_TEXT_BYTES)
    )
    if not old:
        return shown
    after = f"after step {len(way.steps)}, these need a new address:"
    return msgspec.structs.replace(shown, text="\n".join((shown.text, after, *(f"    {one}" for one in old))))


async def with_steps(
    ctx: context.RequestContext, planned: base.Planned, way: steps.Way, *, full: bool
) -> base.Planned:
    """The plan of a change that one step cannot make, with its steps."""
    old = await _outdated(ctx, way)
    shown = await _page(ctx, way, old, full=full)
    listed = await plan.beside(ctx.state, functools.partial(listed_steps.listed, way, full=full))
    return msgspec.structs.replace(
        planned, text=shown.text, left_out=shown.left_out, steps=listed, outdated=old
    )
