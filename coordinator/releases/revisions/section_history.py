"""Finds the revisions that have edited an application's section of the source, and the release that a
rollback undoes.
"""

import anyio.to_thread

from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins
from coordinator.request import context, rollout_history, tracks
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import application_parts, applications, release_labels
from tiercast_core.document.reading import application_sections


async def differing_sections(one: kept_source.Texts, other: kept_source.Texts) -> frozenset[str]:
    """Return the sections in which two sources differ. `default` stands for everything outside `applications`."""
    if not kept_source.contents_differ(one, other):
        return frozenset()
    old, new = (tuple((file.name, file.text) for file in texts) for texts in (one, other))
    return await anyio.to_thread.run_sync(application_sections.changed_applications, old, new)


async def edited_sections(ctx: context.RequestContext, old: int, new: int) -> frozenset[str]:
    """Return the sections in which two stored revisions differ. If either has lost its source, return the applications
    whose compiled parts differ.
    """
    before = await kept_source.files_of_revision(ctx, old)
    after = await kept_source.files_of_revision(ctx, new)
    if kept_source.is_source(before) and kept_source.is_source(after):
        return await differing_sections(before, after)
    return await recompiled_applications(ctx, old, new)


async def recompiled_applications(ctx: context.RequestContext, old: int, new: int) -> frozenset[str]:
    """Return the applications whose compiled parts differ between two stored revisions."""
    first, second = await ctx.document(old), await ctx.document(new)
    if first is None or second is None:
        return frozenset()
    return await plan.run_in_thread_if_large(ctx.state, application_parts.changed_applications, first, second)


async def edits_other_sections(ctx: context.RequestContext, revision: int, application: str) -> bool:
    """Return whether a revision changes more than an application's section, or can no longer be compared with its
    parent.
    """
    parent = rollout_history.previous_revision(ctx, revision) if revision in ctx.state.records else 0
    return not parent or bool(await edited_sections(ctx, parent, revision) - {application})


async def may_edit_other_sections(ctx: context.RequestContext, revision: int, application: str) -> bool:
    """Do what `edits_other_sections` does, but allow for lost sources. Without both sources, a change of a shared value
    cannot be told from an edit of the section, unless a team's token has issued the revision.
    """
    if await edits_other_sections(ctx, revision, application):
        return True
    entries = ctx.state.rollouts.values()
    is_of_team = any(one.is_of_team and one.version.revision == revision for one in entries)
    return not (is_of_team or await have_sources(ctx, rollout_history.previous_revision(ctx, revision), revision))


async def staged_release_to_undo(ctx: context.RequestContext, application: str) -> tuple[str, Record] | None:
    """Return the track and the record of an application's last release, if that release is still staged. The rollback
    of the application then withdraws the release, and leaves the active revision as it is.
    """
    staged = [
        (track, record)
        for track, latest in ctx.root.state.tracks.items()
        if (record := latest.staged) and not record.migration
    ]
    for track, record in sorted(staged, key=lambda one: one[1].first_version, reverse=True):
        if await _is_release_of(ctx, record, application):
            return None if await _has_been_passed(ctx, record, application) else (track, record)
    return None


async def _is_release_of(ctx: context.RequestContext, record: Record, application: str) -> bool:
    """Return whether a staged rollout releases something that a rollback can restore, unlike a rotation or an upgrade.
    A joint release belongs to an application only if it edits the application's section.
    """
    if application not in (record.applications or (application,)):
        return False
    active, staged = ctx.state.version.revision, record.version.revision
    has_sources = await have_sources(ctx, active, staged)
    if not has_sources:
        old, new = ctx.state.document, await ctx.document(staged)
        if new is None or release_labels.of_document(old) != release_labels.of_document(new):
            return False
        if await plan.run_in_thread_if_large(ctx.state, secret_pins.rotated_versions, old, new):
            return False
    edited = await edited_sections(ctx, active, staged)
    if len(record.applications) != 1:
        return application in edited
    if not record.changes_shared_part:  # the revision may carry other releases too
        edited &= set(record.applications) - {applications.DEFAULT}
    return bool(edited) or not has_sources


async def have_sources(ctx: context.RequestContext, *revisions: int) -> bool:
    """Return whether all these revisions have `tiercast/2` source files."""
    sources = [await kept_source.files_of_revision(ctx, revision) for revision in revisions]
    return all(map(kept_source.is_source, sources))


async def _has_been_passed(ctx: context.RequestContext, record: Record, application: str) -> bool:
    """Return whether a later change, such as a hotfix, has passed a staged release and is still in force."""
    active, entries = ctx.state.version.revision, tracks.history_of_applications(ctx.state, ())
    stored = [one.version.revision for one in entries if one.version.revision in ctx.state.records]
    earlier = (revision for revision in stored if revision < record.first_version.revision)
    start = next(earlier, min(stored, default=active))
    if start == active or ctx.state.records[start].digest == ctx.state.content.digest:
        return False
    return (
        application in await edited_sections(ctx, start, active)
        and application in await recompiled_applications(ctx, start, active)
        and not await _section_changes_nothing(ctx, application, start)
    )


