"""The API operations with which an operator controls a rollout: pause, resume, retry, skip, abort and confirm."""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import forecast as forecast_types
from coordinator.apitypes import migration, prepare, stages
from coordinator.mic.request import context, idempotency
from coordinator.mic.rollout import (
    controller,
    decide,
    engine,
    forecast,
    guards,
    observation,
    transaction,
    views,
    windows,
)
from coordinator.mic.state import failover, rollout_record, rollout_summaries
from coordinator.mic.state.rollout_record import Record, State
from coordinator.mic.views import status
from coordinator.support import wording

_TRANSITIONS: dict[str, tuple[set[State], State | None]] = {
    "pause": ({State.RUNNING}, State.PAUSED),
    "resume": ({State.PAUSED}, State.RUNNING),
    "retry": ({State.STOPPED}, State.RUNNING),
    "abort": ({State.RUNNING, State.PAUSED, State.STOPPED}, State.ABORTED),
    "skip": ({State.RUNNING}, None),
}
"""For each action, the states in which it is possible and the state that it leads to."""
_SHOW_ROLLOUT = "run `tiercast rollout` to see the current rollout"
_PAST_TENSE = {"pause": "paused", "resume": "resumed", "retry": "retried", "abort": "aborted"}


async def steer(
    ctx: context.RequestContext, caller: context.Caller, request: stages.Steer
) -> stages.StagesView:
    """Apply an action to the current rollout. Raises `NotFoundError` if there is no such rollout, `ConflictError`
    if its revision or state does not allow the action, and `RefusedError` if a rule forbids the action.
    """
    if request.dry_run and (request.action != "abort" or request.now):
        raise errors.UsageError("only the action abort has a dry run")
    async with ctx.write_lock:
        ctx.may_change()
        record = views.selected(ctx, any_kind=request.any_kind)
        if request.revision not in {0, record.version.revision}:
            raise errors.ConflictError(
                f"the current rollout is for revision {record.version.revision}, not {request.revision}",
                hint=_SHOW_ROLLOUT,
            )
        if request.action != "abort" and views.is_only_prepared(ctx, record):
            raise errors.ConflictError(
                f"revision {record.version.revision} is only prepared, and its rollout has not started",
                hint=views.ACTIVATE,
            )
        if request.action == "abort" and request.any_kind and views.is_unfinished(ctx, record):
            record = rollout_record.with_state(record, State.RUNNING)
        is_blocked = not record.in_progress and windows.short_of_replicas(ctx)
        predicted = None
        if request.action == "skip" and (request.server or is_blocked):
            await _exempt(ctx, caller, request.server)
        elif record.in_progress or not request.now:
            predicted = await _act(ctx, caller, record, request.action, dry_run=request.dry_run)
        if request.now:
            txn = transaction.Transaction(ctx, caller)
            engine.open_window(txn)
            predicted = await forecast.of(ctx, txn.state)
            await txn.commit()
        view = views.view(ctx, views.selected(ctx, any_kind=request.any_kind), any_kind=request.any_kind)
        return msgspec.structs.replace(view, forecast=predicted or msgspec.UNSET)


async def steer_migration(
    ctx: context.RequestContext, caller: context.Caller, request: migration.Act
) -> migration.MigrationView:
    """Apply an action to the migration in progress. Raises the same errors as `steer`."""
    async with ctx.write_lock:
        ctx.may_change()
        record = ctx.state.latest_rollout.in_progress
        if record is None or record.migration is None:
            raise errors.NotFoundError("no migration is in progress", hint=views.SHOW_HISTORY)
        if request.id not in {"", record.id}:
            raise errors.ConflictError(
                f"the migration in progress is {record.id}, not {request.id[:64]}", hint=_SHOW_ROLLOUT
            )
        action = "abort" if request.act == "cancel" else request.act
        if action in {"resume", "retry"}:  # this operation has always treated the two alike
            action = "retry" if record.state is State.STOPPED else "resume"
        await _act(ctx, caller, record, action)
    return await views.migration_view(ctx)


