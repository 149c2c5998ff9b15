"""Combines the parts of documents that belong to different releases.

An application's part is its section of the source, and its roles in the flat document. The rest of the source is the
*shared* part, which also defines the application `default`. The prepared revision is the active one with the parts of
all staged releases, of which at most one may change the shared part.
"""

from collections.abc import Collection, Iterable

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.migration import derived_source, merging
from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins, section_history
from coordinator.request import context, tracks
from coordinator.secrets import versions
from coordinator.state import records
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.api import base, findings
from tiercast.common import wording
from tiercast_core.document import application_parts, applications, expansion, model, release_labels, secret_references
from tiercast_core.document.migration import role_references
from tiercast_core.document.reading import application_sections, section_index

SHARED = applications.DEFAULT
"""The name that stands for the shared part in a set of sections."""

_Prepared = document_source.Prepared
_Texts = kept_source.Texts


def all_have_sources(*documents: _Prepared) -> bool:
    """Return whether all these documents have `tiercast/2` source files."""
    return all(kept_source.is_source(one.texts) for one in documents)


async def declared_applications(texts: Iterable[records.Text | base.File]) -> frozenset[str]:
    """Return the applications that have a section in some source files. Raises `UsageError` for unreadable text."""
    return await anyio.to_thread.run_sync(application_sections.declared_applications, derived_source.as_files(texts))


async def has_shared_part(texts: _Texts) -> bool:
    """Return whether source files have any content besides `schema` and the sections of applications."""
    return await anyio.to_thread.run_sync(application_sections.has_shared_part, derived_source.as_files(texts))


async def check_formats(texts: _Texts) -> None:
    """Raise `UsageError` for faulty JSON in uploaded files, which would be unnoticed once a section is written anew."""
    await anyio.to_thread.run_sync(section_index.check_formats, derived_source.as_files(texts))


async def splice_sections(
    onto: Iterable[records.Text | base.File],
    origin: Iterable[records.Text | base.File],
    sections: Collection[str],
) -> _Texts:
    """Return the source `onto` with some sections, which may include `SHARED`, taken from the source `origin`."""
    first, second = derived_source.as_files(onto), derived_source.as_files(origin)

    def splice() -> tuple[tuple[str, str], ...]:
        if SHARED not in sections:
            return application_sections.with_sections(first, second, sections)
        others = application_sections.changed_applications(first, second).difference(sections)
        return application_sections.with_sections(second, first, others) if others else second

    return tuple(records.Text(name, text) for name, text in await anyio.to_thread.run_sync(splice))


async def compile_source(ctx: context.RequestContext, texts: _Texts) -> _Prepared:
    """Compile a combined source as if a user had uploaded it. Raises `InvalidError` if it has errors."""
    files = tuple(base.File(text.name, text.text) for text in texts)
    return await pinning.resolve(ctx, await document_source.prepare_document(ctx, base.Source(files=files)))


async def with_section(ctx: context.RequestContext, current: _Texts, given: _Texts, application: str) -> _Prepared:
    """Compile the source `current` with one section from the source `given`, without pinning its artifacts. Raises
    `InvalidError` if the result has errors. The errors and the warnings point into the files that the user knows.
    """
    texts = await splice_sections(current, given, (application,))

    async def relocate(reported: tuple[base.Fault, ...]) -> tuple[base.Fault, ...]:
        files = derived_source.as_files(texts), derived_source.as_files(current), derived_source.as_files(given)
        located = await anyio.to_thread.run_sync(
            application_sections.relocate_findings, reported, *files, (application,)
        )
        return document_source.to_api_faults(located, dict(files[2]))

    source = base.Source(files=tuple(base.File(text.name, text.text) for text in texts))
    try:
        result = await document_source.prepare_document(ctx, source)
    except document_source.InvalidError as error:
        error.findings = await relocate(error.findings)
        raise
    return msgspec.structs.replace(result, warnings=await relocate(result.warnings)) if result.warnings else result


async def locate_finding(finding: findings.Finding, texts: _Texts, path: findings.Path) -> base.Fault:
    """Return an error or warning with the position and the source line of a path in some files."""
    files = derived_source.as_files(texts)
    located = await anyio.to_thread.run_sync(application_sections.locate_finding, finding, files, path)
    return document_source.to_api_faults([located], dict(files))[0]


