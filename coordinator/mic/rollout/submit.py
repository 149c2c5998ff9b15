"""The single entry point for configuration changes: apply, rollback, prepare and plan.

Every request goes through the same phases: detect a retry, load the document, plan the change, resolve the policy, run
the checks in `guards`, build the transaction, and commit. A dry run and a plan omit the commit. A plan does not take the
write lock either, because read-only users may request a plan.
"""

import datetime as dt
import functools
from collections.abc import Iterator, Sequence

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base, forecast_text, stages
from coordinator.apitypes import forecast as forecast_types
from coordinator.apitypes import prepare as prepare_types
from coordinator.config import topology
from coordinator.config.changes import excerpt, rendering, transition
from coordinator.mic.artifacts import pinning
from coordinator.mic.config import (
    document_source,
    known_versions,
    receiver_warnings,
    renames,
    returning,
    reverts,
    secret_pins,
    undone,
)
from coordinator.mic.config import plan as planning
from coordinator.mic.migration import merging, plan_pages
from coordinator.mic.outbox import backlogs
from coordinator.mic.request import context, idempotency, tracks
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending
from coordinator.mic.rollout import (
    combined_responses,
    composition,
    conditions,
    engine,
    folding,
    forecast,
    guards,
    policy,
    request,
    routing,
    situation,
    strategy,
    transaction,
    undo_notes,
    urgent,
)
from coordinator.mic.rollout.policy import Kind
from coordinator.mic.state import membership, migrations, rollout_record
from coordinator.support import trace_context, wording

MIGRATION_ID_BYTES = 3
WARNINGS = 40  # listed in one response; the rest are counted
SOURCE_ONLY = "unchanged: the new source compiles to the active document"


class Built(msgspec.Struct, frozen=True):
    """A change whose transaction is ready to commit."""

    txn: transaction.Transaction
    """The transaction, whose `state` is the state after the commit."""
    response: base.Applied


async def apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    """Make a document the active revision. Raises `InvalidError` for an invalid document, `UsageError` for
    invalid options, `RefusedError` if a rule forbids the change, and `ConflictError` if it conflicts with another
    change.
    """
    return await submit(ctx, caller, _change_request(caller, arguments, source=arguments.source))


async def rollback(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Rollback
) -> base.Applied:
    """Restore the document of an earlier revision, or abort the migration in progress. Raises the same errors as
    `apply`.
    """
    source = base.Source(revision=arguments.to)
    return await submit(ctx, caller, _change_request(caller, arguments, source=source, kind=Kind.ROLLBACK))


async def prepare(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply
) -> prepare_types.Prepared:
    """Distribute a document without running it. Raises the same errors as `apply`."""
    change = _change_request(caller, arguments, source=arguments.source, kind=Kind.PREPARE, steps=0)
    applied = await submit(ctx, caller, change)
    earlier = idempotency.preparation(ctx, caller, change.digest)
    active = ctx.state.version if earlier is None else earlier.base
    return prepare_types.Prepared(
        applied.version, applied.digest, active, applied.unchanged, applied.plan_text, applied.left_out
    )


def _change_request(
    caller: context.Caller, arguments: base.Apply | base.Rollback, **fields: object
) -> request.ChangeRequest:
    values = msgspec.structs.asdict(arguments)
    fields = {
        name: values[name] for name in request.ChangeRequest.__struct_fields__ if name in values
    } | fields
    options = stages.options_of(arguments)
    return request.ChangeRequest(options=options, digest=idempotency.digest(caller, arguments), **fields)  # type: ignore[arg-type]  # the fields of the same name