async def _act(
    ctx: context.RequestContext, caller: context.Caller, record: Record, action: str, *, dry_run: bool = False
) -> forecast_types.Forecast | None:
    """Carry out an action. For an abort, return its forecast."""
    allowed, result = _TRANSITIONS[action]
    if record.state is result:
        return None  # a repeated request, or two operators at the same time
    if record.state not in allowed:
        raise _nothing_to_do(ctx, record, action)
    if result is None:
        await _skip(ctx, caller, record)
        return None
    txn, reason = transaction.Transaction(ctx, caller), f"{_PAST_TENSE[action]} by {caller.name}"
    txn.detail = f"{guards.describe(record)}: {action}"
    if result is State.ABORTED:
        record = await engine.revert(txn, record, reason, engine.ABORTED)
    else:
        record = msgspec.structs.replace(record, state=result, reason=reason, retried=action == "retry")
        if record.migration is not None and result is State.RUNNING:
            record = rollout_record.with_migration(record, pause_after=0)
            ctx.component(failover.Board).retry_failed_moves()
        txn.announce(record, result, reason)
    txn.save(record)
    predicted = await forecast.of(ctx, txn.state) if result is State.ABORTED else None
    if not dry_run:
        await txn.commit()
    return predicted


def _nothing_to_do(ctx: context.RequestContext, record: Record, action: str) -> errors.ConflictError:
    if views.is_unfinished(ctx, record):
        return errors.ConflictError(
            f"revision {record.version.revision} is already active on all servers, so there is nothing to {action}",
            hint="to restore the previous revision, run `tiercast rollout abort`",
        )
    possible = [
        f"`tiercast rollout {name}`" for name, (states, _) in _TRANSITIONS.items() if record.state in states
    ]
    return errors.ConflictError(
        f"the rollout of revision {record.version.revision} is {record.state}, so there is nothing to {action}",
        hint=f"run {' or '.join(possible)}"
        if possible
        else "run `tiercast status` to see the servers, or `tiercast rollback` to restore an earlier revision",
    )


async def _skip(ctx: context.RequestContext, caller: context.Caller, record: Record) -> None:
    observed = await ctx.component(observation.Observer).observe(ctx, record)
    decision = decide.decide(record, observed, ctx.clock.monotonic())
    if not isinstance(decision, decide.Wait):
        raise errors.ConflictError("the rollout is not waiting for anything", hint=_SHOW_ROLLOUT)
    if decision.override is None:
        raise errors.ConflictError(
            f"the rollout cannot skip what it is waiting for: {decision.text}", hint=decision.hint
        )
    await controller.carry_out(ctx, record, decision.override, observed, caller)


async def _exempt(ctx: context.RequestContext, caller: context.Caller, name: str) -> None:
    """Let one server restart although too few other replicas are up. The operator must name the server, because
    the restart may take the last replica of its site down.
    """
    blocked = {ctx.master.convergence.asked[server].name: server for server in windows.short_of_replicas(ctx)}
    record = ctx.state.latest_rollout.in_progress
    target = ctx.state.content.target
    hold = target.content.window.hold if target and target.content.window else None
    if hold is not None and hold.for_replicas:
        blocked |= {
            entry.name: server
            for server, entry in ctx.master.convergence.asked.items()
            if server in hold.servers
        }
    if (server := blocked.get(names.ServerName(name))) is None:
        waiting = (
            f"these servers are waiting for other replicas of their site: {wording.listing(sorted(blocked))}"
        )
        raise errors.ConflictError(
            f"{name[:64]} is not a connected server that is waiting for other replicas" if name else waiting,
            hint="to let one of the waiting servers restart, run `tiercast rollout skip --on SERVER`"
            if blocked
            else "run `tiercast status` to see what each server is waiting for",
        )
    txn = transaction.Transaction(ctx, caller)
    txn.detail = f"{name} may restart regardless of --keep"
    exempt = engine.exempt(txn, (server,))
    if record is not None:
        txn.save(msgspec.structs.replace(record, exempt=exempt))
    await txn.commit()