async def changes_shared_part(old: _Prepared, new: _Prepared) -> bool:
    """Return whether a change alters anything that belongs to no application's section."""
    if application_parts.shared_parts_differ(old.document, new.document):
        return True
    return all_have_sources(old, new) and SHARED in await section_history.differing_sections(old.texts, new.texts)


async def with_shared_edits(common: _Texts, one: _Texts, other: _Texts) -> _Texts:
    """Return the source `other` with the edits that `one` has made to the shared part of `common`. Return nothing if
    the edits conflict.
    """
    sections = (
        await section_history.differing_sections(common, one) | await section_history.differing_sections(common, other)
    ) - {SHARED}
    alike = [await splice_sections(texts, other, sections) for texts in (common, one)]
    files = await anyio.to_thread.run_sync(lambda: merging.merged_files(*alike, other))
    return tuple(records.Text(file.name, file.text) for file in files)


async def transplant_change(
    ctx: context.RequestContext,
    onto: _Prepared,
    change: tuple[_Prepared, _Prepared],
    moved: Collection[str],
    *,
    with_shared: bool,
    secrets: tuple[versions.VersionToRollOut, ...] = (),
) -> _Prepared:
    """Return the document `onto`, with what a `change` from one document to another does to the `moved` applications,
    and optionally to the shared part. `secrets` are the versions that the transaction is about to store.

    Raises `OverlapError` if the result is invalid, or if both have edited the same lines of the shared part.
    """
    common, origin = change
    sections = {*moved, SHARED} if with_shared else set(moved) - {SHARED}
    flat = await plan.run_in_thread_if_large(
        onto,
        application_parts.merge_applications,
        onto.document,
        origin.document,
        moved,
        with_shared=with_shared,
    )
    is_upgrade = with_shared and release_labels.of_document(origin.document) != release_labels.of_document(
        common.document
    )
    flat = release_labels.with_releases(flat, release_labels.of_document((origin if is_upgrade else onto).document))
    unrenamed, origins = flat, (onto.document, origin.document)
    flat = await plan.run_in_thread_if_large(onto, role_references.follow_renames, flat, origins)
    if not all_have_sources(onto, common, origin):
        return await validate_combination(ctx, flat, ())
    if SHARED not in await section_history.differing_sections(common.texts, onto.texts):
        result = await validate_combination(ctx, flat, await splice_sections(onto.texts, origin.texts, sections))
        if flat is unrenamed:
            return result
        return await derived_source.with_source(ctx, result, [derived_source.as_files(result.texts)], origins)
    # The sites or the shared variables have changed, so the roles of the moved applications must be compiled again.
    shared = await with_shared_edits(common.texts, origin.texts, onto.texts) if with_shared else onto.texts
    if not shared:
        raise merging.OverlapError("both changes edit the same lines outside `applications`")
    try:
        result = await compile_source(ctx, await splice_sections(shared, origin.texts, sections - {SHARED}))
        result = await secret_pins.pin_secrets(ctx, result, secrets)
    except document_source.InvalidError as error:
        causes = (finding.message for finding in error.findings if finding.severity == "error")
        raise merging.OverlapError(f"their combination is invalid: {next(causes, error.message)}") from None
    result = await plan.run_in_thread_if_large(result, document_source.with_release_of, ctx, result, flat)
    pinned = await plan.run_in_thread_if_large(
        result, secret_pins.pin_from_origins, ctx, result, (result.document, flat), ()
    )
    return document_source.Prepared(
        pinned.document, pinned.body, pinned.digest, (), pinned.texts, generated=result.generated
    )


async def validate_combination(ctx: context.RequestContext, document: model.Document, texts: _Texts) -> _Prepared:
    """Return a combined document with its source files. Raises `OverlapError` if the document is invalid."""
    result = await document_source.prepare_generated(ctx, document, texts)
    reported = await document_source.validate_flat_document(ctx, result.document)
    if error := next((finding for finding in reported if finding.severity == "error"), None):
        raise merging.OverlapError(f"their combination is invalid: {error.message}")
    return result


