"""Finds the recent edits of the source that new files would undo, although the compiled document does not show it.

The search goes backwards from the active revision, like that of `undone`. It ends for a section of the source at the
first revision that has edited the section, and whose edit the new files contain.
"""

from collections.abc import Collection, Iterator

import anyio.to_thread

from coordinator.releases.revisions import document_source, kept_source, section_history
from coordinator.request import context, rollout_history, tracks
from tiercast_core.document import applications
from tiercast_core.document.changes import source_edits
from tiercast_core.document.reading import section_index

COMMENTS = "comments"


def as_source(texts: kept_source.Texts) -> source_edits.Source:
    return source_edits.Source(tuple((file.name, file.text) for file in texts))


async def find(
    ctx: context.RequestContext, document: document_source.Prepared, explained: Collection[int], limit: int
) -> dict[int, tuple[str, ...]]:
    """Return what the files of a document would undo of each of the last `limit` revisions. The revisions that are
    `explained` by the compiled document are left out.
    """
    current = await kept_source.files_of_revision(ctx, ctx.state.version.revision) if document.texts else ()
    if not (kept_source.is_source(current) and kept_source.is_source(document.texts)):
        return {}
    active, new = as_source(current), as_source(document.texts)
    number, edited, after = ctx.state.version.revision, current, active
    has_sections, found = bool(tracks.application_names(ctx.root.state)), {}
    unproven = {applications.DEFAULT} if kept_source.contents_differ(current, document.texts) else set()
    if has_sections:
        unproven |= await section_history.differing_sections(current, document.texts)
    for parent in _earlier_revisions(ctx, limit if unproven else 0):
        if not (earlier := await kept_source.files_of_revision(ctx, parent)):
            continue  # a step of a migration
        if not kept_source.is_source(earlier):
            break
        before = as_source(earlier)
        fate = await anyio.to_thread.run_sync(source_edits.fate_of_edit, before, after, active, new)
        places = [".".join(path) for path in fate.undone if _section_of(path, has_sections=has_sections) in unproven]
        places += [COMMENTS] if fate.undoes_comments and applications.DEFAULT in unproven else []
        if places and number not in explained:
            found[number] = tuple(places)
        if fate.is_kept:
            sections = await section_history.differing_sections(earlier, edited) if has_sections else ()
            if not (unproven := unproven.difference(sections or (applications.DEFAULT,))):
                break
        number, edited, after = parent, earlier, before
    return found


def _section_of(path: tuple[str, ...], *, has_sections: bool) -> str:
    return path[1] if has_sections and path[0] == section_index.KEY and len(path) > 1 else applications.DEFAULT


def _earlier_revisions(ctx: context.RequestContext, limit: int) -> Iterator[int]:
    """Yield the revisions that have led to the active one, newest first."""
    number = ctx.state.version.revision
    for _ in range(limit):
        if number not in ctx.state.records or not (number := rollout_history.previous_revision(ctx, number)):
            return
        yield number
