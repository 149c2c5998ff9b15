"""The API operations for drafts and the revision history: `upload`, `validate`, `history`, `show` and `whoami`."""

from collections.abc import Sequence

import msgspec

from coordinator.releases.revisions import (
    active_grants,
    document_source,
    kept_source,
    revision_changes,
    section_history,
)
from coordinator.request import context, idempotency, long_poll, release_names, rollout_history, tracks
from coordinator.state import chunks, keys, records, rollout_record
from coordinator.store import commands
from tiercast import errors
from tiercast.api import base, findings, kv, views
from tiercast_core import names
from tiercast_core.document import model, reading
from tiercast_core.document import schema as document_schema
from tiercast_core.propagation.protocol import objects
from tiercast_core.support import name_lists

DRAFTS_KEPT = 50
DRAFT_BYTES = 2
PAGE = 500  # the maximum of the API and the command line


async def upload(ctx: context.RequestContext, caller: context.Caller, arguments: base.Upload) -> base.Uploaded:
    """Save the uploaded files as a draft. Raises `InvalidError` if the files contain no document, or the error of a
    failed commit.
    """
    ctx.require_writable()
    read = await document_source.parse_and_validate(ctx, arguments.files)
    result = await _faults_of_apply(ctx, read)
    if read.document is None:
        raise document_source.InvalidError("the upload contains no document that could be saved", result)
    body = model.canonical(read.document)
    texts = tuple(records.Text(name, text) for name, text in read.texts.items())
    request = idempotency.digest(caller, arguments)
    async with ctx.write_lock:
        draft = _find_retried_draft(ctx, caller, request)
        if draft is None:
            draft = records.Draft(
                _draft_id(ctx), model.digest(body), len(body), not findings.has_errors(result), caller.name,
                arguments.message, ctx.clock.wall(), caller.request, request,
            )  # fmt: skip
            needs_text = read.uses_defaults or any(isinstance(one, findings.ErrorIfChanged) for one in read.findings)
            await ctx.commit(_build_save_change(ctx, caller, draft, (texts, b"" if needs_text else body)))
    return base.Uploaded(draft.id, draft.valid, draft.digest, draft.size_bytes, result)


async def _faults_of_apply(ctx: context.RequestContext, read: reading.Reading) -> tuple[base.Fault, ...]:
    """Return the errors and warnings that an apply of the document would report now."""
    reported = read.findings
    if read.valid and read.document is not None:
        reported += (*await document_source.missing_users(ctx, read.document, read.texts),)
    if read.valid and any(isinstance(one, findings.ErrorIfChanged) for one in reported):
        files = tuple(base.File(name, text) for name, text in read.texts.items())
        return (await document_source.prepare_document(ctx, base.Source(files=files))).warnings
    return document_source.to_api_faults(
        await document_source.resolve_severities(ctx, reported, read.document), read.texts
    )


def _find_retried_draft(ctx: context.RequestContext, caller: context.Caller, request: str) -> records.Draft | None:
    """Return the draft that this caller's request already created, if the request is a retry.

    Raises `ReusedKeyError` if the request id was used for a different request.
    """
    if not caller.request:
        return None
    for draft in ctx.state.drafts.values():
        if (draft.request, draft.author) == (caller.request, caller.name):
            if draft.request_digest != request:
                raise idempotency.reused_key_error(f"the first request created draft {draft.id}")
            return draft
    return None


def _draft_id(ctx: context.RequestContext) -> names.DraftId:
    """Generate a draft id. It is short because users type it, and is made longer if the short ids are taken."""
    size = DRAFT_BYTES
    while (draft_id := names.DraftId(f"d-{ctx.deps.random.token(size)}")) in ctx.state.drafts:
        size += 1
    return draft_id