async def submit(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> base.Applied:
    """Carry out a configuration change. If the change is rejected only because some servers are reconnecting, wait
    for those servers and try once more.
    """
    policy.check_options(change.kind, change.options)
    try:
        return await _submit(ctx, caller, change)
    except errors.TiercastError as error:
        cause = error if isinstance(error, request.RuledOutError) else error.__cause__
        is_about_absence = isinstance(cause, request.RuledOutError) and returning.concerns(cause.refusals)
        if not is_about_absence or not await returning.waited(ctx):
            raise
    return await _submit(ctx, caller, change)


async def _submit(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> base.Applied:
    if earlier := earlier_response(ctx, caller, change):
        return idempotency.kept_response(ctx, caller) or earlier
    document = change.adopted
    if not (document or change.is_rollback or change.rotations or change.application):
        document = await _resolve(ctx, change.source)
    async with ctx.write_lock:
        ctx.may_change()
        if earlier := earlier_response(
            ctx, caller, change
        ):  # the first attempt may have finished in the meantime
            return idempotency.kept_response(ctx, caller) or earlier
        record = ctx.state.latest_rollout.in_progress
        if change.rotations:
            document = await secret_pins.active_document(ctx)
        if (
            document is None
            and not change.application
            and record
            and record.migration
            and not change.options.replace
        ):
            txn = transaction.Transaction(ctx, caller, change.digest)
            response = await _finish(txn, change, await _abort_migration(txn, record, change))
        else:
            if document is None:
                change, document = await _resolve_stored(ctx, change)
            change = await _without_expectations(ctx, caller, change, document)
            response = await _start_all(ctx, caller, await routing.parts(ctx, caller, change, document))
        if not change.dry_run:
            idempotency.keep_response(ctx, caller, response)
        return response


async def _start_all(
    ctx: context.RequestContext, caller: context.Caller, parts: Sequence[routing.Part]
) -> base.Applied:
    """Start the releases of a change, one transaction each, if all of them pass their checks. Only the last one stores
    the idempotency key, so that a retry completes an interrupted change.
    """
    if len(parts) == 1:
        return await _start(caller, parts[0])
    trials = (
        msgspec.structs.replace(one, change=msgspec.structs.replace(one.change, dry_run=True))
        for one in parts
    )
    responses = [await _start(caller, one) for one in trials]
    if parts[0].change.dry_run:
        return combined_responses.applied(responses)
    active, responses = await secret_pins.active_document(ctx), []
    for part in parts:
        author = caller if part is parts[-1] else msgspec.structs.replace(caller, request="")
        try:
            responses.append(await _start(author, await routing.rebased(ctx, part, active)))
        except errors.TiercastError as error:
            if started := [name for one in responses if not one.unchanged for name in one.applications]:
                error.message += f"; the release of {wording.listing(started)} has started nevertheless"
            raise
    return combined_responses.applied(responses)


async def _start(caller: context.Caller, part: routing.Part) -> base.Applied:
    ctx = part.ctx
    proposal = await _propose(ctx, caller, part.change, part.document)
    await planning.pause(proposal.document)
    guards.check(ctx, proposal)
    await planning.pause(proposal.document)
    built = await build(ctx, proposal)
    return await _finish(built.txn, part.change, await _with_plan(ctx, proposal, built))


async def _finish(
    txn: transaction.Transaction, change: request.ChangeRequest, response: base.Applied
) -> base.Applied:
    if not change.dry_run:
        await planning.pause(txn.state)
        await (_commit_apply(txn, change.application) if change.kind is Kind.APPLY else txn.commit())
    elif not response.unchanged:  # nothing was started
        return msgspec.structs.replace(
            response, version=txn.ctx.state.version, rollout="", traceparent="", migration="", staged=False
        )
    return response


async def _without_expectations(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> request.ChangeRequest:
    """In a system with applications, check the base that a request expects, and return the request without it. A request
    for one application is not disturbed by the revisions of others.
    """
    if not tracks.listed(ctx.state):
        return change
    expected, planned = change, ctx.state.records.get(change.if_revision)
    if change.application and planned is not None and change.if_revision < ctx.state.version.revision:
        basis = await document_source.kept_revision(ctx, change.if_revision)
        is_same_base = change.if_base_digest in {"", planned.digest} and composition.are_sources(basis)
        if (
            is_same_base
            and tracks.view(ctx, change.application).state.last_change.revision <= change.if_revision
        ):
            expected = msgspec.structs.replace(change, if_revision=0, if_base_digest="")
            if change.if_digest:
                texts = await composition.spliced(basis.texts, document.texts, (change.application,))
                document = await composition.compiled(ctx, texts)
    guards.check_base(ctx, expected, await _digest(ctx, caller, change, document) if change.if_digest else "")
    return msgspec.structs.replace(change, if_revision=0, if_generation=0, if_digest="", if_base_digest="")


async def _digest(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    document: document_source.Prepared,
) -> names.Digest:
    return (change.adopted or await secret_pins.pinned(ctx, document, change.rotations, caller.name)).digest


async def _commit_apply(txn: transaction.Transaction, application: str) -> None:
    """Commit an apply. It settles the automatic reverts, even if the corrected document is the active one."""
    settling = await reverts.settling(txn.ctx, application)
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
    options = stages.options_of(arguments)
    change = request.ChangeRequest(
        source=arguments.source,
        options=options,
        steps=-1,
        kind=Kind.ROLLBACK if arguments.rollback else Kind.APPLY,
        application=arguments.application,
    )
    policy.check_options(change.kind, change.options)
    if change.application:
        change, document = await _resolve_stored(ctx, change)
    else:
        document = await _resolve(ctx, change.source)
    parts = await routing.parts(ctx, caller, change, document)
    plans = [await _plan(caller, part, arguments) for part in parts]
    if not tracks.listed(ctx.state):
        return plans[0]
    planned = plans[0]
    if len(plans) > 1:
        whole = await planning.plan(
            ctx, await routing.without_staged(ctx, caller, change, document), caller.entry
        )
        content = await planning.beside(
            planning.larger(ctx, document), excerpt.plan, whole, full=arguments.full
        )
        planned = combined_responses.planned(
            plans, msgspec.structs.replace(plans[-1], verdict=whole.verdict, plan=content.data)
        )
    return msgspec.structs.replace(planned, digest=await _digest(ctx, caller, change, document))


async def _plan(caller: context.Caller, part: routing.Part, arguments: base.Plan) -> base.Planned:
    ctx, change, document = part.ctx, part.change, part.document
    proposal = await _propose(ctx, caller, change, document)
    if _depends_on_returning(ctx, proposal) and await returning.waited(ctx):
        proposal = await _propose(ctx, caller, change, document)
    state, change_plan, migration = ctx.state, proposal.plan, proposal.way
    exposures = await planning.beside(
        planning.larger(ctx, document), secret_pins.root_warnings, state.expanded, proposal.document.document
    )
    rejections = guards.warnings(ctx, proposal)
    warnings = (*change_plan.warnings, *rejections, *exposures)
    change_plan = msgspec.structs.replace(change_plan, warnings=warnings, refusals=proposal.refusals)
    is_possible = proposal.migration_steps or not proposal.plan.refusals
    if routing.rollouts_beside(ctx, change.applications) and any(one.rule == "waits" for one in rejections):
        is_possible = False
    predicted = await _forecast(ctx, (await build(ctx, proposal)).txn, proposal) if is_possible else None
    content = await planning.beside(
        planning.larger(ctx, document), excerpt.plan, change_plan, full=arguments.full
    )
    planned = base.Planned(
        verdict=change_plan.verdict,
        base=state.version,
        base_digest=state.content.digest,
        digest=proposal.document.digest,
        text=SOURCE_ONLY if proposal.stores_only_source else content.text,
        plan=content.data,
        findings=proposal.document.warnings,
        left_out=content.left_out,
        forecast=predicted,
        applications=change.applications,
    )
    if migration is not None and proposal.migration_steps:
        opens = conditions.opens_all_windows(proposal.policy)
        planned = await plan_pages.with_steps(
            ctx, planned, migration, full=arguments.full, opens_windows=opens
        )
        lines = (f"warning {one.rule}: {one.message}" for one in rejections)
        planned = msgspec.structs.replace(planned, text="\n".join((planned.text.rstrip(), *lines)))
    return msgspec.structs.replace(
        planned, text=forecast_text.after(planned.text, predicted, full=arguments.full)
    )


def _opens_window(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether the request reapplies the active document with `--now`. Such a request lets servers that are
    waiting for their maintenance window restart immediately.
    """
    running = ctx.state.latest_rollout.in_progress
    is_same = proposal.plan.verdict == "unchanged"
    return is_same and proposal.policy.forced and (running is None or running.activated)


def _depends_on_returning(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether servers that are currently reconnecting would block or delay the change."""
    if proposal.way is None:
        return False
    servers = returning.present(ctx)
    gates = (gate for step in proposal.way.steps for gate in step.gates)
    return returning.concerns(proposal.way.refusals) or any(
        not servers.isdisjoint(gate.servers) for gate in gates
    )


# --- deduplicate, resolve, plan ---------------------------------------------------------------------------------------


def earlier_response(
    ctx: context.RequestContext, caller: context.Caller, change: request.ChangeRequest
) -> base.Applied | None:
    """Return the response to an earlier attempt of the same request. Raises `ReusedKeyError` if its content differs."""
    for record in filter(None, (latest.record for latest in ctx.state.tracks.values())):
        if caller.request and (record.request, record.author) == (caller.request, caller.name):
            if record.request_digest != change.digest:
                raise idempotency.reused(f"the earlier request started {guards.describe(record)}")
            return _response(caller, record, ctx.state.rollout)
    if preparation := idempotency.preparation(ctx, caller, change.digest):
        return base.Applied(preparation.version, preparation.digest, "", unchanged=False)
    if entry := idempotency.activation(ctx, caller, change.digest):
        traceparent = trace_context.of_rollout(caller.trace, entry.id)
        return base.Applied(
            entry.version,
            entry.digest,
            entry.id,
            unchanged=False,
            traceparent=traceparent,
            applications=entry.applications,
        )
    return None


async def _resolve(ctx: context.RequestContext, source: base.Source) -> document_source.Prepared:
    return await pinning.resolve(ctx, await document_source.prepared(ctx, source))


async def _resolve_stored(
    ctx: context.RequestContext, change: request.ChangeRequest
) -> tuple[request.ChangeRequest, document_source.Prepared]:
    """Return the document of a request that depends on the stored revisions: a rollback, or a change of one application."""
    if change.application:
        if change.is_rollback:
            revision = change.source.revision or await routing.revision_to_restore(ctx, change.application)
            message = change.message or f"rollback of {change.application} to revision {revision}"
            change = msgspec.structs.replace(change, message=message, source=base.Source(revision=revision))
        return change, await routing.with_section(ctx, change.application, change.source)
    revision = change.source.revision or history.back(ctx)
    if not revision:
        raise errors.NotFoundError("there is no revision before the active one")
    message, source = change.message or f"rollback to revision {revision}", base.Source(revision=revision)
    return msgspec.structs.replace(change, message=message, source=source), await document_source.prepared(
        ctx, source
    )


async def _propose(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
) -> request.Proposal:
    # This is not a resolver: it applies to rollbacks too, and a rotation must not be committed after it.
    requested = change.adopted or await secret_pins.pinned(ctx, requested, change.rotations, caller.name)
    record = ctx.state.latest_rollout.in_progress
    if change.options.urgent and not (change.adopted or (record and record.migration)):
        requested = await planning.beside(requested, urgent.in_one_step, ctx, requested)
    passes, restored = urgent.passes(record, change), change.source.revision if change.is_rollback else 0
    if not passes and (addition := await urgent.as_addition(ctx, caller, change, requested)):
        (document, staged), merged, passes = addition, None, True
    else:
        document, merged, staged = await _beside_running(ctx, change, requested, passes=passes)
    is_known = restored and not history.was_never_active(ctx, restored)
    change_plan = await planning.plan(ctx, document, caller.entry, restored=restored if is_known else 0)
    change_plan = await _with_warnings(ctx, change, document, change_plan)
    passes = passes or urgent.passes_applications(ctx, change, document, change_plan.difference)
    way = None
    if change_plan.refusals and merged is None and not passes and not change.prepare_only:
        way = await engine.way_to(ctx, document.document, change.stranded, caller)
    change_plan, way = renames.announce(requested.inferred, change_plan, way)
    facts = msgspec.structs.replace(
        await situation.of_change(ctx, change, requested.document, change_plan),
        passes_rollout=passes,
        joins_migration=merged is not None,
        is_irreversible=way is not None and any(step.final or step.action for step in way.steps),
        is_mode_0_2=bool(ctx.mode(caller)),
    )
    kind = Kind.SOURCE if requested.has_new_source and not change.prepare_only else change.kind
    resolved = policy.resolve(
        kind, change.options, situation.settings(requested.document, change.applications), facts
    )
    warnings = (
        *change_plan.warnings,
        *known_versions.rollout_warnings(ctx, resolved, change_plan.difference),
        *strategy.warnings(ctx, resolved, document.document, change_plan),
        *(transition.Warned("rollout", message) for message in policy.warnings(kind, resolved, facts)),
    )
    change_plan = msgspec.structs.replace(change_plan, warnings=warnings)
    return request.Proposal(
        request=change,
        caller=caller,
        requested=requested,
        document=document,
        running=record,
        policy=resolved,
        plan=change_plan,
        way=way,
        merged=merged,
        passes=passes,
        staged=staged,
    )


async def _with_warnings(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    document: document_source.Prepared,
    change_plan: transition.Plan,
) -> transition.Plan:
    """Add the warnings that depend on the history and on the servers' state."""
    if change.adopted is not None:
        change_plan = transition.of_adoption(change_plan)
    warnings = change_plan.warnings
    if change_plan.verdict != "unchanged" and not (change.is_rollback or change.source.revision):
        warnings += (
            *await undone.warnings(ctx, document, change_plan.difference),
            *await receiver_warnings.of(ctx, document.document),
        )
    if change_plan.verdict != "unchanged":
        warnings += tuple(await reverts.warnings(ctx, document))
    warnings += (
        *backlogs.of_removal(ctx, document.document),
        *routing.joint_warnings(ctx, change, change_plan),
    )
    return msgspec.structs.replace(change_plan, warnings=warnings)


async def _beside_running(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
    *,
    passes: bool,
) -> tuple[document_source.Prepared, migrations.Documents | None, document_source.Prepared | None]:
    """Merge a change with the rollout in progress, if that rollout continues. Return the document to activate, the
    documents of a migration, and the document of a staged rollout.
    """
    record = ctx.state.latest_rollout.in_progress
    try:
        if record is not None and _may_merge(record, change, requested):
            merged, document = await merging.merged(ctx, requested)
            return document, merged, None
        if record is not None and passes and not record.activated and not requested.has_new_source:
            document, staged = await urgent.separated(
                ctx, record, requested, (*change.rotations, *requested.generated)
            )
            return document, None, staged
    except merging.OverlapError as overlap:
        assert record is not None
        raise guards.conflict(record, f", and {overlap.message}") from None
    return requested, None, None


def _may_merge(
    record: rollout_record.Record, change: request.ChangeRequest, requested: document_source.Prepared
) -> bool:
    """Return whether a change may be merged into the migration in progress.

    A change with `--prepare` or `--replace` is never merged. A change that resubmits the migration's final document
    can be merged during any step. Any other change must arrive between two steps, and must not ask for stages, a
    maintenance window or a confirmation.
    """
    if record.migration is None or change.prepare_only or change.options.replace:
        return False
    is_between_steps = record.current is None and not record.awaits_confirmation
    return rollout_record.has_arrived(record, requested.digest) or (
        is_between_steps and not change.options.is_given
    )


# --- choose the steps and build the transaction -----------------------------------------------------------------------


def _record(ctx: context.RequestContext, proposal: request.Proposal) -> rollout_record.Record:
    """Return the record of the proposed rollout. Raises the errors of `strategy.with_steps` if the stages do not
    fit the change.
    """
    change, state = proposal.request, ctx.state
    record = rollout_record.Record(
        id="",
        author=proposal.caller.name,
        message=change.message,
        started=ctx.clock.wall(),
        base=state.version,
        policy=proposal.policy,
        request=proposal.caller.request,
        request_digest=change.digest,
        confirmation=rollout_record.Confirmation() if proposal.policy.confirm_s else None,
        applications=change.applications,
    )
    if not proposal.migration_steps:
        is_urgent = change.is_rollback or change.options.urgent or proposal.policy.forced
        return strategy.with_steps(
            ctx, record, proposal.document, proposal.plan.difference, waits_for_downloads=not is_urgent
        )
    strategy.check_stages(ctx, proposal.policy, proposal.document, proposal.plan.difference)
    migration = rollout_record.Migration(
        proposal.document.digest,
        state.content.digest,
        total=len(proposal.migration_steps),
        pause_after=max(0, change.steps),
        stranded=proposal.stranded,
    )
    migration_id = f"m{state.version.revision}-{ctx.deps.random.token(MIGRATION_ID_BYTES)}"
    return msgspec.structs.replace(record, id=migration_id, migration=migration)


async def build(ctx: context.RequestContext, proposal: request.Proposal) -> Built:
    """Build the transaction that starts a change, without committing it. A plan, a dry run and an apply all use this
    function, so they describe the same state.
    """
    change, document, running = proposal.request, proposal.document, proposal.running
    txn = transaction.Transaction(ctx, proposal.caller, change.digest)
    txn.store_secrets((*change.rotations, *proposal.requested.generated))
    revision = transaction.Revision(document, proposal.plan.difference, change.message)
    if change.options.replace:
        engine.end_halts(txn)
    if running is not None and (proposal.merged is not None or proposal.repeats_running):
        return Built(txn, await _join(txn, running, proposal))
    if proposal.is_unchanged:
        if running is not None and change.options.replace:
            engine.supersede(txn, running, None)
        if _opens_window(ctx, proposal):
            engine.open_window(txn)
        return Built(txn, base.Applied(ctx.state.version, document.digest, ctx.state.rollout, unchanged=True))
    if proposal.passes:
        if running is None:
            await engine.activate_alone(txn, revision, proposal.policy)
        else:
            txn.save(await engine.pass_rollout(txn, running, revision, proposal.policy, proposal.staged))
        state = txn.state
        traceparent = trace_context.of_rollout(proposal.caller.trace, state.rollout)
        response = base.Applied(state.version, document.digest, state.rollout, False, traceparent=traceparent)
        return Built(txn, response)
    if running is not None:
        engine.supersede(txn, running, document)
    if change.prepare_only:
        return Built(txn, await _prepare(txn, revision))
    record = await _begin(txn, proposal, revision)
    await planning.pause(document)
    return Built(txn, _response(proposal.caller, record, txn.state.rollout))


async def _forecast(
    ctx: context.RequestContext, txn: transaction.Transaction, proposal: request.Proposal
) -> forecast_types.Forecast:
    predicted = await forecast.of_transaction(txn, proposal)
    if proposal.request.is_rollback and not proposal.is_unchanged:
        return undo_notes.of_rollback(ctx, predicted, proposal.request.source.revision)
    return predicted


async def _with_plan(ctx: context.RequestContext, proposal: request.Proposal, built: Built) -> base.Applied:
    """Return the response to a change, with the text of its plan and its warnings."""
    txn, response, document = built.txn, built.response, proposal.document
    predicted = None if proposal.request.prepare_only else await _forecast(ctx, txn, proposal)
    if proposal.way is not None:
        page, _ = await plan_pages.page(ctx, proposal.way, full=False)
    else:
        page = await planning.beside(planning.larger(ctx, document), rendering.plan_page, proposal.plan)
    return msgspec.structs.replace(
        response,
        plan_text=forecast_text.after(SOURCE_ONLY if proposal.stores_only_source else page.text, predicted),
        forecast=predicted,
        left_out=page.left_out,
        warnings=(*_warnings(txn, proposal), *response.warnings),
        applications=proposal.applications,
    )


async def _begin(
    txn: transaction.Transaction, proposal: request.Proposal, revision: transaction.Revision
) -> rollout_record.Record:
    ctx, record = txn.ctx, _record(txn.ctx, proposal)
    await planning.pause(revision.document)
    if record.is_staged and ctx.applications:
        record = await _with_shared_part(ctx, record, revision.document)
    if record.migration is None:
        record = await engine.begin(txn, record, revision)
        if record.is_staged or record.current or record.confirmation:  # otherwise the history says everything
            txn.save(record)
        return record
    documents = migrations.Documents(revision.document.document, ctx.state.document, revision.document.texts)
    first, txn.detail = proposal.migration_steps[0], f"migration {record.id}: {record.message}"
    if first.action is None and all(gate.is_open for gate in first.gates):
        record = await engine.begin_migration_step(txn, record, first, documents)
    elif conditions.opens_all_windows(
        record.policy
    ):  # the first step may wait for the servers that wait for a window
        opened = conditions.opened(pending.of(ctx, txn.state), forced=record.policy.forced)
        txn.set_window(conditions.with_changes(txn.state, opened))
    txn.save(record, documents)
    return record


async def _with_shared_part(
    ctx: context.RequestContext, record: rollout_record.Record, document: document_source.Prepared
) -> rollout_record.Record:
    """Note whether a staged release changes the shared part. Raises `ConflictError` if another one does so too."""
    if not await composition.changes_shared_part(await secret_pins.active_document(ctx), document):
        return record
    if other := next((one for one in folding.staged_elsewhere(ctx) if one.changes_shared_part), None):
        raise guards.conflict(other, ", and both changes edit the document outside `applications`")
    return msgspec.structs.replace(record, changes_shared_part=True)


async def _prepare(txn: transaction.Transaction, revision: transaction.Revision) -> base.Applied:
    digest, prepared = revision.document.digest, txn.state.prepared
    version = txn.next_version(digest)
    is_prepared = prepared is not None and prepared.record.digest == digest
    if not is_prepared:
        txn.remember(version, digest)
        await txn.prepare(revision)
    return base.Applied(version, digest, "", unchanged=is_prepared)


async def _join(
    txn: transaction.Transaction, record: rollout_record.Record, proposal: request.Proposal
) -> base.Applied:
    """Handle a request that becomes part of the rollout in progress instead of starting a new rollout. Such a
    request either repeats that rollout's change, or is merged into a migration.
    """
    document, merged = proposal.document, proposal.merged
    if record.migration is None or merged is None:
        return msgspec.structs.replace(_response(proposal.caller, record, txn.state.rollout), unchanged=True)
    is_goal = rollout_record.has_arrived(record, proposal.requested.digest)
    stranded = tuple(sorted({*record.migration.stranded, *proposal.stranded}))
    if not proposal.is_unchanged:
        revision = transaction.Revision(document, proposal.plan.difference, proposal.request.message)
        await engine.activate_alone(txn, revision, proposal.policy)
    if not proposal.is_unchanged or stranded != record.migration.stranded:
        txn.detail = txn.detail or f"migration {record.id}: does not wait for {', '.join(proposal.stranded)}"
        txn.save(rollout_record.with_migration(record, stranded=stranded), merged)
    return base.Applied(
        txn.state.version,
        document.digest,
        txn.state.rollout,
        proposal.is_unchanged,
        warnings=()
        if is_goal
        else (f"{guards.describe(record)} continues, and its result includes this change",),
        traceparent=trace_context.of_rollout(proposal.caller.trace, txn.state.rollout),
        migration=record.id if is_goal else "",
    )


async def _abort_migration(
    txn: transaction.Transaction, record: rollout_record.Record, change: request.ChangeRequest
) -> base.Applied:
    """Abort the migration in progress in response to a rollback request. Raises `ConflictError` if the request
    names a revision from before the start of the migration.
    """
    start = record.base.revision
    if 0 < change.source.revision < start:
        raise guards.conflict(
            record,
            f", and revision {change.source.revision} is older than revision {start}, from which the migration started",
        )
    assert txn.caller is not None
    txn.detail = f"migration {record.id}: cancel"
    txn.save(await engine.revert(txn, record, f"aborted by {txn.caller.name}", engine.ABORTED))
    state, warning = txn.state, f"{guards.describe(record)} is returning to revision {start}"
    predicted = await forecast.of_transaction(txn)
    response = base.Applied(state.version, state.content.digest, state.rollout, False, warnings=(warning,))
    text = forecast_text.after("", predicted).lstrip()
    return msgspec.structs.replace(response, plan_text=text, migration=record.id, forecast=predicted)


def _response(caller: context.Caller, record: rollout_record.Record, active_rollout: str) -> base.Applied:
    traceparent = trace_context.of_rollout(caller.trace, record.rollout) if record.rollout else ""
    response = functools.partial(
        base.Applied,
        unchanged=False,
        traceparent=traceparent,
        auto_revert=record.policy.auto_revert,
        applications=record.applications,
    )
    if record.migration is not None:
        version = record.version if record.activated else record.base
        return response(version, record.migration.goal, active_rollout, migration=record.id)
    rollout = record.rollout if record.activated else ""
    return response(record.version, record.steps[0].digest, rollout, staged=record.is_staged)


def _warnings(txn: transaction.Transaction, proposal: request.Proposal) -> Iterator[str]:
    findings = (finding for finding in proposal.document.warnings if finding.severity == "warning")
    yield from (f"{finding.rule}: {finding.message}" for finding in findings)
    warnings: tuple[transition.Warned, ...] = () if proposal.way else proposal.plan.warnings
    yield from (f"{warning.rule}: {warning.message}" for warning in warnings[:WARNINGS])
    if len(warnings) > WARNINGS:
        yield wording.and_more(len(warnings) - WARNINGS, "warning")
    if (
        proposal.is_unchanged
        and proposal.request.options.urgent
        and (proposal.running or pending.owing(txn.ctx))
    ):
        yield "--urgent found nothing to change; to hurry the waiting change itself, use --replace or `tiercast rollout resume --now`"
    enrolled = membership.by_name(txn.ctx.state.content)
    if missing := sorted(topology.places(proposal.document.document).keys() - enrolled.keys()):
        yield f"not installed yet: {wording.listing(missing)}; each server receives the revision when it joins"
    record = txn.state.latest_rollout.in_progress
    if record is None or record.confirmation is None or not record.awaits_confirmation:
        return
    if proposal.is_unchanged and record.confirmation.until:
        deadline = dt.datetime.fromtimestamp(record.confirmation.until, dt.UTC)
        yield f"revision {record.version.revision} is reverted at {deadline:%H:%M:%S} UTC unless you run `tiercast confirm`"
    elif record.policy.window:
        yield "the --confirm timer keeps running while servers wait for the maintenance window"
    elif sum(step.healthy_s for step in record.steps[:-1]) >= record.policy.confirm_s:
        yield "the --confirm timer expires before the last stage begins, so confirm while the stages are running"
