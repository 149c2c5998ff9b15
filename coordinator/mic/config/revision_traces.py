"""What is kept of the trace of each revision: who caused it from its apply on, and where the time went once it has ended."""

import msgspec

from coordinator.apitypes import traces
from coordinator.mic.request import context
from coordinator.mic.state import keys, records
from coordinator.propagation import convergence
from coordinator.store import commands
from coordinator.support import trace_context


def begun(revision: int, caller: context.Caller, now: float) -> commands.Put:
    """Written in the transaction of an apply."""
    cause = trace_context.read(caller.trace)
    plan_ms = (now - caller.arrived) * 1000 if caller.arrived else -1.0
    return _put(revision, records.Trace("" if cause is None else str(cause), plan_ms))


def told(caller: context.Caller) -> str:
    """For the audit: the trace in which the caller asked."""
    cause = trace_context.read(caller.trace)
    return "" if cause is None else f" (trace {cause.trace})"


def ended(revision: int, held: records.Trace, view: traces.TraceView) -> commands.Put:
    """Written when the rollout has ended."""
    return _put(revision, msgspec.structs.replace(held, view=msgspec.json.encode(view)))


def _put(revision: int, held: records.Trace) -> commands.Put:
    return commands.put(keys.trace(revision), records.encode(held))


async def of_revision(ctx: context.RequestContext, revision: int) -> records.Trace | None:
    """None where an older program applied it."""
    item = await ctx.store.get(keys.trace(revision))
    return None if item is None else records.TRACE.decode(item.value)


async def reached_ms(ctx: context.RequestContext, rollout: records.Rollout) -> float | None:
    """Time from its activation until every reachable server was ready, while others were absent; None where no trace of that
    is kept.
    """
    held = await of_revision(ctx, rollout.version.revision)
    view = msgspec.json.decode(held.view, type=traces.TraceView) if held is not None and held.view else None
    if view is None or (view.rollout, view.state) != (rollout.id, convergence.RolloutState.REACHED):
        return None
    return sum(step.took_ms for step in view.critical if step.what != "plan")


async def cause(ctx: context.RequestContext, revision: int) -> str:
    """Id of the trace in which a revision was applied; empty where none was named."""
    held = await of_revision(ctx, revision)
    known = None if held is None else trace_context.read(held.cause)
    return "" if known is None else known.trace
