"""Merges other changes into a migration in progress.

An ordinary change is applied to three documents: the active document, the migration's goal, and the document that
an abort would restore. The change therefore remains in effect whether the migration completes or is aborted.
"""

import contextlib
import functools

import anyio.to_thread
import msgspec

from coordinator.releases.migration import derived_source
from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins
from coordinator.request import context
from coordinator.state import migrations, records, rollout_record
from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast_core.document import equivalence, model, validation
from tiercast_core.document.changes import data_sets, text_merge
from tiercast_core.document.migration import merge, role_references
from tiercast_core.document.reading import application_sections, content_merge, section_index

_NO_SOURCE_AT_END = (
    "your source files lack the change that the migration is making, so the migration's final revision "
    "will have no source files"
)
_NO_SOURCE_AFTER_ABORT = (
    "your edit cannot be separated from the lines that the migration changes; if the migration is aborted, the "
    "restored revision will have no source files"
)
_Version = tuple[kept_source.Texts, model.Document]


class OverlapError(errors.ConflictError):
    """The change cannot be combined with the migration."""


async def merge_change(
    ctx: context.RequestContext, requested: document_source.Prepared
) -> tuple[migrations.Documents, document_source.Prepared]:
    """Merge a new change into the migration in progress. Raises `OverlapError` if the change conflicts with the
    migration.

    Return two values. The first holds the migration's updated start and goal documents. The second is the document
    to activate now.
    """
    migration, documents = ctx.state.latest_rollout.migration, ctx.state.latest_rollout.documents
    assert migration is not None
    assert documents is not None
    origin, destination = documents.ends(migration)
    result, overlap = await plan.run_in_thread_if_large(
        requested,
        merge.merge_with_conflicts,
        ctx.state.document,
        destination,
        origin,
        requested.document,
    )
    if overlap:
        raise OverlapError(f"both this change and the migration modify {wording.listing(overlap)}")
    findings = await plan.run_in_thread_if_large(requested, validation.validate, result.active, ctx.catalogue)
    if error := next((finding for finding in findings if finding.severity == "error"), None):
        raise OverlapError(f"this change would make the migration's current step invalid: {error.message}")
    await check_renames(ctx, origin, destination, requested.document)
    origins = origin, ctx.state.document, destination, requested.document
    result = await plan.run_in_thread_if_large(requested, follow_renames, result, origins)
    await check_groups(ctx, result.active, result.goal)
    origin_texts, destination_texts, warning = await _merged_source_files(ctx, requested, (origin, destination), result)
    if warning:
        requested = document_source.with_warning(
            requested, warning, "apply your complete source again when the migration has ended"
        )
    after = await plan.run_in_thread_if_large(
        requested, updated_documents, migration, result, origin_texts, destination_texts
    )
    if result.active == requested.document:
        return after, requested
    document = await document_source.prepare_generated(ctx, result.active, after.texts_of(result.active))
    return after, msgspec.structs.replace(document, warnings=requested.warnings)


def follow_renames(result: merge.MergeResult, origins: tuple[model.Document, ...]) -> merge.MergeResult:
    documents = result.active, result.goal, result.base
    return merge.MergeResult(*(role_references.follow_renames(one, origins) for one in documents))


async def check_renames(
    ctx: context.RequestContext, active: model.Document, goal: model.Document, requested: model.Document
) -> None:
    """Raise `OverlapError` if a change and a rollout give the same role different new names."""
    if roles := await plan.run_in_thread_if_large(ctx.state, role_references.renamed_by_both, active, goal, requested):
        raise OverlapError(f"this change gives {wording.listing(roles)} of the rollout another name")


async def check_groups(ctx: context.RequestContext, active: model.Document, goal: model.Document) -> None:
    """Raise `OverlapError` if a merged change adds an instance to a standby group that only the rollout forms."""
    if groups := await plan.run_in_thread_if_large(
        ctx.state, data_sets.incomplete_groups, ctx.state.document, active, goal
    ):
        raise OverlapError(
            f"this change adds an instance to the group {wording.listing(groups)}, which the rollout has not formed yet"
        )


async def _merged_source_files(
    ctx: context.RequestContext,
    requested: document_source.Prepared,
    ends: tuple[model.Document, model.Document],
    result: merge.MergeResult,
) -> tuple[kept_source.Texts, kept_source.Texts, str]:
    """Choose the source files that a migration keeps after another change has been merged into it.

    Return three values: the files of the start document, the files of the goal document, and a warning. The warning
    is empty unless one of the documents loses its source files, or gets fixed values in them.
    """
    old_origin, old_destination = await kept_source.migration_files(ctx)
    start, goal = (old_origin, ends[0]), (old_destination, ends[1])

    async def merge_into(document: model.Document, own: _Version, opposite: _Version) -> document_source.Prepared:
        merged = await document_source.prepare_generated(ctx, document, own[0] if document == own[1] else ())
        # A rotation during a step has no files, and edits none.
        change = requested.texts or opposite[0], requested.document
        return await with_merged_source(ctx, merged, opposite, own, change)

    if requested.texts and await source_matches_document(requested, result.goal):
        destination = requested
    else:
        destination = await merge_into(result.goal, goal, start)
    origin = await merge_into(result.base, start, goal)
    warning = ""
    if kept_source.is_source(requested.texts) and not kept_source.is_source(destination.texts):
        warning = _NO_SOURCE_AT_END
    elif kept_source.is_source(old_origin) and not origin.texts:
        warning = _NO_SOURCE_AFTER_ABORT
    elif derived_source.has_fixed_values(origin) or derived_source.has_fixed_values(destination):
        warning = derived_source.FIXED_VALUES
    return origin.texts, destination.texts, warning


