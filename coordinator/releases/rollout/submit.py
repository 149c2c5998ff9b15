"""The single entry point for configuration changes: apply, rollback, prepare and plan.

Every request goes through the same phases: detect a retry, load the document, divide it into releases (`routing`), plan
each of them (`proposing`), run the checks in `guards`, build the transaction (`starting`), and commit. A dry run and a
plan omit the commit. A plan does not take the write lock either, because read-only users may request a plan.
"""

from collections.abc import Sequence

import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.migration import plan_pages
from coordinator.releases.revisions import document_source, returning, reverts, secret_pins, section_history
from coordinator.releases.revisions import plan as planning
from coordinator.releases.rollout import proposing, repairs, retries, starting
from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import (
    conditions,
    followers,
    guards,
    overwrites,
    shared_holds,
    shared_windows,
    team_limits,
)
from coordinator.releases.rollout.reports import combined_responses, forecast
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.rules.policy import Kind
from coordinator.releases.rollout.tracks import composition, request, routing, section_files
from coordinator.request import context, idempotency, rollout_history, tracks
from coordinator.servers.members import prepare as members
from tiercast import errors
from tiercast.api import base, forecast_text, stages
from tiercast.api import prepare as prepare_types
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document.changes import excerpt
from tiercast_core.support import trace_context


async def apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    """Make a document the active revision. Raises `InvalidError` for an invalid document, `UsageError` for
    invalid options, `RefusedError` if a rule forbids the change, and `ConflictError` if it conflicts with another
    change.
    """
    async with section_files.locate_errors(ctx, arguments.application, arguments.source):
        response = await submit(ctx, caller, _change_request(caller, arguments, source=arguments.source))
    for part in () if arguments.dry_run else response.parts or (response,):
        if part.retry and (warnings := await retries.carry_out(ctx, caller, part.retry)):
            response = msgspec.structs.replace(response, warnings=(*response.warnings, *warnings))
    return response


async def rollback(ctx: context.RequestContext, caller: context.Caller, arguments: base.Rollback) -> base.Applied:
    """Restore the document of an earlier revision, or abort the migration in progress. Raises the same errors as
    `apply`.
    """
    source = base.Source(revision=arguments.to)
    change = _change_request(
        caller,
        arguments,
        source=source,
        kind=Kind.ROLLBACK,
        withdraw_staged=arguments.withdraw_staged is True,
    )
    return await submit(ctx, caller, change)


