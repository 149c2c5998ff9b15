"""The API operations with which an operator controls the unfinished releases: pause, resume, retry, skip, abort and
confirm.
"""

import msgspec

from coordinator.releases.revisions import progress_views
from coordinator.releases.rollout import retries
from coordinator.releases.rollout.actions import controller, engine, transaction, undo_notes, undo_plans
from coordinator.releases.rollout.planning import (
    guards,
    observation,
    owed_releases,
    selection,
    shared_windows,
    staged_renames,
    team_limits,
    windows,
)
from coordinator.releases.rollout.reports import combined_responses, forecast, forecast_notes, release_views, views
from coordinator.releases.rollout.rules import decide
from coordinator.request import context, idempotency, tracks
from coordinator.state import failover, rollout_record
from coordinator.state.rollout_record import Record, State
from tiercast import errors
from tiercast.api import forecast as forecast_types
from tiercast.api import migration, prepare, stages
from tiercast.common import wording
from tiercast_core import names

_TRANSITIONS: dict[str, tuple[set[State], State | None]] = {
    "pause": ({State.RUNNING}, State.PAUSED),
    "resume": ({State.PAUSED}, State.RUNNING),
    "retry": ({State.STOPPED}, State.RUNNING),
    "abort": ({State.RUNNING, State.PAUSED, State.STOPPED}, State.ABORTED),
    "skip": ({State.RUNNING}, None),
}
"""For each action, the states in which it is possible and the state that it leads to."""
_SHOW_ROLLOUT = "run `tiercast rollout` to see the current rollout"
_PAST_TENSE = {"pause": "paused", "resume": "resumed", "retry": "retried"}


async def steer(ctx: context.RequestContext, caller: context.Caller, request: stages.Steer) -> stages.StagesView:
    """Apply an action to the current rollout. Raises `NotFoundError` if there is no such rollout, `ConflictError`
    if its revision or state does not allow the action, and `RefusedError` if a rule forbids the action.
    """
    if request.dry_run and (request.action != "abort" or request.now):
        raise errors.UsageError("only the action abort has a dry run")
    if request.action == "retry":
        return await _retry(ctx, caller, request)
    return await _steer(ctx, caller, request)


async def _retry(ctx: context.RequestContext, caller: context.Caller, request: stages.Steer) -> stages.StagesView:
    """Continue the stopped releases, and let the failed roles try their parameters again. A release that has reached
    all of its servers has not stopped, but its roles can have failed too.
    """
    await team_limits.check_steering(ctx, caller, request)
    chosen = await _tracks_to_steer(ctx, request)
    is_for_all = caller.team is None and not (request.application or request.revision)
    attempt = await retries.for_tracks([tracks.context_for_track(ctx, tracks.JOINT), *chosen] if is_for_all else chosen)
    notes = (*retries.describe(attempt.retry), *attempt.notes)
    is_stopped = any(one.state is State.STOPPED for own in chosen for one in own.state.latest_rollout.unfinished)
    is_named = selection.matches_revision(views.select_rollout(chosen[0], any_kind=request.any_kind), request.revision)
    if is_stopped or request.now or not (notes and is_named):
        await _steer(ctx, caller, request)
    elif not attempt.retry.roles:
        raise errors.RefusedError("; ".join(notes))
    notes += await retries.carry_out(ctx, caller, attempt.retry)
    view = await views.current(chosen[0], any_kind=request.any_kind, application=request.application)
    return msgspec.structs.replace(view, notes=notes or msgspec.UNSET)


async def _steer(ctx: context.RequestContext, caller: context.Caller, request: stages.Steer) -> stages.StagesView:
    async with ctx.lock_for_change():
        await team_limits.check_steering(ctx, caller, request)
        chosen = await _tracks_to_steer(ctx, request)
        if request.now:
            await shared_windows.check_bypass(ctx, {name for own in chosen for name in own.applications})
        forecasts = []
        for own in chosen:
            with guards.scoped_hints(own):
                forecasts.append(await _steer_track(own, caller, request))
        predicted = combined_responses.combine_forecasts(forecasts)
        view = await views.current(chosen[0], any_kind=request.any_kind, application=request.application)
        return msgspec.structs.replace(view, forecast=predicted or msgspec.UNSET)


