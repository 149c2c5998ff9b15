"""The one loop that drives every rollout: observe, decide, and carry out the decision in one transaction."""

import msgspec

from coordinator.releases.migration import actions
from coordinator.releases.revisions import prepare_status, returning, reverts, revision_traces
from coordinator.releases.rollout.actions import canary_replacement, engine, recovered_pause, transaction
from coordinator.releases.rollout.planning import (
    guards,
    observation,
    owed_releases,
    returns,
    shared_holds,
    shared_windows,
    strategy,
)
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.tracks import request, write_back
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import earlier_revisions, pending
from coordinator.servers.members import prepare
from coordinator.state import rollout_progress, rollout_record
from coordinator.state.rollout_record import Record, State
from tiercast import errors
from tiercast.api import base
from tiercast_core.document.migration import kinds, steps
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import objects

POLL_S = 0.5  # timers and the reports of single servers do not wake the loop
TURNS_POLL_S = 1.0  # a server that reconnects waits longer than this for its turn
ACTION_POLL_S = 0.1  # most actions of a migration end soon after they begin
AUTHOR = context.COORDINATOR
"""The author of revisions and audit entries that the coordinator creates on its own."""

_LOG = logs.Log("mic")


async def reconcile(ctx: context.RequestContext) -> float | None:
    """Take the next action of each rollout in progress, and return the seconds until the next attempt."""
    if write_back.target_lacks_application(ctx.state):
        async with ctx.write_lock:
            await transaction.Transaction(ctx, None).commit()
    await recovered_pause.restore(
        tracks.joint_context(ctx)
    )  # any other commit would extend its hold to all applications
    if _release_undone_by_migration(ctx) is not None:
        async with ctx.write_lock:
            await end_release_undone_by_migration(ctx, context.Caller(AUTHOR, "", base.Verb.STEER, ""))
    await _end_shared_holds(ctx)
    delays = [await _update_earlier_revisions(ctx)]
    views = tracks.busy_contexts(ctx)
    for own in views:
        try:
            delays.append(await _reconcile_track(own))
        except errors.TiercastError as problem:  # one application must not keep the others from continuing
            if len(views) == 1:
                raise
            _LOG.warning("rollout delayed", reason=problem.message)
            delays.append(TURNS_POLL_S)
    return min((delay for delay in delays if delay is not None), default=None)


def _release_undone_by_migration(ctx: context.RequestContext) -> tuple[str, Record] | None:
    """Return the track and the record of an application's unfinished release whose undo the joint track has
    taken over.
    """
    state, undo = ctx.root.state, ctx.root.state.latest_rollout.record
    if undo is None or undo.migration is None or not undo.migration.back:
        return None
    found = ((name, one) for name, latest in state.application_rollouts.items() for one in latest.unfinished)
    return next(((name, one) for name, one in found if one.id == undo.id), None)


async def end_release_undone_by_migration(ctx: context.RequestContext, caller: context.Caller) -> None:
    """End an aborted release on its own track, once the joint track has begun to undo it. If the coordinator fails
    between those two transactions, `reconcile` ends the release before it takes any other action. The caller must hold
    `write_lock`.
    """
    undo, found = ctx.root.state.latest_rollout.record, _release_undone_by_migration(ctx)
    if undo is None or found is None:
        return
    track, record = found
    txn = transaction.Transaction(tracks.context_for_track(ctx, track), caller)
    txn.detail = f"{guards.describe(record)}: ended, because a migration undoes it"
    txn.end_owed(record)
    txn.save(rollout_record.mark_aborted(msgspec.structs.replace(record, owing=()), undo.reason))
    await txn.commit()


async def _end_shared_holds(ctx: context.RequestContext) -> None:
    """Stop holding the other side of a call once a server has reported that it no longer needs that."""
    if ctx.state.content.target is None or not shared_holds.derived_holds(ctx.state.target):
        return
    inputs = ctx.component(shared_holds.Inputs)
    if not ctx.settled or (snapshot := inputs.snapshot(ctx)) == inputs.checked:
        return
    async with ctx.write_lock:
        txn, current = transaction.Transaction(ctx, None), ctx.state.target
        txn.sign_new_target()  # the commit derives the holds again
        needed = (await txn.for_whole_system()).target
        if shared_holds.derived_holds(needed) != shared_holds.derived_holds(current):
            await txn.commit()
    inputs.checked = snapshot


