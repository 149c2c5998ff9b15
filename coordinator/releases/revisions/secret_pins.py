"""Writes the version of each secret into a document before the document is planned. This is called pinning.

Every apply, rollback and plan passes through the function `pin_secrets`. That function ignores any versions that the
document already specifies. A secret that is in use keeps its version unless the request rotates the secret. An old
document therefore never brings back an old value.
"""

from collections.abc import Iterator, Mapping

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import document_source, kept_source, renames
from coordinator.request import context
from coordinator.secrets import records, revisions, versions
from coordinator.state import secret_index
from tiercast.api import base, findings
from tiercast.common import limits, wording
from tiercast_core.document import expansion, model, secret_references

RULE = "secrets"


async def active_document(ctx: context.RequestContext) -> document_source.Prepared:
    """Return the active document as the starting point for rotating a secret. The result includes the active
    revision's uploaded files. Those files contain no secret versions, so they are still valid after the rotation.
    """
    state = ctx.state
    texts = await kept_source.files_of_revision(ctx, state.version.revision)
    return document_source.Prepared(state.document, state.body, state.content.digest, (), texts)


async def pin_secrets(
    ctx: context.RequestContext,
    ready: document_source.Prepared,
    rotations: tuple[versions.VersionToRollOut, ...],
    author: str = "",
) -> document_source.Prepared:
    """Return the document with the current version of each secret filled in. A missing secret with `generate` is
    created in the name of `author`. Raises `InvalidError` if another secret is missing or unsuitable.
    """
    if not secret_references.may_be_in(ready.body):
        return ready
    stored = await records.load(ctx)
    inherited = await renames.inherited_secrets(ctx, ready.document, stored, author)
    ready = await anyio.to_thread.run_sync(_pin_versions, ctx, ready, stored, (rotations, inherited), author)
    return msgspec.structs.replace(ready, generated=(*inherited, *ready.generated))


def pin_from_origins(
    ctx: context.RequestContext,
    ready: document_source.Prepared,
    origins: tuple[model.Document, ...],
    rotations: tuple[versions.VersionToRollOut, ...],
) -> document_source.Prepared:
    """Pin each secret to its rotated version, or else to its version in the last of `origins` that uses the secret."""
    if not secret_references.may_be_in(ready.body):
        return ready
    pins = {
        name: reference.pin
        for origin in origins
        for name, reference in secret_references.newest_versions(expansion.expand(origin)).items()
    }
    pins |= {rotation.secret.name: rotation.version.pin for rotation in rotations}
    document = secret_references.pin_versions(expansion.expand(ready.document), pins, ctx.catalogue, ctx.state.document)
    return document_source.wrap_generated(document, ready.texts)


def rotated_versions(old: model.Document, new: model.Document) -> dict[str, str]:
    """Return the new pin of each secret that two documents use in different versions."""
    before, after = (secret_references.newest_versions(expansion.expand(one)) for one in (old, new))
    return {name: one.pin for name, one in after.items() if before.get(name, one).pin != one.pin}


def repeat_rotations(
    ctx: context.RequestContext, ready: document_source.Prepared, old: model.Document, new: model.Document
) -> document_source.Prepared:
    """Give a document the versions of the secrets that the change from `old` to `new` rotates."""
    if old is new or not secret_references.may_be_in(ready.body) or not (rotated := rotated_versions(old, new)):
        return ready
    return _with_versions(ctx, ready, rotated)


def undo_rotations(
    ctx: context.RequestContext, ready: document_source.Prepared, old: model.Document, new: model.Document
) -> document_source.Prepared:
    """Give a document the earlier versions of the secrets that the change from `old` to `new` has rotated, unless a
    later change has rotated them again.
    """
    if not secret_references.may_be_in(ready.body) or not (earlier := rotated_versions(new, old)):
        return ready
    later = rotated_versions(new, ctx.state.document)
    return _with_versions(ctx, ready, {name: pin for name, pin in earlier.items() if name not in later})


def _with_versions(
    ctx: context.RequestContext, ready: document_source.Prepared, changed: Mapping[str, str]
) -> document_source.Prepared:
    expanded = expansion.expand(ready.document)
    pins = {name: one.pin for name, one in secret_references.newest_versions(expanded).items()} | {**changed}
    return document_source.with_pins(
        ctx, ready, secret_references.pin_versions(expanded, pins, ctx.catalogue, ctx.state.document)
    )


