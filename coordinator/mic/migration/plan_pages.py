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
    """Return the steps as text, followed by the join tokens and contexts that will need a new address."""
    return await _page(ctx, way, await _outdated(ctx, way), full=full)


async def _outdated(ctx: context.RequestContext, migration: steps.Way) -> tuple[str, ...]:
    return await outdated.told(ctx, ctx.state.document, migration.steps[-1].document)


async def _page(
    ctx: context.RequestContext, migration: steps.Way, stale: tuple[str, ...], *, full: bool
) -> rendering.Rendered:
    rendered = await plan.beside(
        ctx.state, functools.partial(way_rendering.page, migration, full=full, room=limits.PLAN_TEXT_BYTES)
    )
    if not stale:
        return rendered
    after = f"after step {len(migration.steps)}, these join tokens or CLI contexts need a new address:"
    return msgspec.structs.replace(
        rendered, text="\n".join((rendered.text, after, *(f"    {line}" for line in stale)))
    )


async def with_steps(
    ctx: context.RequestContext, planned: base.Planned, way: steps.Way, *, full: bool
) -> base.Planned:
    """Return the plan with the steps of the migration that makes the change."""
    stale = await _outdated(ctx, way)
    rendered = await _page(ctx, way, stale, full=full)
    listed = await plan.beside(ctx.state, functools.partial(listed_steps.listed, way, full=full))
    return msgspec.structs.replace(
        planned, text=rendered.text, left_out=rendered.left_out, steps=listed, outdated=stale
    )