async def _update_earlier_revisions(ctx: context.RequestContext) -> float | None:
    """Let the earlier revisions in the target follow the servers' reports, and return the seconds until the next
    attempt.
    """
    state = ctx.state
    if state.content.target is None or not ctx.settled:
        return None
    target, named = state.content.target.content, earlier_revisions.required(ctx, state)
    if (named, await returns.after_commit(ctx, state)) != (target.earlier_revisions, target.returns):
        async with ctx.write_lock:
            txn = transaction.Transaction(ctx, None)
            txn.sign_new_target()  # the commit updates both lists
            await txn.commit()
    return TURNS_POLL_S if named else None


async def _reconcile_track(ctx: context.RequestContext) -> float | None:
    if ctx.track:
        await recovered_pause.restore(ctx)
    await canary_replacement.replace_canaries(ctx)
    is_owed = False
    if ctx.track or not ctx.applications:  # the pending changes of a joint release belong to its applications
        is_owed = await _update_restart_delays(ctx)
        await _end_stored_fix_offer(ctx)
    await _reconcile_owed_releases(ctx)
    if ctx.state.latest_rollout.in_progress is None:
        return TURNS_POLL_S if is_owed or ctx.state.latest_rollout.owed else None
    try:
        return await _reconcile(ctx)
    except errors.TiercastError as problem:
        if _publish_wait_reason(ctx, decide.Wait("error", problem.message, problem.hint)):
            _LOG.warning("rollout delayed", reason=problem.message)
    except Exception:  # noqa: BLE001 the coordinator must keep running, so that the rollout can be aborted
        text = "an internal error occurred; see the coordinator's log"
        if _publish_wait_reason(ctx, decide.Wait("error", text, decide.ABORT)):
            _LOG.crashed("rollout cannot continue")
    return POLL_S


async def _update_restart_delays(ctx: context.RequestContext) -> bool:
    """Update the delays of the pending restarts, and return whether any server owes such a restart."""
    if not pending.restarts_by_server(ctx):
        return False
    async with ctx.write_lock:
        await transaction.Transaction(ctx, None).commit()
    return True


async def _end_stored_fix_offer(ctx: context.RequestContext) -> None:
    """A target that a release up to 0.12.0 has stored may keep some servers on an urgent fix, as if they were the
    canaries of a revision before the active one. `Target.earlier_revisions` takes the place of that offer.
    """

    def has_offer() -> bool:
        target = ctx.state.content.target and ctx.state.target
        return bool(target and target.early and target.prepared and target.prepared.revision <= target.active.revision)

    if ctx.settled and has_offer():
        async with ctx.write_lock:
            if has_offer() and (ctx.applications or not tracks.application_names(ctx.state)):
                txn = transaction.Transaction(ctx, None)
                txn.sign_new_target(prepared=None, early=None)
                await txn.commit()


async def _reconcile_owed_releases(ctx: context.RequestContext) -> None:
    """Store the progress of the owed releases, and stop or revert one that has failed. The newest comes first, because
    it is the likeliest cause of a failure.
    """
    if not ctx.state.latest_rollout.owed or not ctx.settled:
        return
    async with ctx.write_lock:
        txn = transaction.Transaction(ctx, None)
        for stored in reversed(ctx.state.latest_rollout.owed):
            own = tracks.context_for_release(ctx, stored)
            observer = own.component(owed_releases.Observer)
            observed = await observer.observe(own, stored)
            record = owed_releases.without_finished_servers(stored, observed)
            match decision := decide.decide_owed(stored, observed):
                case decide.Finish():
                    observer.forget(stored)
                    txn.end_owed(stored)
                case decide.Wait():
                    txn.save_owed(record)
                case decide.Stop() | decide.Revert():
                    await _stop_or_revert_owed(tracks.context_for_change(ctx, stored.applications), record, decision)
                    return
        txn.renew_hold_ranges()
        if txn.state is not txn.ctx.state:
            await txn.commit()


async def _stop_or_revert_owed(
    ctx: context.RequestContext, record: Record, decision: decide.Stop | decide.Revert
) -> None:
    reason = decision.reason
    if isinstance(decision, decide.Revert):
        message = f"{record.name} was reverted automatically: {reason}"
        txn = transaction.Transaction(ctx, context.Caller(AUTHOR, "", base.Verb.ROLLBACK, ""))
        txn.detail = message
        try:
            reverted = msgspec.structs.replace(record, reverted_automatically=True)
            txn.operations.append(await reverts.record_operation(ctx, record, reason))
            await engine.revert_owed(txn, reverted, message, engine.FAILED)
            await txn.limit_to_team(record, is_revert=True)
            await shared_windows.check_undo(ctx, txn.state)
            await txn.for_whole_system()
        except (errors.RefusedError, errors.NotFoundError) as problem:
            reason = f"{reason}; the automatic revert is not possible: {problem.message}"
        else:
            await txn.commit()
            return
    txn = transaction.Transaction(ctx, context.Caller(AUTHOR, "", base.Verb.STEER, ""))
    txn.detail = f"{record.name}, {State.STOPPED}: {reason}"
    txn.add_event(record, State.STOPPED, reason)
    txn.save_owed(rollout_record.with_state(record, State.STOPPED, reason))
    await txn.commit()


