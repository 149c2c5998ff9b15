"""Finds the source files of a revision.

A revision normally stores the files that were uploaded for it. The coordinator also generates revisions without
files, such as the steps of a migration. Those revisions use the files of another revision, so that a `tiercast/2`
source is not lost.
"""

from collections.abc import Sequence

import anyio.to_thread

from coordinator.request import context, tracks
from coordinator.state import chunks, keys, records
from tiercast_core.document import equivalence, grants
from tiercast_core.document.reading import application_sections

Texts = tuple[records.Text, ...]


def is_source(texts: Sequence[records.Text]) -> bool:
    """Return whether the files are a `tiercast/2` document."""
    return equivalence.is_source(file.text for file in texts)


def uses_tiercast2_rules(ctx: context.RequestContext, texts: Sequence[records.Text]) -> bool:
    """Return whether the rules of `tiercast/2` apply to a new revision with these files. A revision without files,
    such as a step of a migration, follows the active revision.
    """
    target = ctx.state.content.target
    if texts or target is None:
        return is_source(texts)
    return target.content.active.revision in target.content.second_schema


def contents_differ(old: Sequence[records.Text], new: Sequence[records.Text]) -> bool:
    """Return whether the contents of two sets of files differ. File names are ignored, because they depend on the
    working directory of the command.
    """
    return sorted(file.text for file in old) != sorted(file.text for file in new)


def concatenate(texts: Sequence[records.Text]) -> str:
    """Concatenate a document's files in the order of their names, so that two documents can be compared line by
    line.
    """
    return "---\n".join(file.text for file in sorted(texts, key=lambda file: file.name))


async def _stored(ctx: context.RequestContext, revision: int) -> Texts:
    data = await chunks.read(ctx.store, keys.document(revision))
    return () if data is None else records.TEXTS.decode(data)


async def files_of_revision(ctx: context.RequestContext, revision: int) -> Texts:
    """Return the files that were uploaded for a revision.

    If the revision has no files, look for the newest earlier revision that has files and the same document. Return
    the files of that revision if they are a `tiercast/2` source, unless they would bring back earlier grants.
    """
    known = ctx.state.records
    if (texts := await _stored(ctx, revision)) or revision not in known:
        return texts
    for earlier in sorted(known, reverse=True):
        is_same = earlier < revision and known[earlier].digest == known[revision].digest
        if is_same and (texts := await _stored(ctx, earlier)):
            return texts if is_source(texts) and not await _has_outdated_grants(ctx, earlier, revision) else ()
    return ()


async def _has_outdated_grants(ctx: context.RequestContext, earlier: int, revision: int) -> bool:
    """Return whether the grants have changed between two revisions. Equal documents can have different grants, and
    after a recovery, even a team can issue a revision without files.
    """
    if not is_recovered(ctx) or (last := await last_active_source_revision(ctx, revision)) <= earlier:
        return False
    old, new = await _stored(ctx, earlier), await _stored(ctx, last)
    return await declared_grants(old) != await declared_grants(new)


async def declared_grants(texts: Texts) -> grants.Grants:
    """Return the grants in some files, which have none unless they are a `tiercast/2` source."""
    if not is_source(texts):
        return {}
    files = tuple((file.name, file.text) for file in texts)
    return await anyio.to_thread.run_sync(application_sections.declared_grants, files)


def is_recovered(ctx: context.RequestContext) -> bool:
    """Return whether the history reaches back to a recovery."""
    return any(one.author == records.RECOVERY_AUTHOR for one in ctx.root.state.rollouts.values())


async def revisions_replacing_lost_source(ctx: context.RequestContext) -> frozenset[int]:
    """Return the revisions that stand in for the source files, if a recovery has left the active revision without them:
    the last active source, the later revisions of the backup, and the revision of the recovery.
    """
    root = ctx.root
    if not is_recovered(root) or await current(root) or not (last := await last_active_source_revision(root)):
        return frozenset()
    entries = root.state.rollouts.values()
    recoveries = sorted(one.version.revision for one in entries if one.author == records.RECOVERY_AUTHOR)
    following = next((revision for revision in recoveries if revision > last), last)
    return frozenset((*range(last, following + 1), recoveries[-1]))


async def migration_files(ctx: context.RequestContext) -> tuple[Texts, Texts]:
    """Return the source files of the current migration's origin document and of its destination document. Both are
    empty if no migration is in progress.
    """
    latest = ctx.state.latest_rollout
    record = latest.in_progress
    if record is None or record.migration is None or latest.documents is None:
        return (), ()
    goal, base = latest.documents.texts, latest.documents.base_texts
    start = ctx.state.records.get(record.base.revision)
    if not base and start is not None and start.digest == record.migration.before:
        base = await files_of_revision(ctx, record.base.revision)
    return (goal, base) if record.migration.back else (base, goal)


async def current(ctx: context.RequestContext) -> Texts:
    """Return the source files that a user should edit to make the next change. These are normally the files of the
    active revision. During a migration to a `tiercast/2` document, they are the files of that document.
    """
    _origin, destination = await migration_files(ctx)
    return destination if is_source(destination) else await files_of_revision(ctx, ctx.state.version.revision)


async def last_active_source_revision(ctx: context.RequestContext, newest: int = 0) -> int:
    """Do what `last_source_revision` does among the revisions that are known to have been active, up to `newest`."""
    for entry in tracks.history_of_applications(ctx.root.state, ()):
        revision = entry.version.revision
        if revision <= (newest or revision) and (texts := await _stored(ctx, revision)):
            return revision if is_source(texts) else 0
    return 0


async def last_source_revision(ctx: context.RequestContext) -> int:
    """Return the revision that holds the current `tiercast/2` source files.

    The search goes backwards from the active revision, and stops at the first revision with uploaded files. Return
    0 if those files are not a `tiercast/2` document.
    """
    for revision in sorted(ctx.state.records, reverse=True):
        if revision <= ctx.state.version.revision and (texts := await _stored(ctx, revision)):
            return revision if is_source(texts) else 0
    return 0
