"""Finds the applications that the events of a revision concern.

The history entry of a recovery names no application, because it begins a new generation for all of them. Its events
describe the change that the recovered revision contains, and therefore concern only the applications of that change.
"""

from coordinator.releases.revisions import plan
from coordinator.request import context, tracks
from coordinator.state import records
from tiercast_core import names
from tiercast_core.document import application_parts


class _Recovered(dict[names.Version, tuple[str, ...]]):
    """The applications that each recovered revision has changed, or no names if they are unknown."""


def by_revision(ctx: context.RequestContext) -> dict[names.Version, tuple[str, ...]]:
    """Return the applications that each revision has changed when it became active. Call `load_recovery` first."""
    recovered = ctx.component(_Recovered)
    return {
        entry.version: recovered.get(entry.version, entry.applications)
        for entry in tracks.history_of_applications(ctx.state, ())
    }


async def load_recovery(ctx: context.RequestContext) -> None:
    """Work out the applications of the active revision, if a recovery has issued it."""
    state, recovered = ctx.state, ctx.component(_Recovered)
    entry = state.rollouts.get(state.rollout)
    if entry is None or entry.author != records.RECOVERY_AUTHOR or entry.version in recovered:
        return
    earlier = [one for one in tracks.history_of_applications(state, ()) if one.version < entry.version]
    is_known = bool(earlier and state.document.applications)
    recovered[entry.version] = await _changed_since(ctx, earlier[0]) if is_known else ()


async def _changed_since(ctx: context.RequestContext, previous: records.Rollout) -> tuple[str, ...]:
    state = ctx.state
    if previous.digest == state.content.digest:
        return previous.applications
    record = state.records.get(previous.version.revision)
    document = await ctx.document(record.revision) if record and record.digest == previous.digest else None
    if document is None:
        return ()
    compare = application_parts.changed_applications
    return tuple(sorted(await plan.run_in_thread_if_large(state, compare, document, state.document)))