async def _reconcile(ctx: context.RequestContext) -> float | None:
    record, prepared = ctx.state.latest_rollout.in_progress, ctx.state.prepared
    if (
        record
        and prepared
        and ctx.settled
        and record.state is State.RUNNING
        and observation.needs_server_checks(ctx, record)
    ):
        await prepare_status.poll_servers(ctx, prepared)
    async with ctx.write_lock:
        record = ctx.state.latest_rollout.in_progress
        if record is None or tracks.context_for_release(ctx, record) is not ctx:
            return 0.0
        observed = await ctx.component(observation.Observer).observe(ctx, record)
        if observed.already_failing not in {None, record.already_failing}:
            await _record_already_failing(ctx, record, observed)
            return 0.0
        decision = decide.decide(record, observed, ctx.clock.monotonic())
        action = decision.step.action if isinstance(decision, decide.Migrate) else None
        if action is None:
            is_open = record.migration and record.migration.is_action_done is False and record.state is State.RUNNING
            if is_open and (isinstance(observed.next_step, steps.Step) or await prepare.ready_move(ctx)):
                await _record_action(ctx, record, is_done=True)  # the planner has seen its result first
            elif isinstance(decision, decide.Wait):
                _publish_wait_reason(ctx, decision)
                is_long = decision.code in {"operator", "window"} and not record.awaits_confirmation
                return POLL_S * (4 if is_long else 1)
            else:
                await commit_decision(ctx, record, decision, observed)
            return 0.0
    return await _run_action(ctx, record, action)


async def _record_already_failing(ctx: context.RequestContext, record: Record, observed: decide.Observed) -> None:
    """Store which roles are failing before the change starts, so that another coordinator knows them too."""
    txn = transaction.Transaction(ctx, None)
    txn.save(msgspec.structs.replace(record, already_failing=observed.already_failing))
    await txn.commit()


async def commit_decision(
    ctx: context.RequestContext,
    record: Record,
    decision: decide.Decision,
    observed: decide.Observed,
    operator: context.Caller | None = None,
) -> None:
    """Commit the result of one rollout decision. If a user forced the decision with `tiercast rollout skip`,
    `operator` is that user. The caller must hold `write_lock`.
    """
    txn = transaction.Transaction(ctx, operator)
    txn.detail = f"{record.name}: skipped a wait"
    try:
        txn.save(await _apply_decision(txn, record, decision, observed))
        await txn.limit_to_team(record, is_revert=isinstance(decision, decide.Revert))
        if isinstance(decision, decide.Revert):
            await shared_windows.check_undo(ctx, txn.state)
        await txn.for_whole_system()
    except (errors.RefusedError, errors.NotFoundError) as problem:
        is_temporary = isinstance(problem, request.RuleViolationError) and returning.may_pass_after_reconnect(
            problem.refusals
        )
        if operator is not None or (is_temporary and returning.reconnecting_servers(ctx)):
            raise
        txn = transaction.Transaction(ctx, None)
        prefix = "the automatic revert is not possible: " if isinstance(decision, decide.Revert) else ""
        txn.save(await _apply_decision(txn, record, decide.Stop(prefix + problem.message), observed))
    await txn.commit()


def _with_skipped(txn: transaction.Transaction, record: Record, skip: decide.Skip) -> Record:
    if skip.is_until_start:
        return msgspec.structs.replace(record, skipped_until_start=(*record.skipped_until_start, *skip.servers))
    exempt = engine.exempt_from_keep(txn, skip.servers) if skip.overrides_keep else record.exempt
    return msgspec.structs.replace(record, skipped=(*record.skipped, *skip.servers), exempt=exempt)


async def _move_on(
    txn: transaction.Transaction, record: Record, decision: decide.Advance | decide.ReplacePilots
) -> Record:
    if isinstance(decision, decide.Advance):
        record = rollout_record.advance_step(record)
    else:
        record = await strategy.with_other_pilots(txn.ctx, record, decision.servers)
    engine.end_passed_trial(txn, record)
    return record


