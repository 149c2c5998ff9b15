"""Renders the steps of a migration in a plan."""

import msgspec

from coordinator.releases.migration import outdated
from coordinator.releases.revisions import plan
from coordinator.request import context
from coordinator.restarts import restart_status
from tiercast.api import base
from tiercast.common import limits
from tiercast_core.document.changes import rendering
from tiercast_core.document.migration import listed_steps, steps
from tiercast_core.document.migration import rendering as migration_rendering


async def page(
    ctx: context.RequestContext, migration_plan: steps.MigrationPlan, *, full: bool
) -> tuple[rendering.Rendered, tuple[str, ...]]:
    """Format the steps of a migration as text. Return the text, and a list of the join tokens and CLI contexts that
    will need a new address. The same list also appears at the end of the text.
    """
    stale = await outdated.describe_outdated_clients(ctx, ctx.state.document, migration_plan.steps[-1].document)
    rendered = await plan.run_in_thread_if_large(
        ctx.state,
        migration_rendering.render_migration,
        migration_plan,
        full=full,
        room=limits.PLAN_TEXT_BYTES,
    )
    heading = f"after step {len(migration_plan.steps)}, these clients or join tokens need a new address:"
    text = "\n    ".join((f"{rendered.text}\n{heading}", *stale)) if stale else rendered.text
    return msgspec.structs.replace(rendered, text=text), stale


async def with_steps(
    ctx: context.RequestContext,
    planned: base.Planned,
    migration_plan: steps.MigrationPlan,
    *,
    full: bool,
    opens_windows: bool = False,
) -> base.Planned:
    """Add the steps of a migration to a plan, and return the extended plan. If the change opens all maintenance
    windows, no step will wait for a connected server that now waits for its window.
    """
    rendered, stale = await page(ctx, migration_plan, full=full)
    listed = await plan.run_in_thread_if_large(ctx.state, listed_steps.to_api_steps, migration_plan, full=full)
    if opens_windows:
        view = ctx.convergence
        starting = {view.targets[one].name for one in restart_status.waiting_for_windows(ctx) if view.facts[one].links}
        listed = tuple(
            msgspec.structs.replace(step, waits_for=tuple(one for one in step.waits_for if one not in starting))
            for step in listed
        )
    return msgspec.structs.replace(
        planned, text=rendered.text, left_out=rendered.left_out, steps=listed, outdated=stale
    )