async def confirm(
    ctx: context.RequestContext, caller: context.Caller, request: stages.Confirm
) -> stages.Trial:
    """Confirm a change that was applied with `--confirm`, so that it is not reverted. Raises `NotFoundError` if no
    revision needs a confirmation, and `ConflictError` if the deadline has passed.
    """
    async with ctx.write_lock:
        ctx.may_change()
        record = ctx.state.latest_rollout.record
        if record is None or record.confirmation is None:
            record = rollout_summaries.from_trial(ctx.state.latest_rollout.summaries, names.Digest(""))
        if record is None or record.confirmation is None or not _covers_revision(record, request.revision):
            raise errors.NotFoundError("no revision needs a confirmation", hint=views.SHOW_HISTORY)
        if record.confirmation.state != "confirmed":
            _check_in_time(ctx, record)
            confirmation = msgspec.structs.replace(record.confirmation, state="confirmed", by=caller.name)
            record = msgspec.structs.replace(record, confirmation=confirmation)
            txn = transaction.Transaction(ctx, caller)
            txn.detail = f"revision {record.version.revision} confirmed"
            txn.retarget(unconfirmed=None)
            txn.announce(record, "confirmed", f"by {caller.name}")
            txn.save(record)
            await txn.commit()
        return status.confirmation(ctx, record)


def _covers_revision(record: Record, revision: int) -> bool:
    return revision == 0 or record.base.revision < revision <= record.version.revision


def _check_in_time(ctx: context.RequestContext, record: Record) -> None:
    confirm_by, revision = ctx.rollout_progress.confirm_by, record.version.revision
    if record.awaits_confirmation and (confirm_by is None or ctx.clock.monotonic() < confirm_by):
        return
    result = f"revision {ctx.state.version.revision} is active"
    if record.awaits_confirmation:
        result = f"the servers are returning to revision {record.base.revision}"
    cause = "it was not confirmed in time" if record.awaits_confirmation else record.reason
    raise errors.ConflictError(
        f"the confirmation came too late: revision {revision} was reverted{cause and f' ({cause})'}, and {result}",
        hint=f"to apply the revision again, run `tiercast apply {revision}`",
    )


async def withdraw(
    ctx: context.RequestContext, caller: context.Caller, request: prepare.Withdraw
) -> prepare.Withdrawn:
    """Withdraw the prepared revision. Its number is never used again. Raises `NotFoundError` if no revision is
    prepared, and `ConflictError` if another revision is prepared or its rollout is in progress.
    """
    digest = idempotency.digest(caller, request)
    async with ctx.write_lock:
        ctx.may_change()
        idempotency.activation(ctx, caller, digest)  # raises if an apply has used the same key
        if earlier := idempotency.preparation(ctx, caller, digest):
            return prepare.Withdrawn(earlier.version.revision)
        if ctx.state.prepared is None:
            raise errors.NotFoundError("no revision is prepared")
        prepared = ctx.state.prepared.record
        if request.revision not in {0, prepared.revision}:
            raise errors.ConflictError(
                f"the prepared revision is {prepared.revision}, not {request.revision}",
                hint=views.SHOW_HISTORY,
            )
        if ctx.state.latest_rollout.in_progress is not None:
            raise guards.conflict(ctx.state.latest_rollout.in_progress)
        txn = transaction.Transaction(ctx, caller, digest)
        txn.remember(names.Version(prepared.generation, prepared.revision), prepared.digest)
        txn.detail = f"revision {prepared.revision} withdrawn"
        txn.withdraw()
        await txn.commit()
        return prepare.Withdrawn(prepared.revision)