def _build_save_change(
    ctx: context.RequestContext,
    caller: context.Caller,
    draft: records.Draft,
    items: tuple[tuple[records.Text, ...], bytes],
) -> context.Change:
    """Build the change that stores a draft. `items` holds the uploaded text and its canonical form.

    The canonical form is empty if it depends on the running system, so that the draft is compiled again when it is
    used.
    """
    texts, body = items
    drafts = {**ctx.state.drafts, draft.id: draft}
    oldest = sorted(ctx.state.drafts.values(), key=lambda item: item.saved)
    evicted_ids = [item.id for item in oldest[: max(0, len(drafts) - DRAFTS_KEPT)]]
    operations: list[commands.Operation] = [
        commands.put(keys.draft(draft.id), records.encode(draft)),
        *chunks.chunk_write_operations(keys.draft_text(draft.id), msgspec.msgpack.encode(texts)),
        *(chunks.chunk_write_operations(keys.draft_body(draft.id), body) if draft.valid and body else ()),
    ]
    for old in evicted_ids:
        operations += [
            commands.delete(keys.draft(old)),
            commands.delete_prefix(keys.draft_text(old)),
            commands.delete_prefix(keys.draft_body(old)),
        ]
        del drafts[old]
    new_state = msgspec.structs.replace(ctx.state, drafts=drafts)
    return context.Change(tuple(operations), new_state, caller=caller, detail=f"draft {draft.id}")


async def validate(ctx: context.RequestContext, _caller: context.Caller, request: base.Validate) -> base.Validated:
    source = request.source or base.Source(files=request.files)
    if source.revision:
        try:
            return base.Validated(True, (await document_source.revalidate_revision(ctx, source.revision)).warnings)
        except document_source.InvalidError as error:
            return base.Validated(False, error.findings)
    files = await document_source.draft_files(ctx, source.draft) if source.draft else source.files
    reported = await _faults_of_apply(ctx, await document_source.parse_and_validate(ctx, files))
    return base.Validated(not findings.has_errors(reported), reported)


async def history(ctx: context.RequestContext, _caller: context.Caller, request: base.History) -> base.HistoryView:
    """List the revisions, newest first. If the request names a server, list only the revisions that changed
    something on that server. If the server is `*`, list all revisions, each with a summary of its changes.
    """
    await long_poll.wait_until_above(ctx, request.index, request.wait_s)
    limit, ended = min(max(request.limit, 1), PAGE), await _applications_ended_by_recovery(ctx)
    result = sorted((n for n in ctx.state.records if not request.before or n < request.before), reverse=True)
    if request.application:
        ctx = tracks.context_for_application(ctx, request.application)
        entries = ctx.state.rollouts.values()
        carriers = {one.version.revision for one in entries if one.is_step and one.state == "aborted"}
        result = [number for number in result if number not in carriers]
        result = [
            number
            for number in result
            if request.application in (_applications(ctx, number) or ended.get(number) or (request.application,))
        ]
    if request.server not in {"", "*"}:
        return _with_reasons(ctx, request, await _server_history(ctx, request.server, result, limit))
    page = result[:limit]
    next_cursor = page[-1] if len(result) > limit else 0
    revisions = [_revision(ctx, ctx.state.records[n], ended.get(n, ())) for n in page]
    if request.server:
        revisions = [await _with_summary(ctx, revision) for revision in revisions]
    if ctx.track:
        withdrawal = await section_history.revision_after_withdrawal(ctx.root, ctx.track)
    else:
        withdrawal = 0 if rollout_history.track_of_stopped_release(ctx) is None else ctx.state.version.revision
    view = base.HistoryView(
        tuple(revisions),
        next_cursor,
        await _rollback_revision(ctx),
        long_poll.index(ctx),
        back_from_staged=withdrawal or msgspec.UNSET,
    )
    return _with_reasons(ctx, request, view)


def _with_reasons(ctx: context.RequestContext, request: base.History, view: base.HistoryView) -> base.HistoryView:
    if not request.reasons:
        return view
    reasons = {one.version: one.reason for one in ctx.state.rollouts.values() if not one.outcome_of}
    revisions = (msgspec.structs.replace(one, reason=reasons.get(one.version, "")) for one in view.revisions)
    return msgspec.structs.replace(view, revisions=tuple(revisions))


