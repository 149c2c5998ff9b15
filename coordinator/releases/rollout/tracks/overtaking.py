"""Separates a change from the rollout in progress that it passes. A change passes if it is urgent, if it alters
no existing role, or if `precedence` recognises it as a pin or a rotation.

A server runs one whole revision, so the change goes into two documents: the one that becomes active now, and the one
that the rollout continues with. The user may have based the change on either of them.
"""

import contextlib

import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.migration import derived_source, merging
from coordinator.releases.revisions import document_source, kept_source, plan, secret_pins
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import composition, pins, request, routing
from coordinator.request import context
from coordinator.secrets import records as secret_records
from coordinator.secrets import revisions, versions
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast_core.document import (
    applications,
    expansion,
    model,
    release_labels,
    rollout_settings,
    secret_references,
    validation,
)
from tiercast_core.document.changes import diff
from tiercast_core.document.migration import merge, role_references, site_names

_Prepared = document_source.Prepared
_NO_SOURCE = (
    "your edit cannot be separated from the lines that the rollout changes, so a revision will have no source files"
)
_APPLY_AGAIN = "apply your complete source again when the rollout has ended"


def bypasses_running_rollout(record: Record | None, change: request.ChangeRequest) -> bool:
    """Return whether an urgent change leaves the rollout in progress running."""
    options = change.options
    if record is None or not options.urgent or options.replace or options.confirm_s or options.auto_revert:
        return False
    first = record.activated_as or record.version.revision
    undoes_it = change.is_rollback and record.activated and change.source.revision < first
    return not (undoes_it or record.migration or record.awaits_confirmation)


async def split_if_only_additive(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest, requested: _Prepared
) -> tuple[_Prepared, _Prepared | None] | None:
    """Check whether a change passes the rollout in progress because it alters no existing role. If so, return the
    document to activate now and, if the rollout's revision is not active yet, the rollout's new document.
    """
    record = ctx.state.latest_rollout.in_progress
    if record is None or not _may_be_addition(record, change):
        return None
    if change.repeats_rollout or requested.digest in {ctx.state.content.digest, record.steps[0].digest}:
        return None
    now, later = requested, None
    if not record.activated:
        try:
            now, later = await separate_from_rollout(ctx, record, requested, requested.generated)
        except merging.OverlapError:
            return None
    change_plan = await plan.plan(ctx, now, caller.entry)
    if change_plan.refusals or change_plan.verdict == "unchanged":
        return None
    return (now, later) if _only_adds(ctx, record, requested.document, change_plan.difference) else None


def overtakes_applications(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    document: _Prepared,
    difference: diff.Difference,
) -> bool:
    """Return whether a joint change passes staged rollouts of the applications that it concerns."""
    staged = [one for one in routing.concurrent_rollouts(ctx, change.applications).values() if not one.activated]
    if not staged or not change.applications or change.options.replace:
        return False
    is_addition = _may_be_addition(staged[0], change) and _only_adds(ctx, staged[0], document.document, difference)
    return is_addition or bypasses_running_rollout(staged[0], change)


def _may_be_addition(record: Record, change: request.ChangeRequest) -> bool:
    options = change.options
    if change.kind is not policy.Kind.APPLY or record.migration or record.awaits_confirmation:
        return False
    starts_waiting_changes = options.at_once and record.is_replaceable
    return not (options.is_given or options.auto_revert or options.replace or starts_waiting_changes)


def _only_adds(
    ctx: context.RequestContext, record: Record, document: model.Document, difference: diff.Difference
) -> bool:
    """Return whether a change alters no existing role, and needs no rollout of its own.

    New roles on servers that are in service get their own rollout if the one in progress can make way for it. They
    must get one if their stages would let one site try them before another.
    """
    if any(change.action is not diff.RoleAction.START for change in difference.roles):
        return False
    in_service = ctx.state.expanded.by_server
    sites = {one.site for change in difference.roles for one in change.new_locations if in_service.get(one.server)}
    if record.is_replaceable:
        return not sites
    owners = {applications.of_role(document, one.role) for one in difference.roles}
    sections = (rollout_settings.of_application(document, name) for name in owners)
    return len(sites) <= 1 or not any(one.stages or one.by == "site" for one in sections)


