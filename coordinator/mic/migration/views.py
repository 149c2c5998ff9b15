"""Answers about migrations."""

import functools

import msgspec

from coordinator import limits, names
from coordinator.apitypes import base, listed_steps
from coordinator.apitypes import migration as apitypes_migration
from coordinator.config.changes import rendering
from coordinator.config.migration import rendering as way_rendering
from coordinator.config.migration import steps
from coordinator.mic.config import plan
from coordinator.mic.migration import outdated
from coordinator.mic.request import context, long_poll
from coordinator.mic.state import membership, migrations
from coordinator.mic.views import status
from coordinator.propagation import convergence

NAMED = 50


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
    after = f"after step {len(way.steps)}, another address is needed by"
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


def _is_waited_for(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Whether it has not converged since the gates were looked at."""
    facts = ctx.master.convergence.facts.get(server)
    return facts is None or facts.sync is not convergence.Sync.CONVERGED


async def view(ctx: context.RequestContext, held: migrations.Held) -> apitypes_migration.MigrationView:
    """The present state of a migration."""
    head = held.head
    if head.is_under_way:
        old = await outdated.told(ctx, held.base, held.target)
    else:
        old = await outdated.told(ctx, await ctx.document(head.base.revision), ctx.state.document)
    known = membership.by_name(ctx.state.content)
    waited = [
        name
        for name in sorted({server for gate in held.gates for server in gate.servers})
        if name not in known or _is_waited_for(ctx, known[name].server_id)
    ]
    rows = []
    for name in waited[:NAMED]:
        admission = known.get(name)
        if admission is not None and admission.server_id in ctx.master.convergence.asked:
            rows.append(status.blocking(ctx, admission.server_id))
        else:
            rows.append(base.Blocking(name, "", "unknown", membership.NOT_ENROLLED, 0.0))
    return apitypes_migration.MigrationView(
        id=head.id,
        state=head.state,
        author=head.author,
        message=head.message,
        begun=head.begun,
        base=head.base,
        version=ctx.state.version,
        rollout=ctx.state.rollout,
        done=head.done,
        total=head.total,
        back=head.back,
        waits=tuple(gate.text + (f": {gate.closed}" if gate.closed else "") for gate in held.gates),
        asks=tuple(url for gate in held.gates for url in gate.asks),
        waits_for=tuple(rows),
        left_out=max(0, len(waited) - NAMED),
        problem=held.problem,
        stranded=tuple(
            name for name in head.stranded if name in known and _is_waited_for(ctx, known[name].server_id)
        ),
        outdated=old,
        index=long_poll.index(ctx),
    )