async def _applications_ended_by_recovery(ctx: context.RequestContext) -> dict[int, tuple[str, ...]]:
    """Return the applications of each staged revision that a recovery has ended, and that so has no history entry."""
    known = {one.version.revision for one in ctx.state.rollouts.values()}
    parents = {
        number: rollout_history.previous_revision(ctx, number)
        for number, record in ctx.state.records.items()
        if ctx.state.document.applications and number not in known and record.generation < ctx.state.version.generation
    }
    return {
        number: tuple(sorted(await section_history.recompiled_applications(ctx, parent, number)))
        for number, parent in parents.items()
        if parent
    }


async def _rollback_revision(ctx: context.RequestContext) -> int:
    """Return the revision that undoes the last active change of the document or of the view's application, or 0."""
    if not ctx.track:
        return rollout_history.default_rollback_revision(ctx)
    try:
        return await section_history.revision_to_restore(ctx.root, ctx.track)
    except errors.NotFoundError, errors.RefusedError:
        return 0


async def _with_summary(ctx: context.RequestContext, revision: base.RevisionView) -> base.RevisionView:
    changes = await revision_changes.load_summary(ctx, revision.version.revision)
    return msgspec.structs.replace(revision, changed="" if changes is None else changes.line)


async def _server_history(
    ctx: context.RequestContext, server: str, revisions: Sequence[int], limit: int
) -> base.HistoryView:
    """Return the revisions that changed something on a server. Raises `NotFoundError` if no server has ever had
    that name.
    """
    entries: list[base.RevisionView] = []
    next_cursor = 0
    for number in revisions:
        changes = await revision_changes.load_summary(ctx, number)
        changed = "" if changes is None else changes.for_server(server)
        if not changed:
            continue
        if len(entries) == limit:
            next_cursor = entries[-1].version.revision
            break
        view = _revision(ctx, ctx.state.records[number])
        entries.append(msgspec.structs.replace(view, changed=changed))
    for name in name_lists.split(server):
        await revision_changes.require_known_server(ctx, name, revisions)
    return base.HistoryView(tuple(entries), next_cursor, await _rollback_revision(ctx), long_poll.index(ctx))


def _revision(
    ctx: context.RequestContext, record: objects.Record, applications: tuple[str, ...] = ()
) -> base.RevisionView:
    version = names.Version(record.generation, record.revision)
    staged = _renumbered_rollout(ctx, version)
    entries = [one for one in ctx.state.rollouts.values() if one.version == version]
    others = (one.discarded_by for one in entries if one.discarded_by not in {"", record.author})
    return base.RevisionView(
        version=version,
        state=_state(ctx, version),
        digest=record.digest,
        size_bytes=record.size_bytes,
        author=record.author,
        message=record.message,
        issued=record.issued,
        outcome=staged.state
        if staged
        else rollout_history.outcome(ctx, record.revision) or _staged_rollout_state(ctx, version),
        parent=rollout_history.previous_revision(ctx, record.revision),
        applications=_applications(ctx, record.revision) or applications,
        continues_in=staged.version.revision if staged else 0,
        first_revision=release_names.first_revision(ctx, record.revision),
        activated_as=release_names.activated_as(ctx, record.revision),
        replaced=any(one.is_replaced for one in entries),
        outcome_of=max((one.outcome_of for one in entries), default=0),
        discarded_by=next(others, msgspec.UNSET),
    )


def _renumbered_rollout(ctx: context.RequestContext, version: names.Version) -> rollout_record.Record | None:
    """Return the staged rollout that began with a revision, if it is still in progress under a later one."""
    staged = (one for one in ctx.root.state.rollouts_in_progress if one.is_staged and not one.activated)
    return next((one for one in staged if one.first_version == version != one.version), None)


def _applications(ctx: context.RequestContext, revision: int) -> tuple[str, ...]:
    """Return the applications that a revision has changed or stages."""
    staged = [
        one for one in ctx.root.state.rollouts_in_progress if not one.activated and one.version.revision == revision
    ]
    entries = (one for one in ctx.state.rollouts.values() if one.version.revision == revision)
    return tuple(sorted({name for one in staged or entries for name in one.applications}))


