"""Revisions that a MIC of 0.1.0 issued during a migration, of which it knew nothing: their changes are made to the goal too.

Law: what they changed holds at the end as well. Where the migration changes the same, it pauses before it replaces that.
"""

import functools

import msgspec

from coordinator.config.migration import merge
from coordinator.mic.config import plan, revision_traces
from coordinator.mic.request import context
from coordinator.mic.state import leadership, migrations

PLACES = 5


async def take(ctx: context.RequestContext, office: leadership.Office) -> None:
    """Bring the migration up to date when this MIC has taken office. Raises what a commit raises."""
    held = ctx.migration
    if held is None or not held.head.is_under_way:
        return
    known = await _last_known(ctx, held.head.base.revision)
    before = None if known == ctx.state.version.revision else await ctx.document(known)
    if before is None:
        return
    other = held.goal if held.head.back else held.base
    made, places = await plan.beside(
        ctx.state, functools.partial(merge.merged, before, held.target, other, ctx.state.document)
    )
    goal, base = (made.base, made.goal) if held.head.back else (made.goal, made.base)
    after = migrations.changed(held, goal, base, held.texts if goal == held.goal else ())
    if places:
        named = ", ".join(places[:PLACES])
        problem = f"revision {ctx.state.version.revision}, by a coordinator of an older version, changes {named} too"
        head = msgspec.structs.replace(after.head, state=migrations.State.PAUSED)
        after = msgspec.structs.replace(after, head=head, problem=problem)
    if after.head != held.head:
        await office.commit(migrations.puts(held, after))
    ctx.migration = after


async def _last_known(ctx: context.RequestContext, base: int) -> int:
    """The newest revision that a MIC of this version issued: 0.1.0 keeps no traces."""
    for revision in sorted(ctx.state.records, reverse=True):
        if revision > ctx.state.version.revision:
            continue  # prepared
        if revision <= base or await revision_traces.of_revision(ctx, revision) is not None:
            return revision
    return base