class _SectionComparisons(dict[tuple[names.Version, str, int], bool]):
    """Caches `_section_changes_nothing` for the active revision, because every request for an application's history
    needs it.
    """


async def _section_changes_nothing(ctx: context.RequestContext, application: str, revision: int) -> bool:
    """Return whether the active source is known to compile to the same document with an application's section from
    another revision. Comparing the two revisions is not enough, because a new branch or a rotation alters the
    application's roles too.
    """
    cache, key = ctx.component(_SectionComparisons), (ctx.state.version, application, revision)
    if key in cache:
        return cache[key]
    earlier = await files_with_section(ctx, application, revision)
    current = await kept_source.files_of_revision(ctx, ctx.state.version.revision)
    if application == applications.DEFAULT or not all(map(kept_source.is_source, (earlier, current))):
        return False
    old, new = (tuple((file.name, file.text) for file in texts) for texts in (earlier, current))
    try:
        restored = await anyio.to_thread.run_sync(application_sections.with_sections, new, old, (application,))
        first, second = [
            await document_source.prepare_document(ctx, base.Source(files=tuple(base.File(*one) for one in files)))
            for files in (new, restored)
        ]
    except errors.TiercastError:  # the rollback itself reports the error
        return False
    for outdated in [one for one in cache if one[0] != key[0]]:
        del cache[outdated]
    cache[key] = first.digest == second.digest
    return cache[key]


async def files_with_section(ctx: context.RequestContext, application: str, revision: int) -> kept_source.Texts:
    """Return the files of a revision. If a recovery has lost them, return the source of the first later revision in
    which the application is the same, or nothing if there is no such revision.
    """
    if files := await kept_source.files_of_revision(ctx, revision):
        return files
    for entry in reversed(tracks.history_of_applications(ctx.state, ())):
        later = entry.version.revision
        if later <= revision or not {revision, later} <= ctx.state.records.keys():
            continue
        files = await kept_source.files_of_revision(ctx, later)
        if kept_source.is_source(files) and application not in await recompiled_applications(ctx, revision, later):
            return files
    return ()


async def has_active_section(ctx: context.RequestContext, application: str, revision: int) -> bool:
    """Return whether a revision has the active section of an application."""
    if revision not in ctx.state.records:
        return False
    return application not in await edited_sections(ctx, revision, ctx.state.version.revision)


async def revision_to_restore(ctx: context.RequestContext, application: str) -> int:
    """Return the revision whose section undoes an application's last active release, whatever else has changed since.
    Raises `NotFoundError` if there is none, and `RefusedError` if that release lies outside the section.
    """
    own, active = tracks.context_for_application(ctx, application), ctx.state.version.revision
    await _check_last_release(ctx, application)
    other_text = 0  # the best revision whose section differs without any effect
    for revision in rollout_history.rollback_candidates(own):
        if application in await edited_sections(ctx, revision, active):
            document = await ctx.document(revision)
            if document is not None and application in applications.of_document(document):
                if not await _section_changes_nothing(ctx, application, revision):
                    return revision
                other_text = other_text or revision
    if other_text:
        return other_text
    raise errors.NotFoundError(
        f"there is nothing to roll back to: no stored revision has another section for {application}",
        hint="choose the revision to restore with `--to N`",
    )


async def revision_after_withdrawal(ctx: context.RequestContext, application: str) -> int:
    """Return the application's newest revision that has the active section, or 0 unless its last release is staged."""
    if not await staged_release_to_undo(ctx, application):
        return 0
    active = ctx.state.version.revision
    for entry in tracks.history_of_applications(ctx.state, (application,)):
        revision = entry.version.revision
        if (
            revision <= active
            and revision in ctx.state.records
            and not rollout_history.was_never_active(ctx, revision)
            and application not in await edited_sections(ctx, revision, active)
        ):
            return revision
    return active


async def _check_last_release(ctx: context.RequestContext, application: str) -> None:
    """Reject the rollback of a section if the application's own last release has edited only the shared part."""
    for entry in tracks.history_of_applications(ctx.state, (application,)):
        revision = entry.version.revision
        parent = rollout_history.previous_revision(ctx, revision) if revision in ctx.state.records else 0
        if not parent or application in (edited := await edited_sections(ctx, parent, revision)):
            return
        if applications.DEFAULT in edited and entry.applications == (application,) and not entry.keeps_versions:
            raise errors.RefusedError(
                f"revision {revision} has changed {application} outside its section, so --app cannot undo it",
                hint="run `tiercast rollback` without --app, or name an earlier revision with --to",
            )
