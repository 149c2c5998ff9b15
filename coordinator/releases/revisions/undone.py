"""Finds the changes of recent revisions that a new document would undo.

The check goes backwards from the active revision. It stops at the first revision whose changes are all present in
the new document, unless that revision kept the files of its parent, as a secret rotation or an upgrade does. If several
revisions changed a setting and the document resets that setting, the result names the newest of those revisions.

Each application has its own search, because a file can be current in one section and outdated in another. That search
stops only at a revision that has edited the application's section.

This module compares compiled documents. `undone_source` adds the edits that only the source shows.
"""

import functools
import itertools
from collections.abc import Iterable, Iterator, Mapping

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import document_source, kept_source, plan, section_history, undone_source
from coordinator.request import context, rollout_history, tracks
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications, release_labels
from tiercast_core.document.changes import diff, renames, undone
from tiercast_core.document.reading import application_sections

LOOKED_AT = 5  # revisions whose values the document only replaces; each further one is one more document to read
PASSED = 20  # rotations, upgrades and undone revisions that the search looks past, in addition
NAMED = 3
RULE = "undoes"
KEPT_BYTES = 1024 * 1024  # of a narrowed document; a change of that size is dominated by other work


class _NarrowedDocuments:
    """The recent documents, narrowed to the entries of the last change. The search goes back furthest if the same
    entries are changed again and again.
    """

    def __init__(self) -> None:
        self.keys: object = None
        self.bodies: Mapping[names.Digest, bytes] = {}


class Undone(msgspec.Struct, frozen=True):
    """The recent changes that a new document would partly or wholly undo."""

    sentences: Mapping[int, str] = {}
    """A sentence for each such revision."""
    is_in_source: bool = False
    """Whether only the source shows some of them."""


async def find(
    ctx: context.RequestContext, document: document_source.Prepared, difference: diff.Difference | None = None
) -> Undone:
    """Return the recent changes that a new document would undo. `difference` shows which roles it renames."""
    if release_labels.current(document.document) != release_labels.current(ctx.state.document):
        return Undone()  # an upgrade or its rollback starts from the active document, never from an outdated copy
    inputs = (ctx.state.version, document.digest, document.texts)
    return await plan.compute_cached(ctx, RULE, inputs, functools.partial(_find, ctx, document, difference))


async def _find(
    ctx: context.RequestContext, document: document_source.Prepared, difference: diff.Difference | None
) -> Undone:
    found: dict[int, tuple[undone.Place, ...]] = {}
    is_changed = document.digest != ctx.state.content.digest
    for application in (await _edited_applications(ctx, document) or ("",)) if is_changed else ():
        searched = await _find_undone_changes(ctx, document, application)
        found |= {number: one.undone for number, one in searched.items() if one.undone}
    roles = renames.merge_renames(difference).roles if found and difference else ()
    renamed, result = set(map(renames.former_name, roles)), {}
    lost = ctx.state.document.templates.keys() - document.document.templates.keys()
    omitted = lost & await declared_templates(document.texts) if found and lost else set()
    for number, places in sorted(found.items(), reverse=True):
        parent = rollout_history.previous_revision(ctx, number)
        before, after = await ctx.body(parent), await ctx.body(number)
        if before is None or after is None:
            continue  # pruned during the search
        bodies = (before, after, ctx.state.body, document.body)
        has_new_template = bool(omitted) and await _adds_template(ctx, parent, number, omitted)
        if confirmed := await plan.run_in_thread_if_large(
            plan.larger_document(ctx, document),
            undone.without_side_effects,
            places,
            bodies,
            renamed,
            omitted,
            has_new_template,
        ):
            result[number] = _describe_revision(ctx, number, map(undone.format_path, confirmed))
    in_source = await undone_source.find(ctx, document, found, LOOKED_AT + PASSED)
    result |= {one: _describe_revision(ctx, one, in_source[one]) for one in in_source.keys() & ctx.state.records.keys()}
    return Undone(dict(sorted(result.items(), reverse=True)), bool(in_source))


async def declared_templates(texts: kept_source.Texts) -> frozenset[str]:
    """Return the role templates of a source, including those that the compiler omits."""
    files = [(file.name, file.text) for file in texts] if kept_source.is_source(texts) else []
    return await anyio.to_thread.run_sync(application_sections.declared_templates, files) if files else frozenset()


async def _adds_template(ctx: context.RequestContext, parent: int, number: int, templates: set[str]) -> bool:
    """Return whether the source of a revision has one of these templates, and the source of its parent does not."""
    old, new = [await kept_source.files_of_revision(ctx, one) for one in (parent, number)]
    added = await declared_templates(new) - await declared_templates(old)
    return kept_source.is_source(old) and not added.isdisjoint(templates)