async def _tracks_to_steer(ctx: context.RequestContext, request: stages.Steer) -> list[context.RequestContext]:
    """Return the tracks that a request acts on. Raises `ConflictError` if an abort or a skip could mean several, or if
    a request for one application would act on others too.
    """
    default = selection.track_for_request(ctx, request.application, request.revision)
    if request.application and default.applications != {request.application}:
        raise _joint_release_error(default.state.latest_rollout.unfinished[-1], request)
    if request.application and (joint := await _joint_release_meant(default, request)):
        raise _joint_release_error(joint, request)
    if request.application or request.revision or not default.applications:
        return [default]
    found, allowed = [], _TRANSITIONS[request.action][0]
    for own in tracks.busy_contexts(ctx):
        listed = {one.id for one in await release_views.unfinished_releases(own)}
        latest = own.state.latest_rollout
        records = [one for one in latest.unfinished if one.id in listed or one is latest.in_progress]
        if request.action == "skip" and request.server:
            is_chosen = bool(own.track) and request.server in _servers_waiting_for_replicas(own)
        else:
            is_chosen = any(one.state in allowed for one in records) or (request.now and bool(own.track or records))
        if is_chosen:
            found.append((own, records))
    if len(found) > 1 and request.action in {"abort", "skip"} and not request.server:
        records = [one for _, own_records in found for one in own_records]
        raise selection.ambiguity_error(ctx, records, "several applications have unfinished releases")
    return [own for own, _ in found] or [default]


async def _joint_release_meant(ctx: context.RequestContext, request: stages.Steer) -> Record | None:
    """Return the unfinished joint release that a request for one application refers to, because the application's own
    track `ctx` has nothing to which the request could apply, or has been applied already.
    """
    root, (allowed, result) = ctx.root, _TRANSITIONS[request.action]
    listed = {one.id for one in await release_views.all_unfinished_releases(root, request.application)}

    def candidates(view: context.RequestContext) -> list[Record]:
        unfinished = view.state.latest_rollout.unfinished
        return [one for one in unfinished if one.id in listed and selection.matches_revision(one, request.revision)]

    joint, own = candidates(root), candidates(ctx)
    if not (request.any_kind and joint) or any(one.state in {*allowed, result} for one in own):
        return None
    last = ctx.state.latest_rollout.record  # an aborted release is not among the unfinished ones
    is_repeated = last is not None and last.state is result and last.first_version > joint[-1].first_version
    if is_repeated and last is not None and selection.matches_revision(last, request.revision):
        return None
    if request.action == "skip" and (request.server or windows.short_of_replicas(ctx)):
        return None
    possible = [one for one in joint if one.state in allowed]
    if request.action == "abort" and not request.revision:  # a later plain apply has no record
        return joint[-1] if joint[-1].own_revision >= ctx.state.last_change.revision else None
    is_own_concern = bool(own) or request.now or ctx.state.latest_rollout.in_progress is not None
    return (possible or joint)[-1] if possible or not is_own_concern else None


def _joint_release_error(joint: Record, request: stages.Steer) -> errors.ConflictError:
    """Return the error for a request that names one application of a joint release. The hint has only commands that the
    release's state allows.
    """
    possible = [
        name
        for name, (states, _) in _TRANSITIONS.items()
        if joint.state in states and (name != "skip" or (joint.current is not None and not joint.owing))
    ]
    message = f"{request.application} takes part in {guards.describe(joint)}, which is a joint release"
    option = f"--revision {joint.first_version.revision}"
    if request.now and "resume" not in possible and joint.state is State.RUNNING:
        possible.append("resume")
    if request.action in possible:
        possible, option = [request.action], option + (" --now" if request.now else "")
        option += f" --on {request.server[:64]}" if request.server else ""
    else:
        message += f"; that release is {joint.state}, and has nothing to {request.action}"
    commands = " or ".join(f"`tiercast rollout {name} {option}`" for name in possible)
    return errors.ConflictError(message, hint=f"to act on all its applications, run {commands}")