async def _apply_decision(
    txn: transaction.Transaction, record: Record, decision: decide.Decision, observed: decide.Observed
) -> Record:
    """Add the writes of a decision to the transaction, and return the record that results."""
    ctx, state_before = txn.ctx, record.state
    match decision:
        case objects.HeldServers():
            txn.set_restart_policy(
                msgspec.structs.replace(
                    txn.target.restart_policy or objects.RestartPolicy("", pending=()), hold=decision
                )
            )
        case decide.Release(servers):
            record = engine.release(txn, record, decide.encode_early_servers(record, observed, servers))
        case decide.Activate():
            txn.caller, txn.request_digest = await _as_author(ctx, record), record.request_digest
            record = await engine.activate_prepared(txn, record)
        case decide.Advance() | decide.ReplacePilots():
            record = await _move_on(txn, record, decision)
        case decide.Skip():
            record = _with_skipped(txn, record, decision)
        case decide.Stop(reason) | decide.Pause(reason):
            state = State.STOPPED if isinstance(decision, decide.Stop) else State.PAUSED
            record = rollout_record.with_state(record, state, reason)
            is_for_clients = isinstance(decision, decide.Pause) and decision.is_for_clients
            record = msgspec.structs.replace(record, is_paused_for_clients=is_for_clients)
        case decide.Revert(reason, is_expired):
            txn.caller, txn.detail = context.Caller(AUTHOR, "", base.Verb.ROLLBACK, ""), reason
            record = msgspec.structs.replace(record, reverted_automatically=True)
            txn.operations.append(await reverts.record_operation(ctx, record, reason))
            return await engine.revert(txn, record, reason, rollout_history.REVERTED if is_expired else engine.FAILED)
        case decide.Migrate(step):
            assert ctx.state.latest_rollout.documents is not None
            txn.caller = context.Caller(AUTHOR, "", base.Verb.APPLY, "")
            return await engine.begin_migration_step(txn, record, step, ctx.state.latest_rollout.documents)
        case _:
            pass  # `Finish`: saving a complete record ends it
    if record.state is not state_before and record.reason:
        txn.caller = txn.caller or context.Caller(AUTHOR, "", base.Verb.STEER, "")
        txn.detail = f"{record.name}, {record.state}: {record.reason}"
        txn.add_event(record, record.state, record.reason)
    return record


async def _as_author(ctx: context.RequestContext, record: Record) -> context.Caller:
    """Return a caller that represents the author of the rollout.

    The coordinator uses this caller when it activates the revision later. The activation is then attributed to the
    author, and appears in the trace of the original request.
    """
    trace = await revision_traces.of_revision(ctx, record.version.revision)
    cause = "" if trace is None else trace.cause
    return context.Caller(record.author, "staged rollout", base.Verb.APPLY, record.request, trace=cause)


async def _run_action(ctx: context.RequestContext, started: Record, action: kinds.NonDocumentStep) -> float:
    """Run an action of a migration. The write lock is not held during the action, so that other requests can
    continue.
    """
    if all(gate.text != action.text for gate in ctx.rollout_progress.waiting.gates):
        _publish_action_wait(ctx, action, "in progress")
    waits = await actions.ACTIONS[action.name](ctx, action.arguments)
    async with ctx.write_lock:
        if ctx.state.latest_rollout.in_progress == started:
            await _record_action(ctx, started, is_done=not waits)
            if waits:
                _publish_action_wait(ctx, action, "; ".join(waits))
    return ACTION_POLL_S


async def _record_action(ctx: context.RequestContext, record: Record, *, is_done: bool) -> None:
    """Count an action as one step, even if it is repeated after a failover or because a copy has fallen behind."""
    if record.migration is not None and record.migration.is_action_done not in {True, is_done}:
        txn, record = transaction.Transaction(ctx, None), rollout_record.with_migration(record, is_action_done=is_done)
        txn.save(rollout_record.after_migration_step(record) if is_done else record)
        await txn.commit()


def _publish_action_wait(ctx: context.RequestContext, action: kinds.NonDocumentStep, status: str) -> None:
    gates = (kinds.Precondition(action.text, closed=status),)
    _publish_wait_reason(ctx, decide.Wait("migration", f"waiting until {action.text} ({status})", gates=gates))


def _publish_wait_reason(ctx: context.RequestContext, wait: decide.Wait) -> bool:
    """Make the reason why the rollout is waiting visible in API responses, and return whether the reason has
    changed.
    """
    ctx.rollout_progress.wait_ends_at = wait.ends_at
    waiting = rollout_progress.WaitReason(wait.code, wait.text, wait.hint, wait.gates)
    if waiting == ctx.rollout_progress.waiting:
        return False
    ctx.rollout_progress.waiting = waiting
    ctx.views_changed()
    return True
