"""Reads and validates the document that a request refers to: uploaded files, a draft or a revision."""

import collections
import functools
from collections.abc import Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import (
    active_grants,
    compiling,
    kept_source,
    program_users,
    recompiled,
    renames,
    running_system,
)
from coordinator.request import context, rollout_history
from coordinator.secrets import versions
from coordinator.state import chunks, keys, records
from tiercast import errors
from tiercast.api import base, findings
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import (
    altered,
    artifact_references,
    equivalence,
    expansion,
    model,
    reading,
    release_labels,
    secret_references,
    validation,
)
from tiercast_core.document.changes import rendering, site_renames
from tiercast_core.document.compiler import running
from tiercast_core.formats import format_checks

FILES = 1_000  # one per site
NAME_CHARACTERS = 1_024  # a path, as the command line sends it
SOURCE_ONLY = (
    "only the source text differs from the active revision; applying the document stores the text as a new revision "
    "and restarts nothing"
)
SOURCE_NOT_STORED = (
    "only the source text differs from the active revision, and the new text cannot be stored while a "
    "rollout is in progress"
)


class FindingsError(errors.TiercastError):
    """A rejection that carries validation errors or warnings."""

    def __init__(self, message: str, items: tuple[base.Fault, ...], *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.findings = items


class InvalidError(FindingsError):
    """The document failed validation."""

    code = "invalid"


class Prepared(msgspec.Struct, frozen=True):
    """A valid document, ready for planning."""

    document: model.Document
    body: bytes
    digest: names.Digest
    warnings: tuple[base.Fault, ...]
    """The warnings, and the errors that apply only to what a change adds or alters; see `admit`."""
    texts: tuple[records.Text, ...]
    """The uploaded files, if there are any."""
    has_new_source: bool = False
    """Whether the uploaded files differ from the stored `tiercast/2` source, although they describe the same
    document as the active revision. Such files still need a new revision.
    """
    generated: tuple[versions.VersionToRollOut, ...] = ()
    """The secrets that were generated for the document. They are stored by the transaction that commits it."""
    former: site_renames.Former | None = None
    """What a `tiercast/2` source states about the previous names of its sites."""
    inferred: renames.InferredRenames = renames.InferredRenames()


def to_api_faults(items: Sequence[findings.Finding], texts: Mapping[str, str] | None = None) -> tuple[base.Fault, ...]:
    """Convert validation results to API faults, adding the source line if the text is available."""
    known = texts or {}
    return tuple(_fault(finding, known.get(finding.file, "") if finding.file else "") for finding in items)


def _fault(finding: findings.Finding, text: str) -> base.Fault:
    line, caret = rendering.excerpt(finding, text)
    return base.Fault(
        finding.rule,
        finding.severity,
        finding.path,
        finding.message,
        finding.hint,
        finding.file,
        finding.line,
        finding.column,
        line,
        caret,
    )


class _LastRead:
    """The last valid upload. An apply usually follows its plan, and need not read the same files again."""

    files: compiling.Files = ()
    basis: running.RunningSystem | None = None
    """The running system, if the result depends on it."""
    reading: reading.Reading | None = None


async def parse_and_validate(ctx: context.RequestContext, files: Sequence[base.File]) -> reading.Reading:
    """Parse the files of a document and validate the document. Raises `UsageError` if the file names are not unique
    or not printable.
    """
    _check_names([file.name for file in files])
    data = tuple((file.name, file.text.encode(errors="surrogatepass")) for file in files)
    basis, last = await running_system.from_context(ctx), ctx.component(_LastRead)
    is_known = last.files == data and last.basis in (None, basis)
    if last.reading is not None and is_known:
        return last.reading
    result = await compiling.validate_with_limits(
        data, ctx.deps.catalogues, basis, ctx.component(compiling.CompilerCache)
    )
    if any(map(format_checks.is_json_fault, result.findings)):  # an earlier release may have accepted the file
        stored = {one.text for one in await kept_source.current(ctx)}
        unchanged = {file.name for file in files if file.text in stored}
        return msgspec.structs.replace(result, findings=format_checks.tolerate(result.findings, unchanged))
    # Free memory or a newly installed role type (rule S18) can change the result for the same files.
    if result.valid and all(finding.rule != "S18" for finding in result.findings):
        last.files, last.basis, last.reading = data, basis if result.uses_defaults else None, result
    return result


def _check_names(file_names: Sequence[str]) -> None:
    """Raise `UsageError` if a document has too many files, or if a file name is duplicated or invalid. The names
    identify the files in the store and in error messages.
    """
    if len(file_names) > FILES:
        raise errors.UsageError(f"too many files: {len(file_names)} (limit {FILES})", hint="combine some of the files")
    duplicate = next((name for name, count in collections.Counter(file_names).items() if count > 1), None)
    if duplicate is not None:
        raise errors.UsageError(f"two files have the name {duplicate[:80]!r}", hint="give each file a unique name")
    invalid = next(
        (name for name in file_names if not name.isprintable() or not 0 < len(name) <= NAME_CHARACTERS), None
    )
    if invalid is not None:
        raise errors.UsageError(
            f"{invalid[:80]!r} is not a valid file name",
            hint=f"a file name must have 1 to {NAME_CHARACTERS} printable characters",
        )


async def prepare_document(ctx: context.RequestContext, source: base.Source) -> Prepared:
    """Return the valid document that a request refers to. Raises `InvalidError` if the document has errors,
    `NotFoundError` if the draft or revision does not exist, and `UsageError` if the request is malformed.
    """
    ready, reported = await _load_source(ctx, source)
    if any(release_labels.of_document(ready.document)) or any(release_labels.of_document(ctx.state.document)):
        ready = await anyio.to_thread.run_sync(with_release_of, ctx, ready, ctx.state.document)
    if not source.revision:  # a stored revision has its identities
        document, inferred = await renames.resolve(
            ctx, ready.document, ready.former, is_large=len(ready.body) >= context.LARGE_BYTES
        )
        ready = msgspec.structs.replace(ready, inferred=inferred)
        if document is not ready.document:
            ready = await anyio.to_thread.run_sync(_with_document, ctx, ready, document)
    compare = normalize_notation if source.revision else _align_with_active
    if max(len(ready.body), len(ctx.state.body)) < context.LARGE_BYTES:
        ready = compare(ctx, ready)
    else:
        ready = await anyio.to_thread.run_sync(compare, ctx, ready)
    if not source.revision:
        texts = {one.name: one.text for one in ready.texts}
        resolved = await resolve_severities(
            ctx, (*reported, *await missing_users(ctx, ready.document, texts)), ready.document
        )
        ready = msgspec.structs.replace(ready, warnings=to_api_faults(resolved, texts))
    return await _compare_with_source(ctx, ready, is_revision=bool(source.revision))


async def missing_users(
    ctx: context.RequestContext, document: model.Document, texts: Mapping[str, str]
) -> Sequence[findings.Finding]:
    """Return the findings about programs that would run as root without saying so."""
    servers = program_users.servers_requiring_user(ctx, document)
    return await anyio.to_thread.run_sync(program_users.check, document, servers, (*texts.items(),)) if servers else ()


async def resolve_severities(
    ctx: context.RequestContext, reported: Sequence[findings.Finding], document: model.Document | None
) -> tuple[findings.Finding, ...]:
    """Decide which findings are errors, by comparing a new document with the active one and those being released."""
    if not any(isinstance(one, findings.ErrorIfChanged) for one in reported):
        return tuple(reported)
    state = ctx.root.state
    revisions = {record.version.revision for record in state.rollouts_in_progress}
    accepted = [state.document, *filter(None, [await ctx.root.document(one) for one in sorted(revisions)])]
    if (latest := state.latest_rollout).migration is not None and latest.documents is not None:
        accepted.append(latest.documents.ends(latest.migration)[1])
    return await anyio.to_thread.run_sync(altered.resolve_severities, reported, document, accepted)


def admit(ready: Prepared, source: base.Source) -> Prepared:
    """Raise `InvalidError` if a document has errors in what it adds or alters. A stored revision is always admitted."""
    if not findings.has_errors(ready.warnings):
        return ready
    if not source.revision:
        raise _invalid(ready.warnings)
    warnings = tuple(msgspec.structs.replace(one, severity="warning") for one in ready.warnings)
    return msgspec.structs.replace(ready, warnings=warnings)


def _invalid(faults: tuple[base.Fault, ...]) -> InvalidError:
    count = wording.count(sum(fault.severity == "error" for fault in faults), "error")
    return InvalidError(f"the document is invalid ({count})", faults)


async def _compare_with_source(ctx: context.RequestContext, ready: Prepared, *, is_revision: bool) -> Prepared:
    """Compare the uploaded files with the source files that are stored for the active revision. If only the source
    text differs, mark the document as needing a new revision. Add a warning if a flat document would replace a
    `tiercast/2` source.
    """
    is_source = kept_source.is_source(ready.texts)
    replaced = 0 if is_source else await kept_source.last_source_revision(ctx)
    if ready.digest != ctx.state.content.digest and replaced:
        return with_warning(
            ready,
            f"this flat document replaces the {model.SOURCE_SCHEMA} source of revision {replaced}",
            f"to keep the templates and variables of that source, edit the output of `tiercast show {replaced} "
            "--document` instead",
        )
    if is_source and not is_revision and ready.digest != ctx.state.content.digest:
        explained = await recompiled.rerendered_file_warnings(ctx, ready.document, ready.digest)
        return msgspec.structs.replace(ready, warnings=(*ready.warnings, *to_api_faults(explained)))
    may_replace = is_source or (replaced and is_revision and ready.texts)
    if (
        not may_replace
        or ready.digest != ctx.state.content.digest
        or not kept_source.contents_differ(await kept_source.current(ctx), ready.texts)
    ):
        return ready
    if ctx.root.state.rollouts_in_progress and not await active_grants.differ_from(ctx, ready.texts):
        return with_warning(ready, SOURCE_NOT_STORED, "apply the document again after the rollout has ended")
    return with_warning(msgspec.structs.replace(ready, has_new_source=True), SOURCE_ONLY, "")


def with_warning(ready: Prepared, message: str, hint: str) -> Prepared:
    """Return the document with an added warning about its source files."""
    warning = findings.Finding("S01", "warning", ("schema",), message, hint)
    return msgspec.structs.replace(ready, warnings=(*ready.warnings, *to_api_faults([warning])))


def _align_with_active(ctx: context.RequestContext, ready: Prepared) -> Prepared:
    expansion.expand(ready.document, earlier=ctx.state.document)
    if any(kind.may_be_in(ready.body) for kind in (artifact_references, secret_references)):
        ready = _with_active_pins(ctx, ready)
    return normalize_notation(ctx, ready)


def _with_active_pins(ctx: context.RequestContext, ready: Prepared) -> Prepared:
    """Add the active revision's secret versions and artifact digests to a document. Without them, a repeated upload
    of the active revision's files would count as a change.
    """
    active, document = ctx.state.expanded, ready.document
    if artifact_references.may_be_in(ctx.state.body):
        digests = dict(list(artifact_references.first_users(active.document)))
        document = artifact_references.pin_digests(document, digests, active.document)
    if secret_references.may_be_in(ctx.state.body):
        pins = {name: reference.pin for name, reference in secret_references.newest_versions(active).items()}
        expanded = expansion.expand(document)
        document = secret_references.pin_versions(expanded, pins, ctx.catalogue, active.document)
    return with_pins(ctx, ready, document)


def with_pins(ctx: context.RequestContext, ready: Prepared, pinned: model.Document) -> Prepared:
    """Replace a document with `pinned`, which differs at most in the versions of secrets and artifacts."""
    return ready if pinned == ready.document else _with_document(ctx, ready, pinned)


def _with_document(ctx: context.RequestContext, ready: Prepared, document: model.Document) -> Prepared:
    document = model.normalise(document, ctx.state.document)
    expansion.expand(document, earlier=ctx.state.document)
    body = model.canonical(document)
    return msgspec.structs.replace(ready, document=document, body=body, digest=model.digest(body))


def with_release_of(ctx: context.RequestContext, ready: Prepared, other: model.Document) -> Prepared:
    """Give a document the release of Tiercast that the `other` document has. Only an upgrade changes the release."""
    document = release_labels.with_releases(ready.document, release_labels.of_document(other))
    return ready if document is ready.document else _with_document(ctx, ready, document)


def normalize_notation(ctx: context.RequestContext, ready: Prepared) -> Prepared:
    """Rewrite a new document so that mere differences in notation do not count as changes.

    If the new document and the active document express the same thing in different ways, the result uses the active
    document's notation.
    """
    document = equivalence.preserve_notation(ctx.state.document, ready.document, (file.text for file in ready.texts))
    return ready if document is ready.document else _with_document(ctx, ready, document)


def _check_source(source: base.Source) -> None:
    fields_set = [bool(source.files), bool(source.draft), bool(source.revision)]
    if sum(fields_set) != 1:
        raise errors.UsageError(
            f"the request must set exactly one of the fields files, draft and revision, but sets {sum(fields_set)}"
        )


async def files_of(ctx: context.RequestContext, source: base.Source) -> tuple[records.Text, ...]:
    """Return the files that a request refers to, without compiling them. Raises the same errors as
    `prepare_document`.
    """
    _check_source(source)
    if source.revision:
        return (await load_stored_revision(ctx, source.revision)).texts
    files = await draft_files(ctx, source.draft) if source.draft else source.files
    _check_names([file.name for file in files])
    return tuple(records.Text(file.name, file.text) for file in files)


async def _load_source(ctx: context.RequestContext, source: base.Source) -> tuple[Prepared, Sequence[findings.Finding]]:
    """Return the document of a request, and the findings whose severity may depend on the change."""
    _check_source(source)
    if source.revision:
        return await revalidate_revision(ctx, source.revision), ()
    files = await draft_files(ctx, source.draft) if source.draft else source.files
    if source.draft and (ready := await _load_canonical_draft(ctx, source.draft, files)):
        return ready, ()
    read = await parse_and_validate(ctx, files)
    if read.document is None or not read.valid:
        raise _invalid(to_api_faults(await resolve_severities(ctx, read.findings, read.document), read.texts))
    body = model.canonical(read.document)
    texts = tuple(records.Text(name, text) for name, text in read.texts.items())
    return Prepared(read.document, body, model.digest(body), (), texts, former=read.former), read.findings


async def _load_canonical_draft(
    ctx: context.RequestContext, draft_id: str, files: Sequence[base.File]
) -> Prepared | None:
    """Load a draft from its canonical form, which is much faster to read than its text.

    Return None for a draft with errors or warnings, and for a draft that adds a site, because only the text shows
    whether a rename is stated.
    """
    record = ctx.state.drafts[draft_id]
    body = await chunks.read(ctx.store, keys.draft_body(draft_id)) if record.valid else None
    if body is None or model.digest(body) != record.digest:
        return None
    document = await ctx.decode_document(body)
    if document.sites.keys() - ctx.state.document.sites.keys() or await validate_flat_document(ctx, document):
        return None
    return Prepared(document, body, record.digest, (), tuple(records.Text(file.name, file.text) for file in files))


async def validate_flat_document(ctx: context.RequestContext, document: model.Document) -> tuple[findings.Finding, ...]:
    """Validate a flat document without blocking the event loop."""
    memo = ctx.component(compiling.CompilerCache).memo.validated
    return await anyio.to_thread.run_sync(functools.partial(validation.validate, document, ctx.catalogue, memo=memo))


async def draft_files(ctx: context.RequestContext, draft_id: str) -> tuple[base.File, ...]:
    """Return the files of a draft. Raises `NotFoundError` if the draft does not exist."""
    if draft_id not in ctx.state.drafts:
        raise errors.NotFoundError(
            f"there is no draft {draft_id[:64]}",
            hint="upload the document again; only the most recent drafts are kept",
        )
    return await stored_files(ctx, keys.draft_text(draft_id))


async def stored_files(ctx: context.RequestContext, prefix: bytes) -> tuple[base.File, ...]:
    """Return the uploaded files that are stored under a key prefix, or an empty tuple if there are none."""
    data = await chunks.read(ctx.store, prefix)
    result = () if data is None else records.TEXTS.decode(data)
    return tuple(base.File(text.name, text.text) for text in result)


def missing_revision_error(revision: int) -> errors.NotFoundError:
    hint = "run `tiercast history` to see the stored revisions"
    return errors.NotFoundError(f"there is no revision {revision}, or it is no longer kept", hint=hint)


async def load_stored_revision(ctx: context.RequestContext, revision: int) -> Prepared:
    """Load an earlier revision's document for display, even if it is no longer valid. Raises `NotFoundError` if
    the revision is not stored.
    """
    body = await ctx.body(revision)
    if body is None:
        raise missing_revision_error(revision)
    document = await ctx.decode_document(body)
    return Prepared(document, body, model.digest(body), (), await kept_source.files_of_revision(ctx, revision))


async def revalidate_revision(ctx: context.RequestContext, revision: int) -> Prepared:
    """Return the document of a revision after validating it again, because role types may have changed.

    Raises `NotFoundError` if the revision is not stored, and `InvalidError` if it is no longer valid.
    """
    body = await ctx.body(revision)
    if body is None:
        raise missing_revision_error(revision)
    prepared_revision = ctx.state.prepared
    is_known = (
        prepared_revision is not None and prepared_revision.record.revision == revision
    ) or rollout_history.was_never_active(ctx, revision)
    if revision > ctx.state.version.revision and not is_known:
        raise errors.NotFoundError(
            f"revision {revision} was withdrawn before it became active",
            hint="apply the document of that revision again",
        )
    document = await ctx.decode_document(body)
    result = altered.resolve_severities(await validate_flat_document(ctx, document), document, (document,))
    if findings.has_errors(result):
        raise InvalidError(f"revision {revision} is no longer valid", to_api_faults(result))
    return Prepared(
        document,
        body,
        model.digest(body),
        to_api_faults(result),
        await kept_source.files_of_revision(ctx, revision),
    )


def wrap_generated(document: model.Document, files: tuple[records.Text, ...] = ()) -> Prepared:
    """Wrap a document that the coordinator generated, such as a step of a migration, so that the document can be
    planned like an uploaded one.
    """
    body = model.canonical(document)
    return Prepared(document, body, model.digest(body), (), files)


async def prepare_generated(
    ctx: context.RequestContext, document: model.Document, files: tuple[records.Text, ...]
) -> Prepared:
    """Do what `wrap_generated` does without blocking the event loop. The result shares its unchanged parts with the
    active document.
    """
    active = ctx.state.document

    def prepare() -> Prepared:
        expanded = expansion.expand(model.normalise(document, active), earlier=active)
        return wrap_generated(expanded.document, files)

    return prepare() if len(ctx.state.body) < context.LARGE_BYTES else await anyio.to_thread.run_sync(prepare)