def with_former_site_names(ctx: context.RequestContext, requested: _Prepared) -> _Prepared:
    """Let the sites that an urgent change renames keep their old names in `former`. The change would otherwise need a
    migration, which can neither pass a rollout nor finish while one of those sites is offline.
    """
    document = site_names.with_former_names(ctx.state.expanded, requested.document)
    if document is requested.document:
        return requested
    body = model.canonical(document)
    return msgspec.structs.replace(requested, document=document, body=body, digest=model.digest(body))


async def separate_from_rollout(
    ctx: context.RequestContext,
    record: Record,
    requested: _Prepared,
    rotations: tuple[versions.VersionToRollOut, ...],
) -> tuple[_Prepared, _Prepared]:
    """Return the document to activate now, and the new document of the staged rollout. Raises `OverlapError` if the
    change and the rollout modify the same values.
    """
    active = await secret_pins.active_document(ctx)
    staged = await composition.staged_document(ctx, record)
    result, overlap = await plan.run_in_thread_if_large(
        requested, merge.merge_with_conflicts, active.document, staged.document, active.document, requested.document
    )  # fmt: skip
    await merging.check_renames(ctx, active.document, staged.document, requested.document)
    now, later, warnings = await _separate_sources(ctx, active, staged, requested)
    if (
        now is None
        and later is not None
        and not overlap
        and await merging.source_matches_document(requested, result.active)
    ):
        # The request lacks the staged change already, which a merge of texts can mistake for a conflict.
        now = requested
    # The compiler copies a whole parameter into each role that differs from its template. A merge of compiled
    # documents would therefore mistake the rollout's value in such a copy for a part of this change.
    is_compiled = kept_source.is_source(requested.texts) and kept_source.contents_differ(active.texts, requested.texts)
    if now is not None and later is not None and (overlap or is_compiled):
        now = await plan.run_in_thread_if_large(now, with_former_site_names, ctx, now)
        later = await plan.run_in_thread_if_large(later, with_former_site_names, ctx, later)
    else:
        if is_compiled and not overlap:
            overlap = await plan.run_in_thread_if_large(
                requested, _overlapping_role_values, ctx, active, staged, result.active
            )
        if overlap:
            raise merging.OverlapError(f"both this change and the rollout modify {wording.listing(overlap)}")
        origins = active.document, staged.document, requested.document
        now = await _validate_and_attach_source(ctx, result.active, origins, requested, now)
        later = await _validate_and_attach_source(
            ctx, _with_uniform_tiercast_release(staged, result.goal), origins, requested, later
        )
        if active.texts == requested.texts != ():  # a rotation leaves both sources as they are
            later = msgspec.structs.replace(later, texts=staged.texts)
        if is_compiled and not now.texts and now.document.applications != active.document.applications:
            # `--app` replaces a section of the active source, so that source must not be lost.
            raise merging.OverlapError("this change moves values that the rollout modifies into an application")
    await merging.check_groups(ctx, now.document, later.document)
    now = await _with_merged_source(ctx, now, staged, active, requested)
    later = await _with_merged_source(ctx, later, active, staged, requested)
    warning = _source_warning((active, now), (staged, later)) if is_compiled else ""
    now = msgspec.structs.replace(await secret_pins.pin_secrets(ctx, now, rotations), warnings=warnings)
    now = document_source.with_warning(now, warning, _APPLY_AGAIN) if warning else now
    return now, await plan.run_in_thread_if_large(later, _with_versions, ctx, later, now, staged, rotations)


def _with_versions(
    ctx: context.RequestContext,
    later: _Prepared,
    now: _Prepared,
    staged: _Prepared,
    rotations: tuple[versions.VersionToRollOut, ...],
) -> _Prepared:
    """Give a rollout's new document the release of Tiercast and the versions of secrets that the rollout had."""
    later = document_source.with_release_of(ctx, later, staged.document)
    return secret_pins.pin_from_origins(ctx, later, (now.document, staged.document), rotations)


