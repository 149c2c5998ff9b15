"""Replaces an application's section although the active revision has no source files.

Sites hold only the compiled document, so a revision that a recovery adopts from a site has no source. The section is then
compiled with the shared part of another source: the last stored one, or the whole document that the user has given. Only
the application's roles are taken from the result, so an outdated section of another application changes nothing. The
new revision has source files again as soon as either source describes all of it.
"""

import contextlib

import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.config import application_parts, topology
from coordinator.mic.artifacts import pinning
from coordinator.mic.config import document_source, kept_source, plan, secret_pins
from coordinator.mic.migration import merging
from coordinator.mic.request import context
from coordinator.mic.rollout.tracks import composition

_Prepared = document_source.Prepared
_Texts = kept_source.Texts
_APPLY_WHOLE = "apply the whole document without --app, which stores the source files again"


async def with_section(ctx: context.RequestContext, application: str, given: _Texts) -> _Prepared:
    """Return the active document with one section from the source `given`. Raises `RefusedError` if no source has the
    active servers and applications, and the errors of an invalid document.
    """
    active, revision = await secret_pins.active_document(ctx), await kept_source.last_source_revision(ctx)
    last = await kept_source.files_of_revision(ctx, revision) if revision else ()
    if application == composition.SHARED:
        sections = await _with_active_sections(ctx, last, given)
        return await pinning.resolve(ctx, await composition.with_section(ctx, sections, given, application))
    stored, whole = await _compile(ctx, last), await _compile(ctx, given)
    fitting = [one for one in (stored, whole) if one is not None and _has_same_layout(active, one)]
    if not fitting:
        raise _lost_error("and no other source has its servers and applications")
    current = [one for one in fitting if application not in await _outdated_applications(active, one)]
    basis = current[0] if current else fitting[-1]
    compiled = await composition.with_section(ctx, basis.texts, given, application)
    result = await _with_roles_of(ctx, active, compiled, application)
    for candidate in filter(None, (compiled, whole)):
        if await merging.source_matches_document(candidate, result.document):
            return await pinning.resolve(ctx, candidate)
    origin = f"revision {revision}" if basis is stored else "your file"
    located = tuple(warning for warning in compiled.warnings if warning.file)
    return document_source.with_warning(
        await pinning.resolve(
            ctx, msgspec.structs.replace(result, generated=compiled.generated, warnings=located)
        ),
        f"the active revision has no source files, so {application} is compiled with the sites and shared variables of "
        f"{origin}; check that the plan shows only your change",
        _APPLY_WHOLE,
    )


async def with_roles_of_revision(ctx: context.RequestContext, application: str, revision: int) -> _Prepared:
    """Return the active document with an application's roles from a revision that has no source files. Raises
    `RefusedError` if that revision has other servers or applications.
    """
    active, earlier = (
        await secret_pins.active_document(ctx),
        await document_source.revalidate_revision(ctx, revision),
    )
    if not _has_same_layout(active, earlier):
        raise errors.RefusedError(
            f"revision {revision} has no source files, and its servers or applications differ from the active ones",
            hint=f"apply the earlier section with `tiercast apply --app {application}`",
        )
    return await pinning.resolve(ctx, await _with_roles_of(ctx, active, earlier, application))


async def _with_roles_of(
    ctx: context.RequestContext, active: _Prepared, origin: _Prepared, application: str
) -> _Prepared:
    flat = await plan.run_in_thread_if_large(
        active, application_parts.merge_applications, active.document, origin.document, (application,)
    )
    return await composition.validate_combination(ctx, flat, ())


async def _with_active_sections(ctx: context.RequestContext, last: _Texts, given: _Texts) -> _Texts:
    """Return a source whose sections compile to the active roles of all applications. The shared part affects every
    application, so it cannot be replaced without such a source.
    """
    active, declared = await secret_pins.active_document(ctx), await composition.declared_applications(given)
    mixed = await composition.splice_sections(last, given, declared) if last else ()
    for texts in (last, mixed, given):
        compiled = await _compile(ctx, texts)
        if compiled is not None and await _outdated_applications(active, compiled) <= {composition.SHARED}:
            return texts
    raise _lost_error("and the sections in your file differ from the active applications")


async def _compile(ctx: context.RequestContext, texts: _Texts) -> _Prepared | None:
    """Compile a source, or return None if it is not a whole and valid `tiercast/2` document."""
    if kept_source.is_source(texts) and await composition.has_shared_part(texts):
        with contextlib.suppress(document_source.InvalidError):
            return await document_source.prepare_document(ctx, _as_request(texts))
    return None


def _as_request(texts: _Texts) -> base.Source:
    return base.Source(files=tuple(base.File(text.name, text.text) for text in texts))


def _has_same_layout(active: _Prepared, other: _Prepared) -> bool:
    old, new = active.document, other.document
    return old.applications.keys() == new.applications.keys() and (
        topology.site_by_server(old) == topology.site_by_server(new)
    )


async def _outdated_applications(active: _Prepared, other: _Prepared) -> frozenset[str]:
    return await plan.run_in_thread_if_large(
        active, application_parts.changed_applications, active.document, other.document
    )


def _lost_error(cause: str) -> errors.RefusedError:
    return errors.RefusedError(f"the active revision has no tiercast/2 source, {cause}", hint=_APPLY_WHOLE)