async def prepare(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> prepare_types.Prepared:
    """Distribute a document without running it. Raises the same errors as `apply`."""
    change = _change_request(caller, arguments, source=arguments.source, kind=Kind.PREPARE, steps=0)
    applied = await submit(ctx, caller, change)
    earlier = idempotency.earlier_preparation(ctx, caller, change.digest)
    active = ctx.state.version if earlier is None else earlier.base
    return prepare_types.Prepared(
        applied.version, applied.digest, active, applied.unchanged, applied.plan_text, applied.left_out
    )


def _change_request(
    caller: context.Caller, arguments: base.Apply | base.Rollback, **fields: object
) -> request.ChangeRequest:
    values = msgspec.structs.asdict(arguments)
    fields = {name: values[name] for name in request.ChangeRequest.__struct_fields__ if name in values} | fields
    options = stages.options_of(arguments)
    return request.ChangeRequest(options=options, digest=idempotency.digest(caller, arguments), **fields)  # type: ignore[arg-type]  # the fields of the same name


async def submit(ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest) -> base.Applied:
    """Carry out a configuration change. If the change is rejected only because some servers are reconnecting, or
    because the store must be copied first, wait for that and try once more.
    """
    _reject_if_isolated(ctx)
    policy.check_options(change.kind, change.options)
    await returning.wait_for_first_reports(ctx)
    try:
        return await _submit(ctx, caller, change)
    except members.CopyNeededError as needed:
        await repairs.copy_store(ctx, caller, needed.wanted)
    except errors.TiercastError as error:
        cause = error if isinstance(error, request.RuleViolationError) else error.__cause__
        is_about_absence = isinstance(cause, request.RuleViolationError) and returning.may_pass_after_reconnect(
            cause.refusals
        )
        if not is_about_absence or not await returning.wait_for_reconnect(ctx):
            raise
    return await _submit(ctx, caller, change)


def _reject_if_isolated(ctx: context.RequestContext) -> None:
    if ctx.deps.is_isolated:
        raise errors.RefusedError(
            "this system is an isolated copy of a backup, so its document cannot be changed",
            hint="to replace a lost system, restore the backup without --isolated",
        )


async def _submit(ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest) -> base.Applied:
    if earlier := earlier_response(ctx, caller, change):
        return idempotency.cached_response(ctx, caller) or earlier
    document = change.adopted
    if not (document or change.is_rollback or change.rotations or change.application):
        document = await _load_pinned_document(ctx, change.source)
    async with ctx.lock_for_change():
        if earlier := earlier_response(ctx, caller, change):  # the first attempt may have finished in the meantime
            return idempotency.cached_response(ctx, caller) or earlier
        record = ctx.state.latest_rollout.in_progress
        if change.rotations:
            document = await secret_pins.active_document(ctx)
        if document is None and not change.application and record and record.migration and not change.options.replace:
            txn = transaction.Transaction(ctx, caller, change.digest)
            response = await _commit_unless_dry_run(txn, change, await starting.abort_migration(txn, record, change))
        else:
            if document is None:
                change, document = await _document_from_history(ctx, caller, change)
            change = await _check_and_drop_base(ctx, caller, change, document)
            response = await _start_change(ctx, caller, change, document)
        if not change.dry_run:
            idempotency.cache_response(ctx, caller, response)
        return response


async def _start_change(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> base.Applied:
    """Start a change. If it must first undo an unconfirmed revision, it is checked against a preview of that undo,
    and planned again after the undo.
    """
    parts = await _parts(ctx, caller, change, document)
    if (undo := await _undo_before(caller, parts[-1])) is None:
        return await _start_releases(ctx, caller, parts)
    guards.check_base(ctx, change, await _pinned_digest(ctx, caller, change, document))
    change, after = _without_expected_base(change), await undo.txn.preview()
    parts = await routing.parts(after, caller, msgspec.structs.replace(change, dry_run=True), document)
    response = await _start_releases(after, caller, parts)
    if change.dry_run:
        return _as_not_started(ctx, combined_responses.applied_after_undo(undo.response, response))
    await undo.txn.commit()
    try:
        response = await _start_releases(ctx, caller, await routing.parts(ctx, caller, change, document))
    except errors.TiercastError as error:
        error.message += "; the unconfirmed change has been undone nevertheless"
        raise
    return combined_responses.applied_after_undo(undo.response, response)


async def _parts(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> list[routing.ReleasePart]:
    """Return the releases of a change. A change with `--replace` is never rejected for the sake of a staged joint
    release, so it withdraws a release that it cannot pass.
    """
    if (prepared := ctx.state.merely_prepared) and (
        change.source.revision == prepared.revision
        or await _pinned_digest(ctx, caller, change, document) == prepared.digest
    ):
        change = msgspec.structs.replace(change, has_prepared_document=True)
    parts = await repairs.adapt_parts(ctx, caller, change, document, await routing.parts(ctx, caller, change, document))
    for part in (one for one in parts if one.change.spares_joint_release):
        try:
            guards.run_all(part.ctx, await proposing.propose(part.ctx, caller, part.change, part.document))
        except request.InProgressError:
            return await routing.parts(ctx, caller, change, document, may_withdraw_others=True)
        except errors.TiercastError:
            break  # the caller runs the guards again, and reports the error
    return parts


async def _undo_before(caller: context.Caller, part: routing.ReleasePart) -> starting.BuiltChange | None:
    """Return the undo of the unconfirmed revision that a change replaces, if the change needs one."""
    record = part.ctx.state.latest_rollout.in_progress
    may_replace = part.change.options.replace or part.change.is_rollback
    if not (may_replace and record is not None and record.awaits_confirmation):
        return None
    proposal = await proposing.propose(part.ctx, caller, part.change, part.document)
    team_limits.check_proposal(part.ctx, proposal)
    if not await starting.must_abort_unconfirmed(part.ctx, proposal):
        return None
    if not part.change.options.replace:
        try:
            guards.check_not_frozen(part.ctx, proposal)
        except errors.RefusedError:
            return None  # the undo would pass the freeze, so the guards must see the rollback itself
    return await starting.abort_unconfirmed(part.ctx, proposal)


def _as_dry_run(part: routing.ReleasePart) -> routing.ReleasePart:
    return msgspec.structs.replace(part, change=msgspec.structs.replace(part.change, dry_run=True))


def _without_expected_base(change: request.ChangeRequest) -> request.ChangeRequest:
    return msgspec.structs.replace(change, if_revision=0, if_generation=0, if_digest="", if_base_digest="")


async def _start_releases(
    ctx: context.RequestContext, caller: context.Caller, parts: Sequence[routing.ReleasePart]
) -> base.Applied:
    """Start the releases of a change, one transaction each, if all of them pass their checks. Only the last one stores
    the idempotency key, so that a retry completes an interrupted change.
    """
    await _check_shared_windows(ctx, caller, parts)
    if len(parts) == 1:
        return await _start(caller, parts[0])
    responses = [await _start(caller, _as_dry_run(one)) for one in parts]
    if parts[0].change.dry_run:
        return combined_responses.combine_applied(responses)
    active, responses = await secret_pins.active_document(ctx), []
    for part in parts:
        author = caller if part is parts[-1] else msgspec.structs.replace(caller, request="")
        try:
            responses.append(await _start(author, await routing.rebase_part(ctx, part, active)))
        except errors.TiercastError as error:
            if started := [name for one in responses if not one.unchanged for name in one.applications]:
                error.message += f"; the release of {wording.listing(started)} has started nevertheless"
            raise
    return combined_responses.combine_applied(responses)


async def _check_shared_windows(
    ctx: context.RequestContext, caller: context.Caller, parts: Sequence[routing.ReleasePart]
) -> None:
    calls = await team_limits.unprotected_calls(ctx, caller, await shared_windows.waiting_calls(ctx))
    held = await shared_holds.held_calls(ctx)
    if caller.team is not None:  # a team's change waits on the servers that a joint release holds
        held = [one for one in held if one.halted_alone or not one.is_halted_jointly]
    staged, leading = await shared_windows.staged_calls(ctx), await followers.leading_sides(ctx)
    may_add_calls = ctx.state.latest_rollout.staged is not None and any(
        one.document.document.applications != ctx.state.document.applications for one in parts
    )
    if calls or held or staged or leading or may_add_calls:
        releases = [(one.ctx, await proposing.propose(one.ctx, caller, one.change, one.document)) for one in parts]
        shared_windows.check(ctx, calls, held, releases)
        shared_windows.check_leading_sides(ctx, leading, releases)
        staged = await team_limits.unprotected_calls(ctx, caller, staged)
        await shared_windows.check_staged(ctx, staged, releases)


async def _start(caller: context.Caller, part: routing.ReleasePart) -> base.Applied:
    ctx = part.ctx
    proposal = await proposing.propose(ctx, caller, part.change, part.document)
    await planning.yield_if_large(proposal.document)
    team_limits.check_proposal(ctx, proposal)
    with guards.scoped_hints(ctx):
        guards.run_all(ctx, proposal)
    await planning.yield_if_large(proposal.document)
    built = await starting.build_transaction(ctx, proposal)
    response = await starting.response_with_plan(ctx, proposal, built)
    overwrites.check(proposal)  # last, so that `--overwrite` is never suggested for a change that is rejected anyway
    if part.only_ends_rollout:  # the next part supersedes the track's last rollout
        response = msgspec.structs.replace(response, rollout="", only_ends_rollout=True)
    attempt = await retries.for_apply(ctx, proposal)
    response = msgspec.structs.replace(
        response,
        retry=msgspec.UNSET if attempt.retry == base.Retry() else attempt.retry,
        warnings=(*response.warnings, *retries.describe(attempt.retry), *attempt.notes),
    )
    return await _commit_unless_dry_run(built.txn, part.change, response)


async def _commit_unless_dry_run(
    txn: transaction.Transaction, change: request.ChangeRequest, response: base.Applied
) -> base.Applied:
    if not change.dry_run:
        await planning.yield_if_large(txn.state)
        await (_commit_apply(txn, change.application) if change.kind is Kind.APPLY else txn.commit())
    elif not response.unchanged:
        return _as_not_started(txn.ctx, response)
    return response


def _as_not_started(ctx: context.RequestContext, response: base.Applied) -> base.Applied:
    parts = tuple(_as_not_started(ctx, one) for one in response.parts)
    return msgspec.structs.replace(
        response,
        version=ctx.state.version,
        rollout="",
        traceparent="",
        migration="",
        staged=False,
        parts=parts,
    )


async def _check_and_drop_base(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> request.ChangeRequest:
    """In a system with applications, check the base that a request expects, and return the request without it. A
    request for one application is not disturbed by the revisions of others.
    """
    if not tracks.application_names(ctx.state):
        return change
    expected, planned = change, ctx.state.records.get(change.if_revision)
    if change.application and planned is not None and change.if_revision < ctx.state.version.revision:
        basis = await document_source.load_stored_revision(ctx, change.if_revision)
        is_same_base = change.if_base_digest in {"", planned.digest} and composition.all_have_sources(basis)
        if (
            is_same_base
            and tracks.context_for_track(ctx, change.application).state.last_change.revision <= change.if_revision
        ):
            expected = msgspec.structs.replace(change, if_revision=0, if_base_digest="")
            if change.if_digest:
                texts = await composition.splice_sections(basis.texts, document.texts, (change.application,))
                document = await composition.compile_source(ctx, texts)
    guards.check_base(ctx, expected, await _pinned_digest(ctx, caller, change, document) if change.if_digest else "")
    return _without_expected_base(change)


async def _pinned_digest(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> names.Digest:
    return (change.adopted or await secret_pins.pin_secrets(ctx, document, change.rotations, caller.name)).digest


async def _commit_apply(txn: transaction.Transaction, application: str) -> None:
    """Commit an apply. It settles the automatic reverts, even if the corrected document is the active one."""
    settling = await reverts.mark_settled_operations(txn.ctx, application)
    txn.operations += settling
    if settling and txn.state is txn.ctx.state:  # a transaction that keeps the state would not be committed
        txn.state, txn.detail = msgspec.structs.replace(txn.state), "settled the automatic revert"
    await txn.commit()
    if settling:
        await reverts.refresh(txn.ctx)


async def plan(ctx: context.RequestContext, caller: context.Caller, arguments: base.Plan) -> base.Planned:
    """Return what an apply with these options would do. Raises `InvalidError` for an invalid document,
    `UsageError` for invalid options, and `ConflictError` if the change conflicts with a rollout in progress.
    """
    _reject_if_isolated(ctx)
    options = stages.options_of(arguments)
    change = request.ChangeRequest(
        source=arguments.source,
        options=options,
        steps=-1,
        kind=Kind.ROLLBACK if arguments.rollback else Kind.APPLY,
        application=arguments.application,
    )
    policy.check_options(change.kind, change.options)
    await returning.wait_for_first_reports(ctx)
    if change.application or (change.is_rollback and change.source == base.Source()):
        change, document = await _document_from_history(ctx, caller, change)
    else:
        document = await _load_pinned_document(ctx, change.source)
    async with section_files.locate_errors(ctx, change.application, change.source):
        parts = await _parts(ctx, caller, change, document)
        if (undo := await _undo_before(caller, parts[-1])) is None:
            planned = await _plan_releases(ctx, caller, (change, document), parts, arguments)
        else:
            after = await undo.txn.preview()
            parts = await routing.parts(after, caller, change, document)
            planned = await _plan_releases(after, caller, (change, document), parts, arguments)
            planned = combined_responses.plan_after_undo(undo.response, planned)
            planned = msgspec.structs.replace(planned, base=ctx.state.version, base_digest=ctx.state.content.digest)
    if undo is None and not tracks.application_names(ctx.state):
        return planned
    return msgspec.structs.replace(planned, digest=await _pinned_digest(ctx, caller, change, document))


async def _plan_releases(
    ctx: context.RequestContext,
    caller: context.Caller,
    requested: tuple[request.ChangeRequest, document_source.Prepared],
    parts: Sequence[routing.ReleasePart],
    arguments: base.Plan,
) -> base.Planned:
    """Return one plan for the `parts` into which the `requested` change has been divided."""
    change, document = requested
    plans = [await _plan(caller, part, arguments) for part in parts]
    await _check_shared_windows(ctx, caller, parts)
    if len(plans) == 1:
        return plans[0]
    whole = await planning.plan(
        ctx, await routing.document_with_all_releases(ctx, caller, change, document, parts), caller.entry
    )
    whole = await starting.plan_for_display(ctx, whole, document)
    content = await planning.run_in_thread_if_large(
        planning.larger_document(ctx, document), excerpt.plan, whole, full=arguments.full
    )
    return combined_responses.combine_plans(
        plans, msgspec.structs.replace(plans[-1], verdict=whole.verdict, plan=content.data)
    )


async def _plan(caller: context.Caller, part: routing.ReleasePart, arguments: base.Plan) -> base.Planned:
    ctx, change, document = part.ctx, part.change, part.document
    proposal = await proposing.propose(ctx, caller, change, document)
    if _is_delayed_by_reconnects(ctx, proposal) and await returning.wait_for_reconnect(ctx):
        proposal = await proposing.propose(ctx, caller, change, document)
    state, change_plan, migration = ctx.state, proposal.plan, proposal.way
    team_limits.check_proposal(ctx, proposal)
    guarded = guards.run_for_plan(ctx, proposal)
    rejections = (*guarded.warnings, *overwrites.plan_warnings(proposal))
    warnings = (*change_plan.warnings, *rejections)
    change_plan = msgspec.structs.replace(change_plan, warnings=warnings, refusals=proposal.refusals)
    is_possible = proposal.migration_steps or not proposal.plan.refusals
    if routing.concurrent_rollouts(ctx, change.applications) and any(one.rule == "waits" for one in rejections):
        is_possible = False
    predicted = (
        await starting.forecast_of(ctx, (await starting.build_transaction(ctx, proposal)).txn, proposal)
        if is_possible
        else None
    )
    content = await planning.run_in_thread_if_large(
        planning.larger_document(ctx, document),
        excerpt.plan,
        await starting.plan_for_display(ctx, change_plan, proposal.document),
        full=arguments.full,
        uninterrupted=forecast.uninterrupted_roles(ctx, proposal, predicted),
    )
    planned = base.Planned(
        verdict="direct" if proposal.amends_staged or change.withdraws_release else change_plan.verdict,
        base=state.version,
        base_digest=state.content.digest,
        digest=proposal.document.digest,
        text=starting.plan_text(proposal, content.text),
        plan=content.data,
        findings=proposal.document.warnings,
        left_out=content.left_out,
        forecast=predicted,
        applications=change.applications,
        overwrites=overwrites.unconfirmed(proposal),
        obstacles=guarded.obstacles or msgspec.UNSET,
        replaces=overwrites.list_replaced(ctx, proposal) or msgspec.UNSET,
    )
    if migration is not None and proposal.migration_steps:
        opens = conditions.opens_all_windows(proposal.policy)
        planned = await plan_pages.with_steps(ctx, planned, migration, full=arguments.full, opens_windows=opens)
        lines = (f"warning {one.rule}: {one.message}" for one in (*proposal.warnings, *rejections))
        planned = msgspec.structs.replace(planned, text="\n".join((planned.text.rstrip(), *lines)))
    return msgspec.structs.replace(
        planned, text=forecast_text.append_forecast(planned.text, predicted, full=arguments.full)
    )


def _is_delayed_by_reconnects(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether servers that are currently reconnecting would block or delay the change."""
    if proposal.way is None:
        return False
    servers = returning.reconnecting_servers(ctx)
    gates = (gate for step in proposal.way.steps for gate in step.gates)
    return returning.may_pass_after_reconnect(proposal.way.refusals) or any(
        not servers.isdisjoint(gate.servers) for gate in gates
    )


# --- deduplicate and resolve ------------------------------------------------------------------------------------------


def earlier_response(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> base.Applied | None:
    """Return the response to an earlier attempt of the same request. Raises `ReusedKeyError` if its content differs."""
    for record in filter(None, (latest.record for latest in ctx.state.tracks.values())):
        if caller.request and (record.request, record.author) == (caller.request, caller.name):
            if record.request_digest != change.digest:
                raise idempotency.reused_key_error(f"the earlier request started {guards.describe(record)}")
            return starting.response_for(caller, record, ctx.state.rollout)
    if preparation := idempotency.earlier_preparation(ctx, caller, change.digest):
        rollout = ctx.state.rollout if change.is_rollback else ""  # it has withdrawn a staged release
        return base.Applied(preparation.version, preparation.digest, rollout, unchanged=False)
    if entry := idempotency.earlier_activation(ctx, caller, change.digest):
        traceparent = trace_context.rollout_header(caller.trace, entry.id)
        return base.Applied(
            entry.version,
            entry.digest,
            entry.id,
            unchanged=False,
            traceparent=traceparent,
            applications=entry.applications,
        )
    return None


async def _load_pinned_document(ctx: context.RequestContext, source: base.Source) -> document_source.Prepared:
    return await pinning.resolve(
        ctx, document_source.admit(await document_source.prepare_document(ctx, source), source)
    )


async def _with_default_rollback_target(
    ctx: context.RequestContext, change: request.ChangeRequest
) -> request.ChangeRequest:
    """Choose what an application's rollback undoes. It withdraws a staged release, unless it is urgent and
    passes that.
    """
    kept = await section_history.revision_after_withdrawal(ctx, change.application)
    if kept and (change.options.replace or not change.options.urgent):
        return msgspec.structs.replace(change, source=base.Source(revision=kept), withdraw_staged=True)
    try:
        revision = await section_history.revision_to_restore(ctx, change.application)
    except (errors.NotFoundError, errors.RefusedError) as error:
        error.hint += "; to withdraw the staged release instead, add `--replace`" if kept else ""
        raise
    return msgspec.structs.replace(change, source=base.Source(revision=revision))


async def _document_from_history(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> tuple[request.ChangeRequest, document_source.Prepared]:
    """Return the document of a request that depends on the stored revisions: a rollback, or a change of one
    application.
    """
    if change.application:
        if change.is_rollback:
            change = change if change.source.revision else await _with_default_rollback_target(ctx, change)
            message = change.message or f"rollback of {change.application} to revision {change.source.revision}"
            change = msgspec.structs.replace(change, message=message)
        try:
            document = await routing.with_section(ctx, caller, change.application, change.source)
            return change, document_source.admit(document, change.source)
        except document_source.InvalidError as error:
            revision = change.source.revision
            if revision and (hint := await routing.moved_template_hint(ctx, change.application, revision)):
                error.findings = (msgspec.structs.replace(error.findings[0], hint=hint), *error.findings[1:])
            raise
    is_passing = change.options.urgent and not change.options.replace
    if not (change.source.revision or is_passing) and rollout_history.track_of_stopped_release(ctx) is not None:
        active = base.Source(revision=ctx.state.version.revision)
        change = msgspec.structs.replace(change, source=active, withdraw_staged=True)
    revision = change.source.revision or rollout_history.default_rollback_revision(ctx)
    if not revision:
        raise errors.NotFoundError("there is no revision before the active one")
    message, source = change.message or f"rollback to revision {revision}", base.Source(revision=revision)
    return msgspec.structs.replace(change, message=message, source=source), await document_source.prepare_document(
        ctx, source
    )
