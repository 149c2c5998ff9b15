"""Finds the revisions that have edited an application's section of the source."""

import anyio.to_thread

from coordinator import errors
from coordinator.config import application_parts, applications
from coordinator.config.reading import application_sections
from coordinator.mic.config import kept_source, plan
from coordinator.mic.request import context, release_names, tracks
from coordinator.mic.request import rollout as history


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
    before, after = (
        await kept_source.files_of_revision(ctx, old),
        await kept_source.files_of_revision(ctx, new),
    )
    if kept_source.is_source(before) and kept_source.is_source(after):
        return await differing_sections(before, after)
    first, second = await ctx.document(old), await ctx.document(new)
    if first is None or second is None:
        return frozenset()
    return await plan.run_in_thread_if_large(ctx.state, application_parts.changed_applications, first, second)


async def revision_to_restore(ctx: context.RequestContext, application: str) -> int:
    """Return the revision whose section undoes an application's last release, whatever else has changed since. Raises
    `NotFoundError` if there is none, and `RefusedError` if that release lies outside the section.
    """
    own, active = tracks.context_for_application(ctx, application), ctx.state.version.revision
    if tracks.context_for_track(ctx, application).state.latest_rollout.staged is not None:
        return await _revision_of_active_section(ctx, application)  # the last release is not active yet
    await _check_last_release(ctx, application)
    for revision in history.rollback_candidates(own):
        if application in await edited_sections(ctx, revision, active):
            document = await ctx.document(revision)
            if document is not None and application in applications.of_document(document):
                return revision
    raise errors.NotFoundError(
        f"no stored revision has another section for the application {application}",
        hint="choose the revision to restore with `--to N`",
    )


async def _revision_of_active_section(ctx: context.RequestContext, application: str) -> int:
    """Return the application's newest revision that has the section of the active revision."""
    active = ctx.state.version.revision
    for entry in tracks.history_of_applications(ctx.state, (application,)):
        revision = entry.version.revision
        if (
            revision <= active
            and revision in ctx.state.records
            and not history.was_never_active(ctx, revision)
            and application not in await edited_sections(ctx, revision, active)
        ):
            return revision
    return active


async def _check_last_release(ctx: context.RequestContext, application: str) -> None:
    """Reject the rollback of a section if the application's own last release has edited only the shared part."""
    for entry in tracks.history_of_applications(ctx.state, (application,)):
        revision = entry.version.revision
        parent = history.previous_revision(ctx, revision) if revision in ctx.state.records else 0
        if not parent or application in (edited := await edited_sections(ctx, parent, revision)):
            return
        if (
            applications.DEFAULT in edited
            and entry.applications == (application,)
            and not entry.keeps_versions
        ):
            raise errors.RefusedError(
                f"revision {release_names.name_of(ctx, revision)} has changed {application} outside its section, so --app cannot undo it",
                hint="run `tiercast rollback` without --app, or name an earlier revision with --to",
            )
