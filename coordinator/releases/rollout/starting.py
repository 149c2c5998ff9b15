"""Builds the transaction that starts a planned change, and the response to its request."""

import datetime as dt
import functools
import itertools
from collections.abc import Iterator

import anyio.to_thread
import msgspec

from coordinator.releases.migration import plan_pages
from coordinator.releases.revisions import document_source, kept_source, secret_pins, undone, undone_source
from coordinator.releases.revisions import plan as planning
from coordinator.releases.rollout.actions import engine, owed_records, transaction, undo_notes
from coordinator.releases.rollout.planning import conditions, guards, strategy, team_limits
from coordinator.releases.rollout.reports import forecast, unused_options
from coordinator.releases.rollout.tracks import composition, request, scopes, write_back
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state import membership, migrations, rollout_record
from tiercast.api import base, forecast_text
from tiercast.api import forecast as forecast_types
from tiercast.common import redaction, wording
from tiercast_core.document import expansion, model, topology
from tiercast_core.document.changes import diff, rendering, source_edits, transition, zero_counts
from tiercast_core.propagation.protocol import restarts
from tiercast_core.support import trace_context

MIGRATION_ID_BYTES = 3
WARNINGS = 40  # listed in one response; the rest are counted
SOURCE_ONLY = "unchanged: the new source compiles to the active document"
STAGED_ONLY = "the change alters only the staged release, which continues with it"
WITHDRAWAL = "the last release is still staged, so it is withdrawn, and the active revision stays"


class BuiltChange(msgspec.Struct, frozen=True):
    """A change whose transaction is ready to commit."""

    txn: transaction.Transaction
    """The transaction, whose `state` is the state after the commit."""
    response: base.Applied


