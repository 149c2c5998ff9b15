"""Warns about a change that adds a reference to a role whose rename another application has staged."""

from coordinator.config import applications, expansion, model, references
from coordinator.config.changes import diff, transition
from coordinator.config.migration import role_references
from coordinator.mic.config import document_source, plan, renames
from coordinator.mic.request import context
from coordinator.mic.rollout.planning import guards
from coordinator.mic.state.rollout_record import Record
from coordinator.support import wording


async def warnings(
    ctx: context.RequestContext,
    document: document_source.Prepared,
    difference: diff.Difference,
    *,
    replaces: bool,
) -> tuple[transition.RuleWarning, ...]:
    """Return a warning for each staged release that the change would stop. Such a release would have to alter the new
    reference, which belongs to another application. `replaces` says whether the change ends the release of its track.
    """
    state = ctx.root.state
    staged = [
        latest.staged
        for track, latest in state.tracks.items()
        if latest.staged and latest.staged.applications and not (replaces and track == ctx.track)
    ]
    if not staged or not references.may_be_in_body(document.body):
        return ()
    if (prepared := await ctx.document(staged[0].version.revision)) is None:
        return ()
    return await plan.run_in_thread_if_large(
        document, _warnings, staged, (state.document, prepared), document.document, difference
    )


def _warnings(
    staged: list[Record],
    stored: tuple[model.Document, model.Document],
    new: model.Document,
    difference: diff.Difference,
) -> tuple[transition.RuleWarning, ...]:
    active, prepared = stored
    old, renamed = expansion.expand(active).roles, role_references.renamed_roles(prepared, (new,))
    added = {
        (applications.of_role(new, change.role), references.role_of(reference))
        for change in difference.roles
        if renamed and change.placed
        for reference in references.in_params(change.placed.params)
        - references.in_params(old[change.role].params if change.role in old else {})
    }
    result = []
    for record in staged:
        if roles := sorted(
            {
                role
                for owner, role in added
                if role in renamed
                and owner not in record.applications
                and applications.of_role(new, role) in record.applications
            }
        ):
            message = (
                f"this change adds a reference to {wording.listing(roles)}, which {guards.describe(record)} renames; "
                "if this change becomes active first, that rollout stops; then apply the whole document with "
                "the new name in both applications, and pass --replace"
            )
            result.append(transition.RuleWarning(renames.RULE, message))
    return tuple(result)