async def _steer_track(
    ctx: context.RequestContext, caller: context.Caller, request: stages.Steer
) -> forecast_types.Forecast | None:
    record = views.select_rollout(ctx, any_kind=request.any_kind)
    owed = await team_limits.own_releases(ctx, caller, await _owed_to_steer(ctx, record, request))
    is_current = selection.matches_revision(record, request.revision) and record not in ctx.state.latest_rollout.owed
    if not (owed or is_current or request.action == "skip" or request.now):
        raise _no_such_release_error(ctx, record, request)
    if request.action == "abort" and request.any_kind and not request.revision:
        await _check_not_done(ctx, record, is_owed=bool(owed))
    predicted = None
    if owed and request.action == "abort":
        predicted = await _abort(ctx, caller, owed[0], is_owed=True, dry_run=request.dry_run)
    else:
        await _steer_owed(ctx, caller, owed, request.action)
        # Once an owed release has taken the action, a current rollout that cannot take it is no error.
        if not owed or (is_current and _is_action_allowed(ctx, record, request.action)):
            predicted = await _steer_current(ctx, caller, record, request)
    if request.now:
        txn = transaction.Transaction(ctx, caller)
        engine.bypass_windows(txn)
        predicted = await forecast.predict_for_transaction(txn)
        await txn.commit()
    return predicted


async def _check_not_done(ctx: context.RequestContext, record: Record, *, is_owed: bool) -> None:
    """Raise `ConflictError` if an abort without a revision would undo a release that `rollout show` calls done."""
    if (is_owed or views.is_unfinished(ctx, record)) and await views.is_done(ctx, record):
        revision = record.first_version.revision
        application = f" --app {ctx.track}" if ctx.track else ""  # a revision may carry several releases
        raise errors.ConflictError(
            f"the rollout of {record.name} is done, so the abort must name it",
            hint=f"to undo {guards.describe(record)}, run `tiercast rollout abort --revision {revision}{application}`",
        )


def _is_action_allowed(ctx: context.RequestContext, record: Record, action: str) -> bool:
    return record.state in _TRANSITIONS[action][0] and not views.is_only_prepared(ctx, record)


def _no_such_release_error(ctx: context.RequestContext, record: Record, request: stages.Steer) -> errors.ConflictError:
    for one in (record, *ctx.state.latest_rollout.owed):
        if selection.matches_revision(one, request.revision) and not one.is_replaced:
            return _nothing_to_do_error(ctx, one, request.action)
    return errors.ConflictError(
        f"the current rollout is for {record.name}, not {request.revision}",
        hint=_SHOW_ROLLOUT,
    )


async def _owed_to_steer(ctx: context.RequestContext, current: Record, request: stages.Steer) -> list[Record]:
    """Return the owed releases that a request acts on. An abort acts on only one release, so it raises `ConflictError`
    if the user may mean another release than the `current` one.
    """
    if not request.any_kind or request.action == "skip":
        return []
    listed = {one.id for one in await release_views.unfinished_releases(ctx)}
    owed = [one for one in ctx.state.latest_rollout.owed if one.id in listed or one.id == current.id]
    allowed, result = _TRANSITIONS[request.action]
    if result is not None and (request.revision or ctx.state.latest_rollout.in_progress is None):
        allowed = {
            *allowed,
            result,
        }  # a repeated request succeeds, unless that would hide the current rollout's error
    if request.action != "abort" or request.revision:
        return [one for one in owed if selection.matches_revision(one, request.revision) and one.state in allowed]
    others = [one for one in owed if one.id != current.id]
    if others and await _is_ambiguous(ctx, current, others):
        choices = (
            f"`tiercast rollout abort --revision {one.first_version.revision}` to undo {guards.describe(one)}"
            for one in (*others, current)
        )
        raise errors.ConflictError(
            "several changes are unfinished, so the abort must name one", hint=f"run {', or '.join(choices)}"
        )
    return [one for one in owed if one.id == current.id]


async def _is_ambiguous(ctx: context.RequestContext, current: Record, others: list[Record]) -> bool:
    """Return whether an earlier release is a likelier subject of an abort than the current rollout."""
    if current.state is not State.DONE:
        return current.state is State.RUNNING and any(one.state is State.STOPPED for one in others)
    entry = ctx.state.rollouts.get(ctx.state.rollout)
    return entry is not None and (await release_views.describe_active_change(ctx, entry)).state == stages.DONE