def _pin_versions(
    ctx: context.RequestContext,
    ready: document_source.Prepared,
    stored: dict[str, secret_index.Secret],
    new_versions: tuple[tuple[versions.VersionToRollOut, ...], tuple[versions.VersionToRollOut, ...]],
    author: str,
) -> document_source.Prepared:
    """Pin the versions. `new_versions` holds the rotations of the request, and the secrets that follow a rename."""
    rotations = (*new_versions[0], *new_versions[1])
    pins = {name: version.pin for name, secret in stored.items() if (version := secret.version(secret.current))}
    pins |= {name: reference.pin for name, reference in revisions.active_pins(ctx).items()}
    expanded = expansion.expand(ready.document)
    roles = [
        placed
        for placed in expanded.roles.values()
        if secret_references.PARAMETER in placed.params
        and placed.running
        and secret_references.uses_secrets(ctx.catalogue, placed.type)
    ]
    distinct = list({id(placed.params): placed for placed in roles}.values())
    missing = sorted(secret_references.to_generate(distinct) - pins.keys() - {one.secret.name for one in rotations})
    versions.check_fits_transaction(len(missing), "add the roles in several changes")
    generated = tuple(versions.generate_first(ctx, author, name) for name in missing)
    versions.check_quota(stored, (*new_versions[1], *generated))
    for rotation in (*rotations, *generated):
        stored[rotation.secret.name], pins[rotation.secret.name] = rotation.secret, rotation.version.pin
    problems = (
        tuple(_unusable_secret_findings(roles, stored, pins))
        if any(_unusable_secret_findings(distinct, stored, pins))
        else ()
    )
    if errors := [problem for problem in problems if problem.severity == "error"]:
        message = wording.listing((error.message for error in errors), separator="; ")
        raise document_source.InvalidError(message, document_source.to_api_faults(errors), hint=errors[0].hint)
    ready = document_source.with_pins(
        ctx, ready, secret_references.pin_versions(expanded, pins, ctx.catalogue, ctx.state.document)
    )
    problems += () if rotations else tuple(_newer_version_warnings(distinct, pins))
    if missing:
        message = f"this change generates {wording.count(len(missing), 'missing secret')}: {wording.listing(missing)}"
        problems += (findings.Finding(rule=RULE, severity="warning", path=(), message=message),)
    warnings: tuple[base.Fault, ...] = (*ready.warnings, *document_source.to_api_faults(problems))
    return msgspec.structs.replace(ready, warnings=warnings, generated=generated)


def _unusable_secret_findings(
    roles: list[expansion.PlacedRole], stored: Mapping[str, secret_index.Secret], pins: Mapping[str, str]
) -> Iterator[findings.Finding]:
    """Report the secrets that roles need but that are missing, lost or unsuitable for an environment variable. Each
    kind of problem is reported once, however many roles have it.
    """
    missing: list[tuple[str, expansion.PlacedRole]] = []
    lost: list[tuple[str, expansion.PlacedRole]] = []
    unfit: list[tuple[str, expansion.PlacedRole]] = []
    for placed in roles:
        for key, name, _pin in secret_references.entries(placed.params):
            version = stored[name].version_by_pin(pins.get(name, "")) if name in stored else None
            if version is None:
                (lost if name in pins else missing).append((name, placed))
            elif not version.fits_environment and _is_in_environment(placed, key):
                unfit.append((name, placed))
    if missing:
        yield _finding(missing, "missing", f"create the secret with `tiercast secret put {min(dict(missing))}`")
    if unfit:
        yield _finding(
            unfit,
            "unsuitable",
            "remove `environment` from the secret's entry, and let the program read the secret from "
            "the file {secret:KEY}",
            ": an environment variable must not contain a NUL byte or exceed "
            f"{limits.SECRET_ENVIRONMENT_BYTES // 1024} KiB",
        )
    if lost:
        hint = f"set the secret again with `tiercast secret put {min(dict(lost))}`"
        finding = _finding(
            lost,
            "lost",
            hint,
            ": servers keep their copies, but the coordinator cannot send the value to any other server",
        )
        yield msgspec.structs.replace(finding, severity="warning")


def _newer_version_warnings(roles: list[expansion.PlacedRole], pins: Mapping[str, str]) -> Iterator[findings.Finding]:
    """Warn that restoring an earlier revision does not restore the earlier values of its secrets."""
    written = (reference for placed in roles for reference in secret_references.of_params(placed.params))
    current = set(pins.values())  # a role that names a new secret has inherited its template's pin so far
    changed = sorted({reference.name for reference in written if reference.pin not in current})
    if changed:
        message = (
            "restoring an earlier revision does not restore earlier secrets, so the current value stays for "
            f"{wording.listing(changed)}"
        )
        hint = "to restore a value, read it with `tiercast secret get --version` and set it again"
        yield findings.Finding(rule=RULE, severity="warning", path=(), message=message, hint=hint)


def _is_in_environment(placed: expansion.PlacedRole, key: str) -> bool:
    variables = placed.params.get("environment")
    texts = variables.values() if isinstance(variables, dict) else ()
    is_inserted = any(f"{{{kind}:{key}}}" in str(text) for text in texts for kind in secret_references.INSERTED)
    return is_inserted or bool(placed.params[secret_references.PARAMETER][key].get("environment"))


def _finding(
    uses: list[tuple[str, expansion.PlacedRole]], adjective: str, hint: str, reason: str = ""
) -> findings.Finding:
    secrets = sorted({name for name, _placed in uses})
    sites = sorted({placed.site or "" for _name, placed in uses})
    message = (
        f"{adjective} {'secret' if len(secrets) == 1 else 'secrets'} {wording.listing(secrets)}, "
        f"needed at {'site' if len(sites) == 1 else 'sites'} {wording.listing(sites)}{reason}"
    )
    path = ("roles", uses[0][1].name, "params", secret_references.PARAMETER)
    return findings.Finding(rule=RULE, severity="error", path=path, message=message, hint=hint)
