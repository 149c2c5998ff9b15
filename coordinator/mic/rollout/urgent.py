"""Separates an urgent change from the rollout in progress that it passes.

A server runs one whole revision, so the urgent change goes into two documents: the one that becomes active now, and
the one that the rollout continues with. The user may have based the change on either of them.
"""

import contextlib

import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.config import expansion, model, release_labels, secret_references, validation
from coordinator.config.migration import merge, site_names
from coordinator.mic.artifacts import pinning
from coordinator.mic.config import document_source, kept_source, plan, secret_pins
from coordinator.mic.migration import merging
from coordinator.mic.request import context
from coordinator.mic.rollout import request
from coordinator.mic.secrets import versions
from coordinator.mic.state.rollout_record import Record
from coordinator.support import wording

_Prepared = document_source.Prepared


def passes(record: Record | None, change: request.ChangeRequest) -> bool:
    """Return whether a change leaves the rollout in progress running. If not, the usual rules for a second change apply."""
    options = change.options
    if record is None or not options.urgent or options.replace or options.confirm_s or options.auto_revert:
        return False
    first = record.activated_as or record.version.revision
    undoes_it = change.is_rollback and record.activated and change.source.revision < first
    return not (undoes_it or record.migration or record.awaits_confirmation)


def in_one_step(ctx: context.RequestContext, requested: _Prepared) -> _Prepared:
    """Let the sites that an urgent change renames keep their old names in `former`. The change would otherwise need a
    migration, which can neither pass a rollout nor finish while one of those sites is offline.
    """
    document = site_names.with_former_names(ctx.state.expanded, requested.document)
    if document is requested.document:
        return requested
    body = model.canonical(document)
    return msgspec.structs.replace(requested, document=document, body=body, digest=model.digest(body))


async def separated(
    ctx: context.RequestContext,
    record: Record,
    requested: _Prepared,
    rotations: tuple[versions.Rotation, ...],
) -> tuple[_Prepared, _Prepared]:
    """Return the document to activate now, and the new document of the staged rollout. Raises `OverlapError` if the
    change and the rollout modify the same values.
    """
    active = await secret_pins.active_document(ctx)
    staged = await document_source.kept_revision(ctx, record.version.revision)
    result, overlap = await plan.beside(
        requested, merge.merged, active.document, staged.document, active.document, requested.document
    )
    now = await _from_sources(ctx, staged, active, requested)
    later = await _from_sources(ctx, active, staged, requested)
    if not overlap:
        now = await _with_source(ctx, result.active, requested, now)
        later = await _with_source(ctx, _with_release_of(staged, result.goal), requested, later)
    elif now is None or later is None:
        raise merging.OverlapError(f"both this change and the rollout modify {wording.listing(overlap)}")
    await merging.check_groups(ctx, now.document, later.document)
    now = msgspec.structs.replace(await secret_pins.pinned(ctx, now, rotations), warnings=requested.warnings)
    later = await plan.beside(later, document_source.with_release_of, ctx, later, staged.document)
    return now, await plan.beside(later, _with_pins, ctx, later, (now, staged), rotations)


def _with_release_of(origin: _Prepared, merged: model.Document) -> model.Document:
    """Give all sites of a merged document one release of Tiercast, including the sites that an urgent change adds."""
    return release_labels.with_releases(merged, release_labels.of(origin.document))


async def _from_sources(
    ctx: context.RequestContext, common: _Prepared, one: _Prepared, other: _Prepared
) -> _Prepared | None:
    """Merge the edits that two sets of source files have made to `common`, and compile the result. This separates two
    variables that end up in the same parameter. Return None if the edits conflict.
    """
    if files := await plan.beside(other, merging.merged_files, common.texts, one.texts, other.texts):
        with contextlib.suppress(errors.TiercastError):
            return await pinning.resolve(ctx, await document_source.prepared(ctx, base.Source(files=files)))
    return None


async def _with_source(
    ctx: context.RequestContext, document: model.Document, *candidates: _Prepared | None
) -> _Prepared:
    """Validate a merged document, and give it the files of the first candidate that describes it."""
    findings = await plan.beside(ctx.state, validation.validate, document, ctx.catalogue)
    if error := next((finding for finding in findings if finding.severity == "error"), None):
        raise merging.OverlapError(f"this change cannot be separated from the rollout: {error.message}")
    texts: kept_source.Texts = ()
    for candidate in filter(None, candidates):
        compared = await plan.beside(candidate, document_source.with_release_of, ctx, candidate, document)
        if not texts and await merging.describes(compared, document):
            texts = candidate.texts
    return await document_source.generated(ctx, document, texts)


def _with_pins(
    ctx: context.RequestContext,
    ready: _Prepared,
    origins: tuple[_Prepared, ...],
    rotations: tuple[versions.Rotation, ...],
) -> _Prepared:
    """Pin each secret to its rotated version, or else to its version in the last of `origins` that uses the secret."""
    if not secret_references.may_be_in(ready.body):
        return ready
    pins = {
        name: reference.pin
        for origin in origins
        for name, reference in secret_references.newest(expansion.expand(origin.document)).items()
    }
    pins |= {rotation.secret.name: rotation.version.pin for rotation in rotations}
    document = secret_references.pinned(expansion.expand(ready.document), pins, ctx.catalogue)
    return document_source.of_document(document, ready.texts)


async def without_rollout(ctx: context.RequestContext, record: Record) -> _Prepared:
    """Return the document that undoes an activated rollout. It keeps the urgent changes that have passed the rollout,
    as far as they can be separated from it.
    """
    previous = await document_source.kept_revision(ctx, record.previous.revision)
    own = await ctx.document(record.activated_as) if record.activated_as else None
    if own is None:
        return previous
    released = await document_source.kept_revision(ctx, record.activated_as)
    active = await secret_pins.active_document(ctx)
    from_sources = await _from_sources(ctx, released, previous, active)
    # If both have changed a value, the urgent change keeps it, unless the document is then invalid.
    for winner, other in ((active, previous), (previous, active)):
        with contextlib.suppress(merging.OverlapError, msgspec.ValidationError):
            result, overlap = await plan.beside(
                previous, merge.merged, own, winner.document, own, other.document
            )
            merged = await _with_source(ctx, _with_release_of(previous, result.goal), previous, from_sources)
            if not overlap or from_sources is None:
                return merged
            separate = await plan.beside(
                from_sources, document_source.with_release_of, ctx, from_sources, previous.document
            )
            return await plan.beside(separate, _with_pins, ctx, separate, (previous, merged), ())
    return previous