def release_applications(ctx: context.RequestContext, record: Record) -> tuple[str, ...]:
    """Return the applications of a release."""
    return record.applications or tracks.application_names(ctx.root.state)


def is_shared_revision(ctx: context.RequestContext) -> bool:
    """Return whether the prepared revision carries the releases of several tracks."""
    return sum(latest.staged is not None for latest in ctx.root.state.tracks.values()) > 1


async def staged_document(ctx: context.RequestContext, record: Record) -> _Prepared:
    """Return the active document with the change of one staged rollout, and without those of other tracks. Raises
    `RefusedError` if that document is invalid.
    """
    staged = await document_source.load_stored_revision(ctx, record.version.revision)
    if not is_shared_revision(ctx):
        return staged
    active = await secret_pins.active_document(ctx)
    try:
        return await transplant_change(
            ctx,
            active,
            (active, staged),
            release_applications(ctx, record),
            with_shared=record.changes_shared_part,
        )
    except merging.OverlapError as overlap:
        raise errors.RefusedError(
            f"{record.name} no longer fits the active revision: {overlap.message}",
            hint="undo it with `tiercast rollout abort`",
        ) from None


async def without_release(
    ctx: context.RequestContext, record: Record, undo: tuple[_Prepared, _Prepared], active: _Prepared
) -> _Prepared | None:
    """Return the active document with the parts that a release has replaced. `undo` holds the release's own document
    and the one before. Return None if a later change has altered those parts too. Raises what `transplant_change`
    raises.
    """
    released, previous = undo
    if not all_have_sources(released, previous, active):
        return None
    later = await section_history.differing_sections(released.texts, active.texts)
    if SHARED not in later:  # a rotation changes roles without changing their source
        later = await plan.run_in_thread_if_large(
            active, application_parts.changed_applications, released.document, active.document
        )
    else:
        later = later - {SHARED} | await plan.run_in_thread_if_large(
            active, _apps_with_changed_secrets, released.document, active.document
        )
    if not later.isdisjoint(record.applications):
        return None
    with_shared = await changes_shared_part(previous, released)
    return await transplant_change(ctx, active, undo, record.applications, with_shared=with_shared)


def _apps_with_changed_secrets(old: model.Document, new: model.Document) -> frozenset[str]:
    """Return the applications that use a secret whose version differs between two documents."""
    before = secret_references.newest_versions(expansion.expand(old))
    users = secret_references.references_with_roles(expansion.expand(new))
    return frozenset(
        applications.of_role(new, role.name) for used, role in users if before.get(used.name, used) != used
    )


async def combined_staged_document(
    ctx: context.RequestContext, own: _Prepared | None, secrets: tuple[versions.VersionToRollOut, ...]
) -> _Prepared:
    """Return the document that carries the staged releases of the other tracks. `own` is the document that the track of
    `ctx` is about to activate or prepare, or None if it withdraws its revision. Raises `RefusedError` if they conflict.
    """
    others = [latest.staged for name, latest in ctx.root.state.tracks.items() if name != ctx.track and latest.staged]
    active = await secret_pins.active_document(ctx)
    change = active, await document_source.load_stored_revision(ctx, others[0].version.revision)
    moved = {name for record in others for name in release_applications(ctx, record)}
    with_shared = any(record.changes_shared_part for record in others)
    try:
        combined = await plan.compute_cached(
            ctx,
            "prepared document",
            (own and (own.digest, own.texts), change[1].digest, moved),
            lambda: transplant_change(ctx, own or active, change, moved, with_shared=with_shared, secrets=secrets),
        )
    except merging.OverlapError as overlap:
        raise errors.RefusedError(
            f"the change conflicts with the staged release of {wording.listing(sorted(moved))}: {overlap.message}",
            hint="wait for that release to end, or undo it with `tiercast rollout abort`",
        ) from None
    # The roles of the staged releases come from their old revision, which lacks a rotation that passes them.
    return await plan.run_in_thread_if_large(
        combined, secret_pins.repeat_rotations, ctx, combined, active.document, (own or active).document
    )