async def _steer_current(
    ctx: context.RequestContext, caller: context.Caller, record: Record, request: stages.Steer
) -> forecast_types.Forecast | None:
    if not selection.matches_revision(record, request.revision):
        raise _no_such_release_error(ctx, record, request)
    if request.action != "abort" and views.is_only_prepared(ctx, record):
        raise errors.ConflictError(
            f"revision {record.version.revision} is only prepared, and its rollout has not started",
            hint=views.ACTIVATE,
        )
    if request.action == "abort" and request.any_kind and views.is_unfinished(ctx, record):
        record = rollout_record.with_state(record, State.RUNNING)
        if await undo_plans.alters_other_applications(ctx, record):
            if request.application:
                raise _joint_release_error(record, request)
            ctx = tracks.context_for_track(ctx, tracks.JOINT, record.applications)
    is_blocked = ctx.state.latest_rollout.in_progress is None and windows.short_of_replicas(ctx)
    if request.action == "skip" and (request.server or is_blocked):
        await _exempt_from_keep(ctx, caller, request.server)
    elif record in ctx.state.latest_rollout.owed:
        if not request.now:
            raise _nothing_to_do_error(ctx, record, request.action)
    elif record.in_progress or not request.now:
        return await _perform_action(ctx, caller, record, request.action, dry_run=request.dry_run)
    return None


async def _steer_owed(ctx: context.RequestContext, caller: context.Caller, owed: list[Record], action: str) -> None:
    """Pause, resume or retry owed releases."""
    txn, result = transaction.Transaction(ctx, caller), _TRANSITIONS[action][1]
    changing = [record for record in owed if record.state is not result]
    if result is None or not changing:
        return
    reason = f"{_PAST_TENSE[action]} by {caller.name}"
    for record in changing:
        if result is State.RUNNING:
            txn.save_owed(
                owed_releases.resume_release(tracks.context_for_release(ctx, record).convergence, record, reason)
            )
        else:
            txn.save_owed(rollout_record.with_state(record, result, reason))
        txn.add_event(record, result, reason)
    txn.detail = f"{', '.join(map(guards.describe, changing))}: {action}"
    await txn.commit()


async def _abort(
    ctx: context.RequestContext, caller: context.Caller, record: Record, *, is_owed: bool, dry_run: bool
) -> forecast_types.Forecast:
    """Undo a release, and return the forecast. If the undo needs a migration, the joint track takes the
    release over.
    """
    txn = transaction.Transaction(tracks.context_for_change(ctx, record.applications) if is_owed else ctx, caller)
    reason = f"aborted by {caller.name}"
    try:
        if is_owed:
            await engine.revert_owed(txn, record, reason, engine.ABORTED)
        else:
            txn.detail = f"{guards.describe(record)}: abort"
            txn.save(await engine.revert(txn, record, reason, engine.ABORTED))
    except undo_plans.MigrationNeededError:
        if caller.team is not None or undo_plans.other_rollouts(ctx):
            raise
        joint = tracks.context_for_track(ctx, tracks.JOINT)
        predicted = await _abort(joint, caller, record, is_owed=is_owed, dry_run=dry_run)
        if not dry_run:
            await controller.end_release_undone_by_migration(ctx, caller)
        return predicted
    await _limit_abort(txn, caller)
    predicted = undo_notes.add_abort_note(
        ctx, await forecast.predict_for_transaction(txn), record, txn.state, source_note=txn.source_note
    )
    if txn.state.content.digest != ctx.state.content.digest:
        for conflict in await staged_renames.conflicts(ctx, txn.state.document):
            predicted = undo_notes.with_note(predicted, staged_renames.warning(conflict))
    await (txn.check_team_limits() if dry_run else txn.commit())
    return predicted


async def _limit_abort(txn: transaction.Transaction, caller: context.Caller) -> None:
    """Keep an abort from starting only one side of a waiting call."""
    if caller.team is not None:
        await txn.wait_for_calls()
    await shared_windows.check_undo(txn.ctx, txn.state)


