"""Separates the parts of applications although the active revision has no source files.

Sites hold only the compiled document, so a revision that a recovery adopts from a site has no source. A new section is
then compiled with the shared part of another source: the last stored one, or the whole document that the user has
given. Only the application's roles are taken from the result, so an outdated section of another application changes
nothing. The new revision has source files again as soon as either source describes all of it.

A team's section is compiled only with the last active source, because that source holds the team's grant.
"""

import contextlib
import itertools
from collections.abc import Iterable, Sequence

import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.migration import merging
from coordinator.releases.revisions import (
    active_grants,
    document_source,
    kept_source,
    plan,
    secret_pins,
    section_history,
)
from coordinator.releases.rollout.tracks import composition
from coordinator.request import context, deploy_rules, tracks
from coordinator.state.rollout_record import Record
from tiercast import errors
from tiercast.api import base, findings
from tiercast_core.document import application_parts, equivalence, expansion, grant_fit, model, topology
from tiercast_core.document.migration import merge, role_references

_Prepared = document_source.Prepared
_Texts = kept_source.Texts
_APPLY_WHOLE = "apply the whole document without --app, which stores the source files again"
_ASK = "ask an administrator to apply the change"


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
    origin = f"revision {revision}" if basis is stored else "your file"
    return await _compile_section(ctx, application, given, (basis, origin), whole)


async def with_section_of_team(
    ctx: context.RequestContext, application: str, given: _Texts, *, is_upload: bool
) -> _Prepared:
    """Do what `with_section` does for a team's token. Raises `NotAllowedError` if the last active source is known to be
    too old for the application, or if its shared values could undo a later change of the platform.
    """
    active = await secret_pins.active_document(ctx)
    revision = await kept_source.last_active_source_revision(ctx)
    stored, cause = await _compile(ctx, await kept_source.files_of_revision(ctx, revision)), ""
    if stored is None or not _has_same_layout(active, stored):
        cause = "no stored source has its servers and applications"
    elif is_upload and await _needs_shared_part_of(ctx, stored, application, given):
        cause = f"your file gives {application} other sites or shared variables than revision {revision}"
    if stored is None or cause:
        cause = f"the active revision has no source files, and {cause}"
        raise deploy_rules.refusal(frozenset((application,)), cause, f"ask an administrator to {_APPLY_WHOLE}")
    result = await _compile_section(ctx, application, given, (stored, f"revision {revision}"), None)
    documents = stored.document, active.document, result.document
    undone = await plan.run_in_thread_if_large(
        active, lambda: grant_fit.undone_setting(application, *map(expansion.expand, documents))
    )
    if undone and await _possible_platform_change(ctx, application, revision):
        raise _unknown_change_error(application, f"a change of {undone} since revision {revision}")
    if ctx.root.state.rollouts_in_progress:  # only a change of the grants may store its text during a rollout
        warnings = tuple(one for one in result.warnings if one.message != document_source.SOURCE_ONLY)
        return msgspec.structs.replace(result, has_new_source=False, warnings=warnings)
    return result


async def check_rollback_of_team(
    ctx: context.RequestContext, caller: context.Caller, application: str, revision: int
) -> None:
    """Raise `NotAllowedError` if a team would take its roles from a revision without source files, and could thereby
    start or undo a change of the platform. Those roles contain the shared values of their time.
    """
    changed = section_history.recompiled_applications
    if caller.team is None or application not in await changed(ctx, revision, ctx.state.version.revision):
        return
    if all(one.version.revision != revision for one in tracks.history_of_applications(ctx.root.state, ())):
        cause = f"revision {revision} has no source files, and is not known to have been active"
        raise deploy_rules.refusal(frozenset((application,)), cause, _ASK)
    if later := await _possible_platform_change(ctx, application, revision):
        raise _unknown_change_error(application, f"revision {later}")


async def _possible_platform_change(ctx: context.RequestContext, application: str, since: int) -> int:
    """Return the newest revision after `since` that may have changed an application from outside its section, or 0."""
    entries = tracks.history_of_applications(ctx.root.state, ())
    revisions = {one.version.revision for one in entries if one.version.revision > since}
    ordered = sorted({since, *revisions.intersection(ctx.state.records)}, reverse=True)
    for later, earlier in itertools.pairwise(ordered):
        changed = await section_history.recompiled_applications(ctx, earlier, later)
        if application in changed and await section_history.may_edit_other_sections(ctx, later, application):
            return later
    return 0


def _unknown_change_error(application: str, change: str) -> errors.NotAllowedError:
    cause = f"a revision has no source files, and the request would undo {change}, which may be the platform's"
    return deploy_rules.refusal(frozenset((application,)), cause, _ASK)


async def _needs_shared_part_of(
    ctx: context.RequestContext, stored: _Prepared, application: str, given: _Texts
) -> bool:
    """Return whether an application has changed since the `stored` source, and the shared part of the source `given`
    would give it other roles. The stored shared part might then undo a change of the platform.
    """
    whole, active = await _compile(ctx, given), await secret_pins.active_document(ctx)
    if whole is None or application not in await _outdated_applications(active, stored):
        return False
    compiled = await composition.with_section(ctx, stored.texts, given, application)
    return application in await _outdated_applications(compiled, whole)


