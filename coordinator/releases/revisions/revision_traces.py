"""Stores the trace of each revision. A trace identifies the request that created the revision and, once the
rollout has ended, shows how long each part of the rollout took.
"""

import msgspec

from coordinator.request import context
from coordinator.state import keys, records
from coordinator.store import commands
from tiercast.api import traces
from tiercast_core.propagation import convergence
from tiercast_core.support import trace_context


def start_operation(revision: int, caller: context.Caller, now: float) -> commands.Put:
    """Return the write that creates a revision's trace record. The write is committed in the transaction that
    applies the revision.
    """
    cause = trace_context.parse_traceparent(caller.trace)
    plan_ms = (now - caller.arrived) * 1000 if caller.arrived else -1.0
    return _put(revision, records.Trace("" if cause is None else str(cause), plan_ms))


def format_trace_id(caller: context.Caller) -> str:
    """Return the id of the caller's trace, formatted for an audit entry."""
    cause = trace_context.parse_traceparent(caller.trace)
    return "" if cause is None else f" (trace {cause.trace})"


def finish_operation(revision: int, trace: records.Trace, view: traces.TraceView) -> commands.Put:
    """Return the write that adds the timings of a finished rollout to the revision's trace record."""
    return _put(revision, msgspec.structs.replace(trace, view=msgspec.json.encode(view)))


def _put(revision: int, trace: records.Trace) -> commands.Put:
    return commands.put(keys.trace(revision), records.encode(trace))


async def of_revision(ctx: context.RequestContext, revision: int) -> records.Trace | None:
    """Return the trace of a revision, or None if the revision was applied by release 0.1.0, which stored no traces."""
    item = await ctx.store.get(keys.trace(revision))
    return None if item is None else records.TRACE.decode(item.value)


async def time_to_ready_ms(ctx: context.RequestContext, rollout: records.Rollout) -> float | None:
    """Return the milliseconds from a revision's activation until every reachable server was ready, or None if no
    trace records that time.
    """
    trace = await of_revision(ctx, rollout.version.revision)
    view = msgspec.json.decode(trace.view, type=traces.TraceView) if trace is not None and trace.view else None
    if view is None or (view.rollout, view.state) != (rollout.id, convergence.RolloutState.REACHED):
        return None
    return sum(step.took_ms for step in view.critical if step.what != "plan")


async def trace_id_of(ctx: context.RequestContext, revision: int) -> str:
    """Return the trace id of the request that applied a revision, or an empty string if that request had none."""
    trace = await of_revision(ctx, revision)
    known = None if trace is None else trace_context.parse_traceparent(trace.cause)
    return "" if known is None else known.trace