async def _with_merged_source(ctx: context.RequestContext, merged: _Prepared, *versions: _Prepared) -> _Prepared:
    return await merging.with_merged_source(ctx, merged, *((one.texts, one.document) for one in versions))


def _source_warning(*changes: tuple[_Prepared, _Prepared]) -> str:
    """Return a warning if the new document of a pair has lost the source of the old one, or has fixed values in it."""
    if any(kept_source.is_source(old.texts) and not new.texts for old, new in changes):
        return _NO_SOURCE
    has_fixed_values = any(derived_source.has_fixed_values(new) for _, new in changes)
    return derived_source.FIXED_VALUES if has_fixed_values else ""


async def rollback_overlaps_staged(
    ctx: context.RequestContext, change: request.ChangeRequest, requested: _Prepared
) -> bool:
    """Return whether a rollback that the staged rollout blocks would be rejected with `--urgent` too."""
    record, options = ctx.state.latest_rollout.staged, change.options
    if record is None or not change.is_rollback or change.withdraws_release or options.urgent or options.replace:
        return False
    try:
        await separate_from_rollout(ctx, record, requested, requested.generated)
    except errors.TiercastError:
        return True
    return False


async def _separate_sources(
    ctx: context.RequestContext, active: _Prepared, staged: _Prepared, requested: _Prepared
) -> tuple[_Prepared | None, _Prepared | None, tuple[base.Fault, ...]]:
    """Return the active and the staged source with a change, each of which is None if the edits conflict, and the
    warnings about the request that still apply.
    """
    if pinned := await pins.add_to_both(ctx, active, staged, requested):
        return *pinned, tuple(one for one in requested.warnings if one.message != document_source.SOURCE_NOT_STORED)
    now = await _merge_and_compile_sources(ctx, staged, active, requested)
    return now, await _merge_and_compile_sources(ctx, active, staged, requested), requested.warnings


def _overlapping_role_values(
    ctx: context.RequestContext, active: _Prepared, staged: _Prepared, merged: model.Document
) -> tuple[str, ...]:
    """Return the values of roles that both the staged rollout and a merged change modify."""
    of_rollout, of_change = (
        {
            f"{value.path} of {change.role}"
            for change in diff.difference(active.document, document, ctx.catalogue).roles
            for value in change.changes
        }
        for document in (staged.document, merged)
    )
    return tuple(sorted(of_rollout & of_change))


def _with_uniform_tiercast_release(origin: _Prepared, merged: model.Document) -> model.Document:
    """Give all sites of a merged document one release of Tiercast, including the sites that an urgent change adds."""
    return release_labels.with_releases(merged, release_labels.of_document(origin.document))


async def _merge_and_compile_sources(
    ctx: context.RequestContext, common: _Prepared, one: _Prepared, other: _Prepared
) -> _Prepared | None:
    """Merge the edits that two sets of source files have made to `common`, and compile the result. This separates two
    variables that end up in the same parameter. Return None if the edits conflict. The result has no source
    files if those refer to a role by a name that the other edit has replaced.
    """
    if files := await plan.run_in_thread_if_large(other, merging.merged_files, common.texts, one.texts, other.texts):
        with contextlib.suppress(errors.TiercastError):
            merged = await pinning.resolve(ctx, await document_source.prepare_document(ctx, base.Source(files=files)))
            origins = common.document, one.document, other.document
            document = await plan.run_in_thread_if_large(
                merged, role_references.follow_renames, merged.document, origins
            )
            if document is merged.document:
                return merged
            return await document_source.prepare_generated(ctx, document, ())
    return None


