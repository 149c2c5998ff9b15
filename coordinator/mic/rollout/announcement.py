"""Keeps what becomes of a rollout in stages, or of a revision that needs a confirmation, among the events."""

from coordinator import names
from coordinator.mic.request import change_events, context
from coordinator.mic.state import records
from coordinator.support import trace_context

KIND = "stages"


async def begin(
    ctx: context.RequestContext, change: context.Change, held: records.Staged, changed: str
) -> None:
    """Commit the beginning of a rollout in stages with its event. As `commit`."""
    trace = trace_context.read("" if change.caller is None else change.caller.trace)
    event = records.Event(
        ctx.clock.wall(),
        KIND,
        held.version,
        now="begun",
        reason=f"stages {', '.join(one.text for one in held.stages)}",
        author=held.author,
        message=held.message,
        changed=changed,
        trace="" if trace is None else trace.trace,
    )
    await change_events.commit(ctx, change, (event,))


async def commit(
    ctx: context.RequestContext, change: context.Change, version: names.Version, told: tuple[str, str]
) -> None:
    """Commit the change with its event: the new state, and why. `turn` must be held. Raises what a commit raises."""
    now, reason = told
    author = "" if change.caller is None else change.caller.name
    event = records.Event(ctx.clock.wall(), KIND, version, now=now, reason=reason, author=author)
    await change_events.commit(ctx, change, (event,))