def _record_without_steps(ctx: context.RequestContext, proposal: request.Proposal) -> rollout_record.Record:
    change, state = proposal.request, ctx.state
    return rollout_record.Record(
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


def _record(ctx: context.RequestContext, proposal: request.Proposal) -> rollout_record.Record:
    """Return the record of the proposed rollout. Raises the errors of `strategy.with_steps` if the stages do not
    fit the change.
    """
    change, state, record = proposal.request, ctx.state, _record_without_steps(ctx, proposal)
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


async def build_transaction(ctx: context.RequestContext, proposal: request.Proposal) -> BuiltChange:
    """Build the transaction that starts a change, without committing it. A plan, a dry run and an apply all use this
    function, so they describe the same state.
    """
    built, team = await _build(ctx, proposal), proposal.caller.team
    txn, response = built.txn, built.response
    if team is None or not (left := await team_limits.servers_left_waiting(txn.ctx, team, proposal, txn.state)):
        return built
    txn.keep_waiting(left)
    warning = (
        f"this change cannot hurry {team_limits.describe_waits(txn.ctx, left)}, so it waits there too; "
        f"{team_limits.describe_end(txn.ctx, left)}"
    )
    return BuiltChange(txn, msgspec.structs.replace(response, warnings=(*response.warnings, warning)))


async def _build(ctx: context.RequestContext, proposal: request.Proposal) -> BuiltChange:
    change, document, running = proposal.request, proposal.document, proposal.running
    txn = transaction.Transaction(ctx, proposal.caller, change.digest)
    txn.is_repair = change.repairs_now
    txn.store_secrets((*change.rotations, *proposal.requested.generated))
    revision = transaction.NewRevision(document, proposal.plan.difference, change.message)
    if change.options.replace:
        engine.end_halted_releases(txn, change.applications)
    if running is not None and (proposal.merged is not None or proposal.repeats_staged_rollout):
        return BuiltChange(txn, await _join_running_rollout(txn, running, proposal))
    if proposal.is_unchanged:
        return BuiltChange(txn, await _repeat_active_document(txn, proposal))
    if not proposal.policy.is_plain:
        await engine.protect_due_references(txn)
    if proposal.passes:
        return BuiltChange(txn, await _pass_rollout(txn, proposal, revision))
    if running is not None and proposal.leaves_rollout_owed:
        owed_records.continue_as_owed(txn, running, change.applications)
    elif running is not None:
        engine.supersede(txn, running, document)
    if change.prepare_only:
        return BuiltChange(txn, await _prepare(txn, revision))
    record = await _begin(txn, proposal, revision)
    await planning.yield_if_large(document)
    return BuiltChange(txn, response_for(proposal.caller, record, txn.state.rollout))


async def _repeat_active_document(txn: transaction.Transaction, proposal: request.Proposal) -> base.Applied:
    """Handle a request that brings no new revision. It can still end a rollout, or the wait for a window."""
    ctx, state, withdraws = txn.ctx, txn.ctx.state, proposal.request.withdraws_release
    if proposal.running is not None and withdraws:
        txn.detail = f"{guards.describe(proposal.running)}: rollback"
        txn.remember(state.version, state.content.digest)
        reason = f"rolled back by {proposal.caller.name}"
        txn.save(await engine.revert(txn, proposal.running, reason, engine.ABORTED))
    elif proposal.running is not None and proposal.ends_rollout:
        engine.supersede(txn, proposal.running, None)
    if _opens_window(ctx, proposal):
        engine.bypass_windows(txn)
    if proposal.hurried:
        txn.detail = f"revision {state.last_change.revision}: made urgent"
        engine.hurry_servers(txn, proposal.hurried, proposal.policy, restarts.URGENT)
    is_unchanged = not (proposal.hurried or withdraws)
    rollout = "" if is_unchanged and _is_last_rollout_superseded(ctx) else state.rollout
    return base.Applied(state.version, proposal.document.digest, rollout, is_unchanged)


def _is_last_rollout_superseded(ctx: context.RequestContext) -> bool:
    """Return whether the last change of a track was a joint release that another of its applications has since left
    behind. The outcome of that rollout says nothing about the track.
    """
    entry = ctx.state.rollouts.get(ctx.state.rollout)
    return entry is not None and tracks.context_for_history_entry(ctx, entry).state.rollout != entry.id


async def _pass_rollout(
    txn: transaction.Transaction, proposal: request.Proposal, revision: transaction.NewRevision
) -> base.Applied:
    running, policy = proposal.running, proposal.policy
    if running is None:
        await engine.activate_without_rollout(txn, revision, policy)
    else:
        txn.save(await engine.overtake_rollout(txn, running, revision, policy, proposal.staged, proposal.amendment))
    if proposal.is_pin_or_rotation and revision.difference.roles and not policy.is_plain:
        record = await _mark_shared_part_change(txn.ctx, _record_without_steps(txn.ctx, proposal), revision.document)
        owed_records.watch_passing_change(txn, record)
    state = txn.state
    traceparent = trace_context.rollout_header(proposal.caller.trace, state.rollout)
    return base.Applied(state.version, revision.document.digest, state.rollout, False, traceparent=traceparent)


async def forecast_of(
    ctx: context.RequestContext, txn: transaction.Transaction, proposal: request.Proposal
) -> forecast_types.Forecast:
    """Return the forecast of a change whose transaction has been built."""
    await txn.check_team_limits()  # a plan and a dry run do not reach the check of the commit
    predicted = await forecast.predict_for_transaction(txn, proposal)
    change, staged = proposal.request, ctx.state.latest_rollout.staged
    if change.is_rollback and staged is not None and proposal.ends_rollout:
        predicted = undo_notes.add_withdrawal_note(ctx, predicted, staged, is_alone=proposal.is_unchanged)
    if change.is_rollback and not proposal.is_unchanged:
        return undo_notes.add_rollback_note(ctx, predicted, change.source.revision, change.application)
    return predicted


def plan_text(proposal: request.Proposal, difference: str) -> str:
    """Return the text of a plan. `difference` compares the new document with the active one."""
    if proposal.request.withdraws_release:
        return WITHDRAWAL
    if proposal.amendment is not None and proposal.amends_staged:
        return "\n".join((*itertools.starmap(_describe_pin, proposal.amendment.pins.items()), STAGED_ONLY))
    running = proposal.running
    if running is not None and proposal.applications and proposal.is_unchanged and proposal.ends_rollout:
        return f"this change ends {guards.describe(running)}"
    if not proposal.stores_only_source:
        return difference
    return "\n".join((*difference.split("\n")[:-1], SOURCE_ONLY))  # instead of the summary of the compiled documents


def _describe_pin(path: tuple[str, ...], value: object) -> str:
    *_, site, _, name = path
    if value is msgspec.UNSET:
        return f"unpin   {site}: {name}"
    return f"pin     {site}: {redaction.mask_line(f'{name}: {msgspec.json.encode(value).decode()}')}"


async def plan_for_display(
    ctx: context.RequestContext, plan: transition.Plan, document: document_source.Prepared
) -> transition.Plan:
    """Return the plan of a change to `document` in the terms of its source; see `zero_counts`. If the source has edits
    that the compiled document does not show, the plan includes the difference of the text.
    """
    has_candidates, difference = zero_counts.has_candidates(plan.difference), plan.difference
    if not (has_candidates or kept_source.is_source(document.texts)):
        return plan
    active = await kept_source.files_of_revision(ctx, ctx.state.version.revision)
    if has_candidates:
        old, new = [await undone.declared_templates(texts) for texts in (active, document.texts)]
        difference = zero_counts.for_display(difference, old, new)
    if await _has_hidden_edit(ctx, plan, active, document):
        text = diff.Change("source", kept_source.concatenate(active), kept_source.concatenate(document.texts))
        difference = msgspec.structs.replace(difference, settings=(text, *difference.settings))
    return plan if difference is plan.difference else msgspec.structs.replace(plan, difference=difference)


async def _has_hidden_edit(
    ctx: context.RequestContext, plan: transition.Plan, active: kept_source.Texts, document: document_source.Prepared
) -> bool:
    are_sources = kept_source.is_source(active) and kept_source.is_source(document.texts)
    if not (are_sources and kept_source.contents_differ(active, document.texts)):
        return False
    if plan.verdict == "unchanged":
        return document.has_new_source
    is_undoing = any(one.rule == undone.RULE for one in plan.warnings)
    if is_undoing and (await undone.find(ctx, document, plan.difference)).is_in_source:
        return True
    compiled = {*ctx.state.document.templates, *document.document.templates}
    old, new = map(undone_source.as_source, (active, document.texts))
    return await anyio.to_thread.run_sync(source_edits.has_hidden_edit, old, new, compiled)


async def response_with_plan(
    ctx: context.RequestContext, proposal: request.Proposal, built: BuiltChange
) -> base.Applied:
    """Return the response to a change, with the text of its plan and its warnings."""
    txn, response, document = built.txn, built.response, proposal.document
    predicted = None if proposal.request.prepare_only else await forecast_of(ctx, txn, proposal)
    if proposal.way is not None:
        page, _ = await plan_pages.page(ctx, proposal.way, full=False)
    else:
        page = await planning.run_in_thread_if_large(
            planning.larger_document(ctx, document),
            rendering.render_plan_with_omissions,
            await plan_for_display(ctx, proposal.plan, document),
            uninterrupted=forecast.uninterrupted_roles(ctx, proposal, predicted),
        )
    unused = await unused_options.warnings(ctx, proposal)
    return msgspec.structs.replace(
        response,
        plan_text=forecast_text.append_forecast(plan_text(proposal, page.text), predicted),
        forecast=predicted,
        left_out=page.left_out,
        warnings=(*unused, *_warnings(txn, proposal), *response.warnings),
        applications=proposal.applications,
    )


async def _begin(
    txn: transaction.Transaction, proposal: request.Proposal, revision: transaction.NewRevision
) -> rollout_record.Record:
    ctx, record = txn.ctx, _record(txn.ctx, proposal)
    await planning.yield_if_large(revision.document)
    record = await _mark_shared_part_change(ctx, record, revision.document)
    if record.migration is None:
        record = await engine.begin(txn, record, revision)
        if record.is_staged or record.current or record.confirmation:  # otherwise the history says everything
            txn.save(record)
        return record
    documents = migrations.Documents(revision.document.document, ctx.state.document, revision.document.texts)
    first, txn.detail = proposal.migration_steps[0], f"migration {record.id}: {record.message}"
    if first.action is None and all(gate.is_met for gate in first.gates):
        record = await engine.begin_migration_step(txn, record, first, documents)
    elif conditions.opens_all_windows(record.policy):  # the first step may wait for the servers that wait for a window
        opened = conditions.without_windows(pending.changes_of(ctx, txn.state), forced=record.policy.forced)
        txn.set_restart_policy(conditions.with_changes(txn.state, opened))
    txn.save(record, documents)
    return record


async def _mark_shared_part_change(
    ctx: context.RequestContext, record: rollout_record.Record, document: document_source.Prepared
) -> rollout_record.Record:
    """Note whether a release changes the shared part. Raises `ConflictError` if two staged releases would do so."""
    if not ctx.applications or not await composition.changes_shared_part(
        await secret_pins.active_document(ctx), document
    ):
        return record
    others = write_back.other_tracks_staged_rollouts(ctx) if record.is_staged else ()
    if other := next((one for one in others if one.changes_shared_part), None):
        raise guards.rollout_conflict_error(other, ", and both changes edit the document outside `applications`", ctx)
    return msgspec.structs.replace(record, changes_shared_part=True)


async def _prepare(txn: transaction.Transaction, revision: transaction.NewRevision) -> base.Applied:
    digest, prepared = revision.document.digest, txn.state.prepared
    version = txn.next_version(digest)
    is_prepared = prepared is not None and prepared.record.digest == digest
    if not is_prepared:
        txn.remember(version, digest)
        await txn.prepare(revision)
    return base.Applied(version, digest, "", unchanged=is_prepared)


async def _join_running_rollout(
    txn: transaction.Transaction, record: rollout_record.Record, proposal: request.Proposal
) -> base.Applied:
    """Handle a request that becomes part of the rollout in progress instead of starting a new rollout. Such a
    request either repeats that rollout's change, or is merged into a migration.
    """
    document, merged = proposal.document, proposal.merged
    if record.migration is None or merged is None:
        return msgspec.structs.replace(response_for(proposal.caller, record, txn.state.rollout), unchanged=True)
    is_goal = rollout_record.is_final_document_active(record, proposal.requested.digest)
    stranded = tuple(sorted({*record.migration.stranded, *proposal.stranded}))
    if not proposal.is_unchanged:
        revision = transaction.NewRevision(document, proposal.plan.difference, proposal.request.message)
        await engine.activate_without_rollout(txn, revision, proposal.policy)
    if not proposal.is_unchanged or stranded != record.migration.stranded:
        txn.detail = txn.detail or f"migration {record.id}: does not wait for {', '.join(proposal.stranded)}"
        txn.save(rollout_record.with_migration(record, stranded=stranded), merged)
    return base.Applied(
        txn.state.version,
        document.digest,
        txn.state.rollout,
        proposal.is_unchanged,
        warnings=() if is_goal else (f"{guards.describe(record)} continues, and its result includes this change",),
        traceparent=trace_context.rollout_header(proposal.caller.trace, txn.state.rollout),
        migration=record.id if is_goal else "",
    )


async def must_abort_unconfirmed(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether a change replaces an active, unconfirmed revision, but would leave that revision in force without
    its deadline: on the servers that wait for their stage, window or turn, or as the revision to which a revert
    returns. Raises `ConflictError` if that revision belongs to a migration, whose undo takes several steps itself.
    """
    record, policy, prepares = proposal.running, proposal.policy, proposal.request.prepare_only
    is_ended = proposal.ends_rollout or (proposal.request.is_rollback and not proposal.passes)
    if record is None or not record.awaits_confirmation or proposal.is_unchanged or not is_ended:
        return False
    if record.migration is not None:
        is_delayed = policy.stages or policy.window or policy.skip_frozen
        if record.migration.done and (
            policy.confirm_s or prepares or (is_delayed and await _drops_unconfirmed_values(ctx, proposal))
        ):
            raise request.InProgressError(
                f"{guards.describe(record)} is not confirmed, and this change would leave it in force "
                "without its deadline",
                hint="undo the migration with `tiercast rollout abort` or keep it with `tiercast rollout confirm`, and "
                "then repeat the command; or replace it with `--replace --now` and no other rollout option",
            )
        return False
    if not (record.activated and record.previous.revision):
        return False
    if policy.confirm_s or prepares:
        return True
    may_wait = policy.keep or (not policy.forced and conditions.postponing_servers(ctx, proposal.plan.difference))
    if policy.is_plain and not (may_wait or policy.skip_frozen or proposal.migration_steps):
        return False
    return await _drops_unconfirmed_values(ctx, proposal)


async def _drops_unconfirmed_values(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether a change lacks a value of the unconfirmed rollout that it replaces."""
    record, documents = proposal.running, ctx.state.latest_rollout.documents
    assert record is not None
    scope: scopes.Scope | None
    if record.migration is not None and documents is not None:
        scope = scopes.Scope(
            await planning.run_in_thread_if_large(
                ctx.state, diff.difference, documents.base, ctx.state.document, ctx.catalogue
            )
        )
    else:
        scope = await scopes.of_revision(ctx, record.own_revision)
    expanded = await planning.run_in_thread_if_large(proposal.document, expansion.expand, proposal.document.document)
    if scope is None or scope.servers_losing_values(ctx.state.expanded, expanded):
        return True
    altered = model.changed_names(ctx.state.document.servers, expanded.document.servers)
    return any(one.name in altered for one in scope.difference.servers)


async def abort_unconfirmed(ctx: context.RequestContext, proposal: request.Proposal) -> BuiltChange:
    """Build the transaction that undoes the unconfirmed revision ahead of the change that replaces it."""
    record, caller = proposal.running, proposal.caller
    assert record is not None
    txn = transaction.Transaction(ctx, msgspec.structs.replace(caller, request=""))
    txn.save(await engine.revert(txn, record, f"replaced by a change from {caller.name}", engine.ABORTED))
    # With an entry of its own, the undo keeps the replicas of the next change up, and does not wait for its window.
    scope = await scopes.of_revision(ctx, record.own_revision)
    affected = ctx.state.document.servers if scope is None else scope.servers
    strictest = max(record.policy, proposal.policy, key=lambda one: one.keep)
    engine.hurry_servers(txn, affected, strictest, restarts.REVERT)
    state, text = txn.state, f"revision {record.version.revision} is not confirmed, so it is undone first"
    predicted = undo_notes.add_abort_note(
        ctx, await forecast.predict_for_transaction(txn), record, state, source_note=txn.source_note
    )
    response = base.Applied(state.version, state.content.digest, state.rollout, False, forecast=predicted)
    return BuiltChange(txn, msgspec.structs.replace(response, plan_text=forecast_text.append_forecast(text, predicted)))


async def abort_migration(
    txn: transaction.Transaction, record: rollout_record.Record, change: request.ChangeRequest
) -> base.Applied:
    """Abort the migration in progress in response to a rollback request. Raises `ConflictError` if the request
    names a revision from before the start of the migration.
    """
    start = record.base.revision
    if 0 < change.source.revision < start:
        raise guards.rollout_conflict_error(
            record,
            f", and revision {change.source.revision} is older than revision {start}, from which the migration started",
        )
    assert txn.caller is not None
    txn.detail = f"migration {record.id}: cancel"
    txn.save(await engine.revert(txn, record, f"aborted by {txn.caller.name}", engine.ABORTED))
    state, warning = txn.state, f"{guards.describe(record)} is returning to revision {start}"
    predicted = await forecast.predict_for_transaction(txn)
    response = base.Applied(state.version, state.content.digest, state.rollout, False, warnings=(warning,))
    text = forecast_text.append_forecast("", predicted).lstrip()
    return msgspec.structs.replace(response, plan_text=text, migration=record.id, forecast=predicted)


def response_for(caller: context.Caller, record: rollout_record.Record, active_rollout: str) -> base.Applied:
    """Return the response to the request that has started a rollout, without its plan."""
    traceparent = trace_context.rollout_header(caller.trace, record.rollout) if record.rollout else ""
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
    yield from (one.as_line(with_position=bool(proposal.request.application)) for one in findings)
    warnings = proposal.warnings
    yield from (f"{warning.rule}: {warning.message}" for warning in warnings[:WARNINGS])
    if len(warnings) > WARNINGS:
        yield wording.and_more(len(warnings) - WARNINGS, "warning")
    enrolled = membership.by_name(txn.ctx.state.content)
    if missing := sorted(topology.site_by_server(proposal.document.document).keys() - enrolled.keys()):
        yield f"not installed yet: {wording.listing(missing)}; each server receives the revision when it joins"
    yield from _confirmation_warnings(txn, proposal)


def _confirmation_warnings(txn: transaction.Transaction, proposal: request.Proposal) -> Iterator[str]:
    replaced = proposal.running if proposal.ends_rollout and proposal.policy.auto_revert else None
    if replaced and replaced.awaits_confirmation and replaced.migration and replaced.migration.done:
        yield f"an automatic revert of this change returns to {guards.describe(replaced)}, which is not confirmed"
    record = txn.state.latest_rollout.in_progress
    if record is None or record.confirmation is None or not record.awaits_confirmation:
        return
    if proposal.is_unchanged and record.confirmation.until:
        deadline = dt.datetime.fromtimestamp(record.confirmation.until, dt.UTC)
        yield (
            f"revision {record.version.revision} is reverted at {wording.format_time(deadline.timestamp())} unless "
            "you run `tiercast confirm`"
        )
    elif record.policy.window:
        yield "the --confirm timer keeps running while servers wait for the maintenance window"
    elif sum(step.healthy_s for step in record.steps[:-1]) >= record.policy.confirm_s:
        yield "the --confirm timer expires before the last stage begins, so confirm while the stages are running"


def _opens_window(ctx: context.RequestContext, proposal: request.Proposal) -> bool:
    """Return whether the request reapplies the active document with `--now`. Such a request lets servers that are
    waiting for their maintenance window restart immediately.
    """
    running = ctx.state.latest_rollout.in_progress
    is_same = proposal.plan.verdict == "unchanged"
    return is_same and proposal.policy.forced and (running is None or running.activated)
