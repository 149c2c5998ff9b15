"""Finds the staged renames that a change would stop, because it adds a reference to the role in another application."""

from coordinator.releases.revisions import plan
from coordinator.releases.rollout.planning import guards
from coordinator.request import context
from coordinator.state.rollout_record import Record
from tiercast.common import wording
from tiercast_core.document import applications, expansion, model, references
from tiercast_core.document.migration import role_references


async def conflicts(ctx: context.RequestContext, new: model.Document, *, replaces: bool = False) -> tuple[str, ...]:
    """Describe each staged release that the document `new` would stop. Such a release would have to alter the new
    reference, which belongs to another application. `replaces` says whether the change ends the release of its track.
    """
    state = ctx.root.state
    staged = [
        latest.staged
        for track, latest in state.tracks.items()
        if latest.staged and latest.staged.applications and not (replaces and track == ctx.track)
    ]
    if not staged or (prepared := await ctx.document(staged[0].version.revision)) is None:
        return ()
    return await plan.run_in_thread_if_large(state, _conflicts, staged, state.document, prepared, new)


def warning(conflict: str) -> str:
    """Return the warning for a change that is accepted in spite of one of its `conflicts`."""
    return (
        f"this change {conflict}; if this change becomes active first, that rollout stops; then apply the whole "
        "document with the new name in both applications, and pass --replace"
    )


def _conflicts(
    staged: list[Record], active: model.Document, prepared: model.Document, new: model.Document
) -> tuple[str, ...]:
    if not (renamed := role_references.renamed_roles(prepared, (new,))):
        return ()
    old = expansion.expand(active).roles
    added = {
        (applications.of_role(new, name), references.role_of(reference))
        for name, placed in expansion.expand(new).roles.items()
        if placed != old.get(name)
        for reference in references.in_params(placed.params)
        - references.in_params(old[name].params if name in old else {})
    }

    def referenced_roles(record: Record) -> set[str]:
        return {
            role
            for owner, role in added
            if role in renamed
            and owner not in record.applications
            and applications.of_role(new, role) in record.applications
        }

    return tuple(
        f"adds a reference to {wording.listing(sorted(roles))}, which {guards.describe(record)} renames"
        for record in staged
        if (roles := referenced_roles(record))
    )