async def _validate_and_attach_source(
    ctx: context.RequestContext,
    document: model.Document,
    origins: tuple[model.Document, ...],
    *candidates: _Prepared | None,
) -> _Prepared:
    """Validate a document that was merged from `origins`, and give it the files of the first candidate that describes
    it.
    """
    findings = await plan.run_in_thread_if_large(ctx.state, validation.validate, document, ctx.catalogue)
    if error := next((finding for finding in findings if finding.severity == "error"), None):
        raise merging.OverlapError(f"this change cannot be separated from the rollout: {error.message}")
    document = await plan.run_in_thread_if_large(ctx.state, role_references.follow_renames, document, origins)
    texts: kept_source.Texts = ()
    for candidate in filter(None, candidates):
        if not texts and await merging.source_describes(ctx, candidate, document):
            texts = candidate.texts
    return await document_source.prepare_generated(ctx, document, texts)


async def document_undoing_rollout(ctx: context.RequestContext, record: Record) -> _Prepared:
    """Return the document that undoes an activated rollout. It keeps the changes that have passed the rollout,
    as far as they can be separated from it.
    """
    previous = await document_source.load_stored_revision(ctx, record.previous.revision)
    if not ctx.applications or record.own_revision == ctx.state.version.revision:
        return (record.activated_as and await _try_undo_only_this_rollout(ctx, record, previous)) or previous
    # Restoring `previous` would undo the later releases of other applications.
    if (document := await _try_undo_only_this_rollout(ctx, record, previous)) is None:
        raise _inseparable_error(record, "later changes depend on it")
    return document


def _inseparable_error(record: Record, cause: str) -> errors.RefusedError:
    return errors.RefusedError(
        f"{record.name} cannot be undone on its own, because {cause}",
        hint="apply a document without that change, or hold it back with `tiercast rollout pause`",
    )


async def documents_undoing_owed_release(
    ctx: context.RequestContext, record: Record
) -> tuple[_Prepared, _Prepared | None]:
    """Return the document that undoes an owed release, and the new document of the staged rollout in progress, if there
    is one. Raises `RefusedError` if the undo would not leave the later changes intact, and the errors of
    `pinning.require_artifacts_stored` if it needs a removed artifact.
    """
    running, staged = ctx.state.latest_rollout.in_progress, None
    if not record.previous.revision:
        raise _inseparable_error(record, "the recovery has lost the revision before it")
    previous = await document_source.load_stored_revision(ctx, record.previous.revision)
    document = await _try_undo_only_this_rollout(ctx, record, previous) if record.activated_as else previous
    cause = "later changes depend on it"
    if running is not None and (running.migration or running.awaits_confirmation):
        document, cause = None, "a migration or an unconfirmed change is in progress"
    elif document is not None and running is not None and not running.activated:
        try:
            undo = (
                ctx.state.document,
                document.document,
            )  # the separation keeps the active versions of secrets
            document, staged = [
                await plan.run_in_thread_if_large(one, secret_pins.repeat_rotations, ctx, one, *undo)
                for one in await _separate_undo(ctx, running, document)
            ]
        except merging.OverlapError as overlap:
            document, cause = None, overlap.message
    if document is None or document.digest == ctx.state.content.digest:
        raise _inseparable_error(record, cause)
    pinning.require_artifacts_stored(ctx, document)
    await _check_secret_versions_exist(ctx, record, document)
    return document, staged


async def _separate_undo(ctx: context.RequestContext, record: Record, undo: _Prepared) -> tuple[_Prepared, _Prepared]:
    """Return the two documents of `separate_from_rollout` for the undo of an earlier release. If the staged rollout
    renames a role again, the role keeps that name in the rollout's document.
    """
    active, staged = await secret_pins.active_document(ctx), await composition.staged_document(ctx, record)
    origins = active.document, undo.document, staged.document
    if not (superseded := await plan.run_in_thread_if_large(active, role_references.renamed_by_both, *origins)):
        return await separate_from_rollout(ctx, record, undo, ())
    result, overlap = await plan.run_in_thread_if_large(
        undo, merge.merge_with_conflicts, active.document, staged.document, active.document, undo.document
    )
    if overlap := overlap or await plan.run_in_thread_if_large(
        undo, _overlapping_role_values, ctx, active, staged, undo.document
    ):
        raise merging.OverlapError(f"both this change and the rollout modify {wording.listing(overlap)}")
    flat = _with_uniform_tiercast_release(staged, role_references.without_roles(result.goal, superseded))
    later = await _validate_and_attach_source(ctx, flat, origins, staged)
    await merging.check_groups(ctx, undo.document, later.document)
    later = await _with_merged_source(ctx, later, active, undo, staged)
    now = await secret_pins.pin_secrets(ctx, undo, ())
    return now, await plan.run_in_thread_if_large(later, _with_versions, ctx, later, now, staged, ())