async def source_matches_document(ready: document_source.Prepared, document: model.Document) -> bool:
    """Return whether the source files in `ready` describe the same system as `document`."""
    return document == ready.document or (
        kept_source.is_source(ready.texts)
        and await plan.run_in_thread_if_large(ready, equivalence.same_system, document, ready.document)
    )


async def source_describes(
    ctx: context.RequestContext, ready: document_source.Prepared, document: model.Document
) -> bool:
    """Return whether the source files in `ready` describe `document`, apart from the versions of secrets and of
    Tiercast, which no source states.
    """
    if await source_matches_document(ready, document):
        return True
    ready = await plan.run_in_thread_if_large(ready, document_source.with_release_of, ctx, ready, document)
    ready = await plan.run_in_thread_if_large(ready, secret_pins.pin_from_origins, ctx, ready, (document,), ())
    return await source_matches_document(ready, document)


async def with_merged_source(
    ctx: context.RequestContext,
    merged: document_source.Prepared,
    *versions: _Version,
) -> document_source.Prepared:
    """Give a merged document a source, unless it has one. `versions` holds the source and the document of the common
    origin, of the earlier change and of the later change. The later change decides on the grants.
    """
    (common, earlier, later), origins = zip(*versions, strict=True)
    if merged.texts or not all(map(kept_source.is_source, (common, earlier, later))):
        return merged
    candidates = [
        await anyio.to_thread.run_sync(functools.partial(merged_files, common, *edits, last_wins=True))
        for edits in ((earlier, later), (later, earlier))
    ]
    files = [derived_source.as_files(one) for one in (*candidates, later, earlier)]
    files.insert(2, await anyio.to_thread.run_sync(_with_all_sections, files[2], files[0]))
    return await derived_source.with_source(ctx, merged, files, origins)


def _with_all_sections(shared: section_index.Files, other: section_index.Files) -> section_index.Files:
    """Return the source `shared` with the applications of `other`, or nothing if a file is unreadable."""
    with contextlib.suppress(errors.UsageError):
        return application_sections.with_sections(
            shared, other, application_sections.changed_applications(shared, other)
        )
    return ()


def merged_files(*versions: kept_source.Texts, last_wins: bool = False) -> tuple[base.File, ...]:
    """Do a three-way merge of source files: `versions` holds the original files and two edited copies. Return nothing
    if the edits conflict, unless `last_wins` lets the second copy decide.

    The names of files depend on the working directory of the command. Files are therefore paired by their position in
    sorted order or, if a version has added or removed files, by their path below the folder that they share.
    """
    if not all(versions):
        return ()
    is_same_set = len({len(files) for files in versions}) == 1
    common, one, other = (_by_position(files) if is_same_set else _by_path(files) for files in versions)
    result = []
    for key, file in (one | other).items():
        original, first, second = (files[key].text if key in files else None for files in (common, one, other))
        if first == original or second in {original, first}:
            text = second if first == original else first
        elif None in {original, first, second} or (
            (text := _merged_text(common[key], one[key], other[key], last_wins=last_wins)) is None
        ):
            if not last_wins:
                return ()
            text = second
        if text is not None:
            result.append(base.File(file.name, text))
    return tuple(result)


def _merged_text(*versions: records.Text, last_wins: bool) -> str | None:
    """Merge the versions of one file. Replacing an application's section turns a JSON file into YAML, so the versions
    that are still JSON get the same form first.
    """
    are_json = [file.text.lstrip().startswith("{") for file in versions]
    is_mixed = any(are_json) and not all(are_json)
    common, one, other = (
        application_sections.as_yaml(file.name, file.text) if is_mixed and is_json else file.text
        for file, is_json in zip(versions, are_json, strict=True)
    )
    return content_merge.merge(common, one, other, text_merge.merge(common, one, other), other_wins=last_wins)


def _by_position(files: kept_source.Texts) -> dict[str, records.Text]:
    return {str(index): file for index, file in enumerate(sorted(files, key=lambda file: file.name))}


def _by_path(files: kept_source.Texts) -> dict[str, records.Text]:
    folder = files[0].name[: files[0].name.rfind("/") + 1]
    while not all(file.name.startswith(folder) for file in files):
        folder = folder[: folder.rfind("/", 0, -1) + 1]
    return {file.name.removeprefix(folder): file for file in files}


def updated_documents(
    migration: rollout_record.Migration,
    result: merge.MergeResult,
    origin_texts: kept_source.Texts,
    destination_texts: kept_source.Texts,
) -> migrations.Documents:
    origin, destination = map(model.normalise, (result.base, result.goal))  # each is then encoded only once
    if migration.back:
        return migrations.Documents(origin, destination, origin_texts, destination_texts)
    return migrations.Documents(destination, origin, destination_texts, origin_texts)