async def steer_migration(
    ctx: context.RequestContext, caller: context.Caller, request: migration.Act
) -> migration.MigrationView:
    """Apply an action to the migration in progress. Raises the same errors as `steer`."""
    async with ctx.lock_for_change():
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
        await _perform_action(tracks.joint_context(ctx), caller, record, action)
    return await views.migration_view(ctx)


async def _perform_action(
    ctx: context.RequestContext, caller: context.Caller, record: Record, action: str, *, dry_run: bool = False
) -> forecast_types.Forecast | None:
    """Carry out an action. For an abort, return its forecast."""
    allowed, result = _TRANSITIONS[action]
    if record.state is result:
        return None  # a repeated request, or two operators at the same time
    if record.state not in allowed:
        raise _nothing_to_do_error(ctx, record, action)
    if result is None:
        return await _skip(ctx, caller, record)
    if result is State.ABORTED:
        return await _abort(ctx, caller, record, is_owed=False, dry_run=dry_run)
    txn, reason = transaction.Transaction(ctx, caller), f"{_PAST_TENSE[action]} by {caller.name}"
    txn.detail = f"{guards.describe(record)}: {action}"
    record = msgspec.structs.replace(record, state=result, reason=reason, retried=action == "retry")
    if record.migration is not None and result is State.RUNNING:
        record = rollout_record.with_migration(record, pause_after=0)
        ctx.component(failover.FailoverState).retry_failed_moves()
    txn.add_event(record, result, reason)
    txn.save(record)
    await txn.commit()
    return None


def _nothing_to_do_error(ctx: context.RequestContext, record: Record, action: str) -> errors.ConflictError:
    if views.is_unfinished(ctx, record):
        return errors.ConflictError(
            f"{record.name} was released to all servers together, so there is nothing to {action}",
            hint=f"to undo {guards.describe(record)}, run `tiercast rollout abort`",
        )
    possible = [f"`tiercast rollout {name}`" for name, (states, _) in _TRANSITIONS.items() if record.state in states]
    return errors.ConflictError(
        f"the rollout of {record.name} is {record.state}, so there is nothing to {action}",
        hint=f"run {' or '.join(possible)}"
        if possible
        else "run `tiercast status` to see the servers, or `tiercast rollback` to undo the release",
    )


async def _skip(ctx: context.RequestContext, caller: context.Caller, record: Record) -> forecast_types.Forecast | None:
    """End the current wait. If that is a wait for a window, return a forecast, because no program restarts."""
    observed = await ctx.component(observation.Observer).observe(ctx, record)
    decision = decide.decide(record, observed, ctx.clock.monotonic())
    if not isinstance(decision, decide.Wait):
        raise errors.ConflictError("the rollout is not waiting for anything", hint=_SHOW_ROLLOUT)
    if decision.override is None:
        raise errors.ConflictError(
            f"the rollout cannot skip what it is waiting for: {decision.text}", hint=decision.hint
        )
    await controller.commit_decision(ctx, record, decision.override, observed, caller)
    if not (isinstance(decision.override, decide.Skip) and decision.override.is_until_start):
        return None
    servers = wording.listing(sorted(observed.servers[server].name for server in decision.override.servers))
    note = (
        f"nothing has restarted: the rollout no longer waits for the maintenance window of {servers}, and still "
        f"monitors the release when it starts there; {decision.hint}"
    )
    predicted = await forecast.predict_for_transaction(transaction.Transaction(ctx, caller))
    return undo_notes.with_note(predicted, note, forecast_notes.ROLLOUT)


def _servers_waiting_for_replicas(ctx: context.RequestContext) -> dict[names.ServerName, names.ServerId]:
    """Return the connected servers that wait for other replicas."""
    blocked = {ctx.convergence.targets[server].name: server for server in windows.short_of_replicas(ctx)}
    view = ctx.convergence
    for release in _stopped_releases(ctx):  # the failure that has stopped it may be that of the other replica
        held = owed_releases.unstarted_servers(view, release, release.owing)
        blocked |= {view.targets[server].name: server for server in held if view.facts[server].links}
    return blocked


def _stopped_releases(ctx: context.RequestContext) -> list[Record]:
    return [one for one in ctx.state.latest_rollout.owed if one.state is State.STOPPED]