async def _check_secret_versions_exist(ctx: context.RequestContext, record: Record, document: _Prepared) -> None:
    """Raise `RefusedError` if an undo returns to a version of a secret that has been removed since."""
    if not secret_references.may_be_in(document.body):
        return
    stored, active = await secret_records.load(ctx), revisions.active_pins(ctx)
    wanted = await plan.run_in_thread_if_large(
        document, secret_references.newest_versions, expansion.expand(document.document)
    )
    earlier = {name: one.pin for name, one in wanted.items() if active.get(name) != one}
    if lost := sorted(
        name for name, pin in earlier.items() if name not in stored or not stored[name].version_by_pin(pin)
    ):
        raise errors.RefusedError(
            f"{record.name} cannot be undone, because the earlier value of {wording.listing(lost)} is no longer stored",
            hint="set the secret again with `tiercast secret put`",
        )


async def _try_undo_only_this_rollout(
    ctx: context.RequestContext, record: Record, previous: _Prepared
) -> _Prepared | None:
    """Return the active document without the change of a rollout, or None if that document would be invalid."""
    if (own := await ctx.document(record.own_revision)) is None:
        return None
    released = await document_source.load_stored_revision(ctx, record.own_revision)
    active = await secret_pins.active_document(ctx)
    # If a later change has renamed a role again, the role keeps that name. A merge of the sources would duplicate it.
    superseded = await plan.run_in_thread_if_large(
        active, role_references.renamed_by_both, own, previous.document, active.document
    )
    if record.applications and own.applications and previous.document.applications and not superseded:
        with contextlib.suppress(merging.OverlapError):
            if undone := await composition.without_release(ctx, record, (released, previous), active):
                return undone
    from_sources = None if superseded else await _merge_and_compile_sources(ctx, released, previous, active)
    is_upgrade = release_labels.of_document(previous.document) != release_labels.of_document(own)
    versioned = previous if is_upgrade else active  # the document whose release of Tiercast stays
    origins = previous.document, own, active.document
    # If both have changed a value, the urgent change keeps it, unless the document is then invalid.
    for winner, other in ((active, previous), (previous, active)):
        with contextlib.suppress(merging.OverlapError, msgspec.ValidationError):
            result, overlap = await plan.run_in_thread_if_large(
                previous, merge.merge_with_conflicts, own, winner.document, own, other.document
            )
            flat = _with_uniform_tiercast_release(versioned, role_references.without_roles(result.goal, superseded))
            merged = await _validate_and_attach_source(ctx, flat, origins, previous, from_sources)
            # A later change may have moved a secret's version from a template into its roles, which the merge keeps.
            merged = await plan.run_in_thread_if_large(
                merged, secret_pins.undo_rotations, ctx, merged, previous.document, own
            )
            if from_sources is None or not (overlap or kept_source.is_source(active.texts)):
                return await _with_merged_source(ctx, merged, released, previous, active)
            separate = await plan.run_in_thread_if_large(
                from_sources, document_source.with_release_of, ctx, from_sources, versioned.document
            )
            separate = await plan.run_in_thread_if_large(
                separate,
                secret_pins.pin_from_origins,
                ctx,
                separate,
                (previous.document, merged.document),
                (),
            )
            return await _with_merged_source(ctx, separate, released, previous, active)
    return None