def _staged_rollout_state(ctx: context.RequestContext, version: names.Version) -> str:
    """Return the state of the staged rollout of a revision that has not become active."""
    records = filter(None, (latest.record for latest in ctx.root.state.tracks.values()))
    return next((one.state for one in records if one.is_staged and one.version == version), "")


def _state(ctx: context.RequestContext, version: names.Version) -> str:
    """Return the state of a revision: `active`, `prepared`, `withdrawn` or `superseded`.

    The newest revision is not always the active one, because it may have been withdrawn or lost in a recovery.
    """
    if version == ctx.state.version:
        return "active"
    prepared = ctx.root.state.prepared
    if prepared is not None and prepared.record.revision == version.revision:
        return "prepared"
    is_withdrawn = version.revision > ctx.state.version.revision or rollout_history.was_never_active(
        ctx, version.revision
    )
    is_withdrawn = is_withdrawn or rollout_history.was_withdrawn_by_recovery(ctx, version.revision)
    return "withdrawn" if is_withdrawn else "superseded"


async def drafts(ctx: context.RequestContext, _caller: context.Caller, _request: views.Drafts) -> views.DraftsView:
    """List at most `DRAFTS_KEPT` drafts, newest first."""
    newest = sorted(ctx.state.drafts.values(), key=lambda draft: (-draft.saved, draft.id))
    return views.DraftsView(tuple(_draft(draft) for draft in newest))


async def show(ctx: context.RequestContext, _caller: context.Caller, request: base.Show) -> base.Shown:
    """Return a revision or a draft, including its uploaded text if requested. Raises `NotFoundError` if it is not
    stored.
    """
    if request.draft:
        files = await document_source.draft_files(ctx, request.draft)
        return base.Shown(None, files if request.document else (), _draft(ctx.state.drafts[request.draft]))
    number = request.revision or ctx.state.version.revision
    record = ctx.state.records.get(number)
    if record is None:
        raise document_source.missing_revision_error(number)
    files = await _files(ctx, number) if request.document else ()
    return base.Shown(_revision(ctx, record), files)


def _draft(draft: records.Draft) -> base.DraftView:
    return base.DraftView(
        draft.id, draft.valid, draft.digest, draft.size_bytes, draft.author, draft.message, draft.saved
    )


async def _files(ctx: context.RequestContext, revision: int) -> tuple[base.File, ...]:
    """Return the files that were uploaded for a revision. If the revision has no uploaded files, return its
    document as one file of canonical JSON.
    """
    is_active = revision == ctx.state.version.revision
    files = await (kept_source.current(ctx) if is_active else kept_source.files_of_revision(ctx, revision))
    if files:
        return tuple(base.File(file.name, file.text) for file in files)
    body = await ctx.body(revision)
    if body is None:
        return ()
    return (base.File(f"revision-{revision}.json", msgspec.json.format(body, indent=2).decode() + "\n"),)


async def schema(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> base.SchemaView:
    return base.SchemaView(document_schema.json_schema(ctx.catalogue))


async def whoami(ctx: context.RequestContext, caller: context.Caller, _request: kv.Nothing) -> base.Who:
    person = caller.person
    deployed = tuple(sorted(await active_grants.deployable_by(ctx, person)))
    return base.Who(
        person.name, person.rank.label, ctx.deps.cluster, person.domain, ctx.master_domain,
        tuple(map(str, person.scopes)), person.expires, person.first,
        "" if person.sites is None else str(person.sites), deployed or msgspec.UNSET,
    )  # fmt: skip


def problem(error: errors.TiercastError) -> base.Problem:
    """Convert an error to the `Problem` that the API returns."""
    result: tuple[base.Fault, ...] = error.findings if isinstance(error, document_source.FindingsError) else ()
    return base.Problem(error.code, error.message, error.hint, result)