async def _exempt_from_keep(ctx: context.RequestContext, caller: context.Caller, name: str) -> None:
    """Let one server restart although too few other replicas are up. The operator must name the server, because
    the restart may take the last replica of its site down.
    """
    blocked, record = _servers_waiting_for_replicas(ctx), ctx.state.latest_rollout.in_progress
    if (server := blocked.get(names.ServerName(name))) is None:
        waiting = f"these servers are waiting for other replicas of their site: {wording.listing(sorted(blocked))}"
        raise errors.ConflictError(
            f"{name[:64]} is not a connected server that is waiting for other replicas" if name else waiting,
            hint="to let one of the waiting servers restart, run `tiercast rollout skip --on SERVER`"
            if blocked
            else "run `tiercast status` to see what each server is waiting for",
        )
    txn = transaction.Transaction(ctx, caller)
    txn.detail = f"{name} may restart regardless of --keep"
    exempt = engine.exempt_from_keep(txn, (server,))
    for release in _stopped_releases(ctx):
        txn.save_owed(msgspec.structs.replace(release, exempt=(*release.exempt, server)))
    if record is not None:
        txn.save(msgspec.structs.replace(record, exempt=exempt))
    await txn.commit()


async def confirm(ctx: context.RequestContext, caller: context.Caller, request: stages.Confirm) -> stages.Trial:
    """Confirm a change that was applied with `--confirm`, so that it is not reverted. Raises `NotFoundError` if no
    revision needs a confirmation, and `ConflictError` if the deadline has passed.
    """
    async with ctx.lock_for_change():
        record = ctx.state.latest_rollout.record
        if record is None or record.confirmation is None:
            record = ctx.state.latest_rollout.recent.confirmed
        if record is None or record.confirmation is None or not _covers_revision(record, request.revision):
            raise errors.NotFoundError("no revision needs a confirmation", hint=views.SHOW_HISTORY)
        if record.confirmation.state != "confirmed":
            _check_confirm_deadline(ctx, record)
            confirmation = msgspec.structs.replace(record.confirmation, state="confirmed", by=caller.name)
            record = msgspec.structs.replace(record, confirmation=confirmation)
            txn = transaction.Transaction(ctx, caller)
            txn.detail = f"revision {record.version.revision} confirmed"
            txn.sign_new_target(unconfirmed=None)
            txn.add_event(record, "confirmed", f"by {caller.name}")
            txn.save(record)
            await txn.commit()
        return progress_views.confirmation_view(ctx, record)


def _covers_revision(record: Record, revision: int) -> bool:
    return revision == 0 or record.base.revision < revision <= record.version.revision


def _check_confirm_deadline(ctx: context.RequestContext, record: Record) -> None:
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


async def withdraw(ctx: context.RequestContext, caller: context.Caller, request: prepare.Withdraw) -> prepare.Withdrawn:
    """Withdraw the prepared revision. Its number is never used again, and that of another account stays in the history.
    Raises `NotFoundError` if no revision is prepared, and `ConflictError` if another revision is prepared or its
    rollout is in progress.
    """
    digest = idempotency.digest(caller, request)
    async with ctx.lock_for_change():
        idempotency.earlier_activation(ctx, caller, digest)  # raises if an apply has used the same key
        if earlier := idempotency.earlier_preparation(ctx, caller, digest):
            return prepare.Withdrawn(earlier.version.revision)
        if ctx.state.prepared is None:
            raise errors.NotFoundError("no revision is prepared")
        prepared = ctx.state.prepared.record
        if request.revision not in {0, prepared.revision}:
            raise errors.ConflictError(
                f"the prepared revision is {prepared.revision}, not {request.revision}",
                hint=views.SHOW_HISTORY,
            )
        for latest in ctx.state.tracks.values():
            if running := latest.staged or ctx.state.latest_rollout.in_progress:
                raise guards.rollout_conflict_error(running)
        txn = transaction.Transaction(ctx, caller, digest)
        txn.remember(names.Version(prepared.generation, prepared.revision), prepared.digest)
        txn.detail = f"revision {prepared.revision} withdrawn"
        if prepared.author != caller.name:
            txn.keep_discarded_revision(prepared, is_replaced=False)
        txn.withdraw()
        await txn.commit()
        return prepare.Withdrawn(prepared.revision)