async def _compile_section(
    ctx: context.RequestContext,
    application: str,
    given: _Texts,
    named_basis: tuple[_Prepared, str],
    whole: _Prepared | None,
) -> _Prepared:
    """Compile a section with the rest of a basis. The result gets that source, or the `whole` one, if it matches."""
    active, (basis, origin) = await secret_pins.active_document(ctx), named_basis
    compiled = await composition.with_section(ctx, basis.texts, given, application)
    result = await _with_roles_of(ctx, active, compiled, application)
    for candidate in filter(None, (compiled, whole)):
        if await merging.source_matches_document(candidate, result.document):
            return await pinning.resolve(ctx, candidate)
    located = tuple(warning for warning in compiled.warnings if warning.file)
    return document_source.with_warning(
        await pinning.resolve(ctx, msgspec.structs.replace(result, generated=compiled.generated, warnings=located)),
        f"the active revision has no source files, so {application} is compiled with the sites and shared variables of "
        f"{origin}; check that the plan shows only your change",
        _APPLY_WHOLE,
    )


async def with_roles_of_revision(ctx: context.RequestContext, application: str, revision: int) -> _Prepared:
    """Return the active document with an application's roles from a revision that has no source files. Raises
    `RefusedError` if that revision has other servers or applications.
    """
    active = await secret_pins.active_document(ctx)
    earlier = await document_source.revalidate_revision(ctx, revision)
    if not _has_same_layout(active, earlier):
        raise errors.RefusedError(
            f"revision {revision} has no source files, and its servers or applications differ from the active ones",
            hint=f"apply the earlier section with `tiercast apply --app {application}`",
        )
    return await pinning.resolve(ctx, await _with_roles_of(ctx, active, earlier, application))


async def without_staged(
    ctx: context.RequestContext, requested: _Prepared, staged: Iterable[Record]
) -> tuple[_Prepared, list[Record]]:
    """Return a document without those of the `staged` releases that it merely contains, and the records of those
    releases. The compiled documents are compared, so the result has no source files if it lacks a release.
    """
    active, repeated = await secret_pins.active_document(ctx), []
    result = await secret_pins.pin_secrets(ctx, requested, ())
    for record in staged:
        release = await composition.staged_document(ctx, record)
        owners = composition.release_applications(ctx, record)
        with contextlib.suppress(merging.OverlapError, msgspec.ValidationError):  # the change depends on the release
            flat = await plan.run_in_thread_if_large(
                result, _without_release, result.document, active.document, release.document, owners
            )
            if flat is not None:
                result = await composition.validate_combination(ctx, flat, ())
                repeated.append(record)
    if not repeated:
        return requested, []
    warned = document_source.with_warning(
        msgspec.structs.replace(result, former=requested.former, inferred=requested.inferred),
        "your source files are not stored, because they contain a staged release and the earlier files are lost",
        "apply the whole document again when that release has ended",
    )
    return warned, repeated


async def with_grant_warning(
    ctx: context.RequestContext, requested: _Prepared, released: Iterable[_Prepared]
) -> _Prepared:
    """Warn if the `requested` document changes the grants, but none of the documents of its releases stores them."""
    if not composition.all_have_sources(requested) or await kept_source.current(ctx):
        return requested
    wanted = await kept_source.declared_grants(requested.texts)
    stored = [await kept_source.declared_grants(one.texts) for one in released if one.texts]
    if wanted in (await active_grants.in_force(ctx), *stored):
        return requested
    finding = findings.Finding(
        "S01",
        "warning",
        ("schema",),
        "the grants in your files do not take effect, because the files cannot be stored while a release is staged; "
        "to change the grants now, abort that release and apply the whole document again",
    )
    warning = await composition.locate_finding(finding, requested.texts, ())
    return msgspec.structs.replace(requested, warnings=(*requested.warnings, warning))


def _without_release(
    requested: model.Document, active: model.Document, release: model.Document, owners: tuple[str, ...]
) -> model.Document | None:
    """Return `requested` without the change from `active` to `release`, or None if it lacks or alters that change."""
    documents = active, release, requested
    before, staged, wanted = (_with_same_copies(one, documents) for one in documents)
    result, overlap = merge.merge_with_conflicts(before, staged, before, wanted)
    if overlap or equivalence.same_system(result.active, requested):
        return None
    altered = application_parts.changed_applications(release, requested)
    unchanged = {name for name in owners if name not in altered}
    merged = application_parts.merge_applications(result.active, active, unchanged)
    return role_references.follow_renames(merged, documents)


def _with_same_copies(document: model.Document, others: Sequence[model.Document]) -> model.Document:
    """Copy a parameter from a role's template if the role has its own copy in another document. The compiler copies
    whole parameters, so a merge would otherwise mistake the release's value in a new copy for an edit.
    """
    roles = dict(document.roles)
    for name, role in document.roles.items():
        inherited = document.templates[role.like].params if role.like else {}
        keys = {key for one in others if name in one.roles for key in one.roles[name].params}
        if missing := sorted(keys.intersection(inherited).difference(role.params)):
            copies = {key: inherited[key] for key in missing}
            roles[name] = msgspec.structs.replace(role, params={**role.params, **copies})
    return msgspec.structs.replace(document, roles=roles)


async def _with_roles_of(
    ctx: context.RequestContext, active: _Prepared, origin: _Prepared, application: str
) -> _Prepared:
    flat = await plan.run_in_thread_if_large(
        active, application_parts.merge_applications, active.document, origin.document, (application,)
    )
    flat = await plan.run_in_thread_if_large(
        active, role_references.follow_renames, flat, (active.document, origin.document)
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
    if declared:
        raise _lost_error("and the sections in your file differ from the active applications")
    raise _lost_error("and your file lacks the sections of the applications, which no stored source has either")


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