async def _edited_applications(ctx: context.RequestContext, document: document_source.Prepared) -> list[str]:
    """Return the applications whose sections the new document changes, or nothing if the system has no applications."""
    if not (known := tracks.application_names(ctx.root.state)):
        return []
    active = await kept_source.files_of_revision(ctx, ctx.state.version.revision)
    if not (kept_source.is_source(active) and kept_source.is_source(document.texts)):
        return []
    return sorted((await section_history.differing_sections(active, document.texts)).intersection(known))


def _revisions(ctx: context.RequestContext, application: str) -> Iterator[int]:
    """Yield the revisions that have led to the active one, newest first, or those that have changed an application."""
    if application not in {
        "",
        applications.DEFAULT,
    }:  # the shared part can change the roles of any application
        yield from (entry.version.revision for entry in tracks.history_of_applications(ctx.root.state, (application,)))
        return
    number = ctx.state.version.revision
    while number in ctx.state.records:
        parent = rollout_history.previous_revision(ctx, number)
        yield number
        number = parent


async def _find_undone_changes(
    ctx: context.RequestContext, document: document_source.Prepared, application: str
) -> dict[int, undone.UndonePaths]:
    by_revision: dict[int, undone.UndonePaths] = {}
    larger, cache = plan.larger_document(ctx, document), ctx.component(_NarrowedDocuments)
    change = await plan.run_in_thread_if_large(larger, undone.Change, ctx.state.body, document.body)
    earlier = cache.bodies if cache.keys == change.keys else {}
    narrowed = {ctx.state.content.digest: change.active}
    cache.keys, cache.bodies = change.keys, narrowed if len(change.active) < KEPT_BYTES else {}

    async def narrow(revision: int) -> bytes | None:
        if (record := ctx.state.records.get(revision)) is None:
            return None
        if (result := narrowed.get(record.digest) or earlier.get(record.digest)) is None:
            if (body := await ctx.body(revision)) is None:
                return None
            result = await plan.run_in_thread_if_large(larger, change.narrow, body)
        return narrowed.setdefault(record.digest, result)

    for number in itertools.islice(_revisions(ctx, application), LOOKED_AT + PASSED):
        parent = rollout_history.previous_revision(ctx, number) if number in ctx.state.records else 0
        if (before := await narrow(parent)) is None or (after := await narrow(number)) is None:
            break
        bodies = (before, after, change.active, change.target)
        by_revision = await plan.run_in_thread_if_large(larger, _add_revision, by_revision, number, bodies)
        if sum(not one.undone for one in by_revision.values()) == LOOKED_AT or not (
            number in by_revision or await _has_same_files_as_parent(ctx, number, parent, application)
        ):
            break
    return by_revision


async def _has_same_files_as_parent(ctx: context.RequestContext, number: int, parent: int, application: str) -> bool:
    if application:
        return application not in await section_history.edited_sections(ctx, parent, number)
    files = await kept_source.files_of_revision(ctx, number)
    return bool(files) and not kept_source.contents_differ(await kept_source.files_of_revision(ctx, parent), files)


def _add_revision(
    by_revision: dict[int, undone.UndonePaths], number: int, bodies: tuple[bytes, bytes, bytes, bytes]
) -> dict[int, undone.UndonePaths]:
    """Check whether the new document would undo changes of revision `number`. If so, add that revision to
    `by_revision`, which holds the undone changes of each revision. Return the resulting mapping.

    `bodies` holds four documents: the revision's parent, the revision itself, the active document and the new
    document.
    """
    before, after, active, target = bodies
    changes = undone.find_undone_paths(before, after, active, target)
    replaced = [place for newer in by_revision.values() for place in newer.replaced]
    around = [place[: max(2, len(place) - 1)] for newer in by_revision.values() for place in newer.undone]
    if not (changes.undone or changes.replaced or undone.change_touches_paths(before, after, (*replaced, *around))):
        return by_revision
    restored = undone.paths_reset_to_older(before, active, target, replaced) if replaced else frozenset()
    return {newer: _mark_undone(known, restored) for newer, known in by_revision.items()} | {number: changes}


def _mark_undone(known: undone.UndonePaths, restored: frozenset[undone.Place]) -> undone.UndonePaths:
    return undone.UndonePaths(
        (*known.undone, *(place for place in known.replaced if place in restored)),
        tuple(place for place in known.replaced if place not in restored),
    )


def _describe_revision(ctx: context.RequestContext, number: int, paths: Iterable[str]) -> str:
    record = ctx.state.records[number]
    suffix = f" ({record.message})" if record.message else ""
    listed = wording.listing(paths, NAMED)
    subject = f"the change of revision {number} by {record.author}{suffix}"
    if record.author == context.COORDINATOR:  # its message is a failure's cause, or describes a migration's step
        subject = f"the automatic change of revision {number}"
    return f"{subject} would be undone: {listed}"
