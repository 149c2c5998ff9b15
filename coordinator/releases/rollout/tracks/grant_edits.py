"""Warns if a change and an unfinished rollout edit the same grant. No plan shows grants, because only the source has
them.
"""

from collections.abc import Collection

import msgspec

from coordinator.releases.revisions import document_source, kept_source
from coordinator.releases.rollout.tracks import composition
from coordinator.request import context, tracks
from tiercast.api import findings
from tiercast.common import wording


async def with_overlap_warning(
    ctx: context.RequestContext, requested: document_source.Prepared, ended: Collection[str]
) -> document_source.Prepared:
    """Warn if the `requested` document has a third version of a grant that a staged release or a migration edits. The
    user may have based the files on either of the other two, so the merge cannot know which entries are meant to go.
    `ended` names the tracks whose rollout the change replaces.
    """
    ends = ((), ()) if tracks.JOINT in ended else await kept_source.migration_files(ctx.root)
    for track, latest in ctx.root.state.tracks.items():
        if (record := latest.staged) and not record.migration and track not in ended and record.changes_shared_part:
            ends = (
                await kept_source.files_of_revision(ctx, ctx.state.version.revision),
                await kept_source.files_of_revision(ctx, record.version.revision),
            )
    versions = (*ends, requested.texts)
    if not all(map(kept_source.is_source, versions)):
        return requested
    before, after, new = [await kept_source.declared_grants(texts) for texts in versions]
    names = sorted(
        name for name in {*before, *after} if len({one.get(name) for one in (before, after, new)}) == len(versions)
    )
    if not names:
        return requested
    finding = findings.Finding(
        "S01",
        "warning",
        ("schema",),
        f"this change and the rollout in progress both edit the grant of {wording.listing(names)}, so the grant in "
        "force may differ from your files; check it with `tiercast show`, and apply your files again "
        "when the rollout has ended",
    )
    warning = await composition.locate_finding(finding, requested.texts, ())
    return msgspec.structs.replace(requested, warnings=(*requested.warnings, warning))
