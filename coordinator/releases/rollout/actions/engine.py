"""The actions that move a rollout forward or back. Each one adds its writes to a transaction.

Both the request that starts a rollout and the controller that continues it use these actions.
"""

from collections.abc import Collection, Iterable

import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.migration import observe
from coordinator.releases.revisions import document_source, plan
from coordinator.releases.rollout.actions import transaction, undo_notes, undo_plans
from coordinator.releases.rollout.planning import (
    conditions,
    faults,
    lost_canaries,
    owed_releases,
    policy_inputs,
    replicas,
    returns,
    shared_windows,
    strategy,
    withdrawn_changes,
)
from coordinator.releases.rollout.rules import policy as policies
from coordinator.releases.rollout.tracks import composition, overtaking, renumbering, request
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending, rotations
from coordinator.state import migrations, rollout_record
from coordinator.state.rollout_record import OnFailure, Record, State
from tiercast import errors
from tiercast.api import stages as stage_types
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import diff, transition
from tiercast_core.document.migration import rendering, steps
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import effective, objects, restarts

ABORTED, FAILED = "aborted", "failed"
MISSED_REVISIONS = 8


async def begin(txn: transaction.Transaction, record: Record, revision: transaction.NewRevision) -> Record:
    """Start rolling out a revision by distributing it to the servers. If the rollout has no preconditions,
    activate the revision immediately.
    """
    failing = faults.already_failing(txn.ctx, revision.difference)
    record = msgspec.structs.replace(record, already_failing=failing)
    if not record.is_staged:
        return await _activate(txn, record, revision)
    restart_policy = conditions.restart_policy_for_prepare(txn.ctx, txn.state, change_of(record, revision))
    summary = await txn.prepare(revision, window=restart_policy)
    stages = ", ".join(step.stage for step in record.steps)
    txn.detail = f"{txn.detail} (stages {stages})"
    txn.add_event(record, "begun", f"stages {stages}", summary.line)
    return record


async def begin_migration_step(
    txn: transaction.Transaction, record: Record, step: steps.Step, documents: migrations.Documents
) -> Record:
    """Begin to roll out the next document of a migration."""
    migration = record.migration
    assert migration is not None
    assert step.plan is not None
    document = await document_source.prepare_generated(txn.ctx, step.document, documents.texts_of(step.document))
    number = migration.done + 1
    direction = f" back to revision {record.base.revision}" if migration.back else ""
    subject = record.message or "; ".join(step.notes[:2]) or rendering.text(step)
    message = f"step {number} of {max(number, migration.total)}{direction}: {subject} ({record.author})"
    record = strategy.with_steps(txn.ctx, record, document, step.plan.difference)
    requester = "" if migration.back else record.author
    return await begin(txn, record, transaction.NewRevision(document, step.plan.difference, message, requester))


def release(txn: transaction.Transaction, record: Record, early: objects.EarlyServers) -> Record:
    """Tell more servers to run the prepared revision."""
    record, confirm_s = _start_confirmation(txn.ctx, record)
    early = msgspec.structs.replace(
        early, keep=record.policy.keep, keep_per=record.policy.keep_per, is_on_trial=_are_pilots_on_trial(record)
    )
    txn.sign_new_target(early=early, unconfirmed=txn.unconfirmed(confirm_s, record.policy))
    if (changes := pending.drop_ended_waits(txn.ctx, txn.state)) != pending.changes_of(txn.ctx, txn.state):
        txn.change_restart_policy(pending=pending.encode_changes(changes, txn.state.document))
    noted, policy = _record_offline_servers(txn, record), record.policy
    offline = noted.released_offline[len(record.released_offline) :]
    if offline and policy.keep and not policy.window:  # the coordinator cannot release these one by one
        in_turn = objects.RestartConditions("", policy.keep, policy.keep_per, restarts.IMMEDIATE, forced=policy.forced)
        _add_pending(txn, objects.PendingChange(record.version.revision, in_turn), offline)
    return noted


def _are_pilots_on_trial(record: Record) -> bool:
    return record.policy.is_trial and record.policy.auto_revert and record.step == 0 < len(record.steps) - 1


def end_passed_trial(txn: transaction.Transaction, record: Record) -> None:
    """Once their stage has passed, tell the pilots to keep the revision even if they are cut off."""
    early = txn.target.early
    if early is not None and early.is_on_trial and not _are_pilots_on_trial(record):
        txn.sign_new_target(early=msgspec.structs.replace(early, is_on_trial=False))


def _add_pending(
    txn: transaction.Transaction, change: objects.PendingChange, servers: Iterable[names.ServerId]
) -> None:
    changes, targets = pending.changes_of(txn.ctx, txn.state), txn.ctx.convergence.targets
    owing = frozenset(targets[server].name for server in servers if server in targets)
    owing = owing.union(*(owed.servers for owed in changes if owed.change == change))
    others = (owed for owed in changes if owed.change != change)
    txn.set_restart_policy(conditions.with_changes(txn.state, (*others, pending.PendingChange(change, owing))))


def _withdraw(txn: transaction.Transaction, record: Record) -> None:
    """Withdraw the revision of a staged rollout. Its healthy canaries return to the active revision in turn."""
    policy, targets, revision = record.policy, txn.ctx.convergence.targets, record.version.revision
    canaries = [
        server
        for server in record.servers
        if server in targets and effective.is_reached_by_staged_rollout(txn.target, server, targets[server].site)
    ]
    txn.withdraw()
    remaining = (owed for owed in pending.changes_of(txn.ctx, txn.state) if owed.change.revision != revision)
    txn.set_restart_policy(conditions.with_changes(txn.state, remaining))
    if canaries and policy.keep and not record.restarts_together:
        is_overdue = _is_confirmation_overdue(txn, record)
        undo = objects.RestartConditions(
            "", policy.keep, policy.keep_per, restarts.REVERT, forced=is_overdue, overdue=is_overdue
        )
        _add_pending(txn, objects.PendingChange(revision, undo, withdrawn=True), canaries)
        for earlier in record.earlier_revisions if txn.ctx.applications else ():
            if behind := [one for one in canaries if _canary_may_run_revision(txn.ctx, one, earlier, record)]:
                _add_pending(txn, objects.PendingChange(earlier, undo, withdrawn=True), behind)
    _hurry_undo(txn, record, {targets[server].name for server in canaries})


def _hurry_undo(txn: transaction.Transaction, record: Record, affected: Collection[names.ServerName]) -> None:
    """Keep the window of a change that has passed a rollout from delaying the undo of that rollout. A server runs one
    whole revision, so an `affected` server that has started the rollout's change starts the other change too.
    """
    ctx, view = txn.ctx, txn.ctx.convergence
    if not record.first_revision or ctx.state.latest_rollout.in_progress is None:
        return
    started = owed_releases.started_servers(view, record).intersection(affected)
    delayed = {
        view.targets[server].name
        for server, restart in pending.restarts_by_server(ctx).items()
        if restart.conditions.period and view.targets[server].name in started
    }
    hurry_servers(txn, delayed, record.policy, restarts.IMMEDIATE)


def hurry_servers(
    txn: transaction.Transaction,
    servers: Collection[names.ServerName],
    policy: rollout_record.Policy,
    kind: str,
) -> None:
    """Let some servers start the active revision outside their window, together with the servers that share a waiting
    rotation with them.
    """
    if servers:
        everyone = {*servers, *rotations.servers_pulled_into_rotation(txn.ctx, servers)}
        in_turn = objects.RestartConditions("", policy.keep, policy.keep_per, kind)
        ids = (server for server, entry in txn.ctx.convergence.targets.items() if entry.name in everyone)
        _add_pending(txn, objects.PendingChange(txn.state.last_change.revision, in_turn), ids)


async def protect_due_references(txn: transaction.Transaction) -> None:
    """Keep the release that is about to begin from delaying one side of a new address or port; see `shared_windows`."""
    ctx, urgent = txn.ctx, objects.RestartConditions(kind=restarts.URGENT)
    for name, servers in sorted((await shared_windows.servers_due_to_switch(ctx)).items()):
        revision = tracks.context_for_track(ctx, name).state.last_change.revision
        change = objects.PendingChange(revision, urgent, application=name if len(ctx.applications) > 1 else "")
        _add_pending(txn, change, (one for one, entry in ctx.convergence.targets.items() if entry.name in servers))


async def _align_undone_calls(txn: transaction.Transaction, policy: rollout_record.Policy) -> None:
    for change, servers in await shared_windows.changes_after_undo(txn.ctx, txn.state, policy):
        _add_pending(txn, change, servers)


async def align_returning_calls(txn: transaction.Transaction, lost: model.Document | None) -> None:
    """Let both sides of a call return from a `lost` document in one window; see `shared_windows`."""
    ctx, needed = txn.ctx, await shared_windows.windows_after_overwrite(txn.ctx, lost)
    for (name, window), servers in sorted(needed.items()):
        changes = shared_windows.without_urgency(ctx, pending.changes_of(ctx, txn.state), name, servers)
        txn.set_restart_policy(conditions.with_changes(txn.state, changes))
        change = objects.PendingChange(txn.state.version.revision, objects.RestartConditions(window), application=name)
        _add_pending(txn, change, (one for one, entry in ctx.convergence.targets.items() if entry.name in servers))


def _canary_may_run_revision(
    ctx: context.RequestContext, canary: names.ServerId, revision: int, record: Record
) -> bool:
    """Return whether a canary may run an earlier revision of its rollout. An offline canary may have received any
    revision since its last report; the target has room for the first and the last few of them.
    """
    reported = pending.running_revision(ctx, canary)
    possible = [number for number in record.earlier_revisions if number >= reported]
    first = possible[:1] if ctx.convergence.facts[canary].links else possible[:MISSED_REVISIONS]
    return revision in first or revision in possible[-MISSED_REVISIONS:]


def _is_confirmation_overdue(txn: transaction.Transaction, record: Record) -> bool:
    confirm_by = txn.ctx.rollout_progress.confirm_by
    return record.awaits_confirmation and confirm_by is not None and txn.ctx.clock.monotonic() >= confirm_by


async def activate_prepared(txn: transaction.Transaction, record: Record) -> Record:
    """Activate the prepared revision. Raises `RefusedError` if a rule or a freeze now forbids the activation."""
    ctx = txn.ctx
    if composition.is_shared_revision(ctx):  # the other applications' releases must not become active
        document = await composition.staged_document(ctx, record)
        txn.record_outcome(record, convergence.RolloutState.SUPERSEDED)
        record = await _restage_with_new_revision(txn, record, document, txn.target.early)
    else:
        document = await document_source.revalidate_revision(ctx, record.version.revision)
    change_plan = await plan.plan(ctx, document)
    freezes.check(
        ctx,
        change_plan,
        document.document,
        skips_sites=record.policy.skip_frozen and record.migration is None,
    )
    if change_plan.refusals and record.migration is None:  # the planner has checked the steps of a migration
        raise request.RuleViolationError(change_plan.refusals)
    return await _activate(txn, record, transaction.NewRevision(document, change_plan.difference, ""))


async def _activate(txn: transaction.Transaction, record: Record, revision: transaction.NewRevision) -> Record:
    record, confirm_s = _start_confirmation(txn.ctx, record)
    txn.set_owed(tuple(one for one in txn.state.latest_rollout.owed if not owed_releases.is_replaced_by(one, record)))
    restart_policy = conditions.restart_policy_for_activation(txn.ctx, txn.state, change_of(record, revision))
    await txn.activate(revision, record.rollout, txn.unconfirmed(confirm_s, record.policy), restart_policy)
    await _align_undone_calls(txn, record.policy)
    _record_keep_in_history(txn, record.policy)
    record = _record_offline_servers(txn, record)
    is_watched = record.steps[-1].on_failure is not OnFailure.REPORT
    record = msgspec.structs.replace(record, activated=True, step=len(record.steps) - is_watched)
    return record if record.migration is None else rollout_record.after_migration_step(record)


def _record_keep_in_history(txn: transaction.Transaction, policy: rollout_record.Policy) -> None:
    """Record in the history that the newly active revision keeps replicas up, so that a rollback does the same."""
    if policy.keep:
        entry = txn.state.rollouts[txn.state.rollout]
        txn.add_to_history(msgspec.structs.replace(entry, keep=policy.keep, keep_per=policy.keep_per))


def change_of(record: Record, revision: transaction.NewRevision) -> conditions.Change:
    """Return the revision of a rollout, with what decides the conditions of its restarts."""
    return conditions.Change(
        record.version.revision,
        revision.document.document,
        revision.difference,
        record.policy,
        record.ignores_window,
        record.steps[-1].is_gradual,
        record.last_replicas,
        frozenset(record.servers),
        record.migration is not None,
    )


async def activate_without_rollout(
    txn: transaction.Transaction,
    revision: transaction.NewRevision,
    policy: rollout_record.Policy,
    *,
    undone: int = 0,
    staged: int = 0,
    on_canaries: tuple[diff.RoleChange, ...] = (),
) -> None:
    """Activate a revision that has no rollout record of its own.

    `conditions.restart_policy_for_activation` describes `undone` and `staged`. `on_canaries` are the roles that change
    only because their servers run the staged revision.
    """
    number = txn.next_version(revision.document.digest).revision
    document, difference = revision.document.document, revision.difference
    if on_canaries:
        difference = msgspec.structs.replace(difference, roles=(*difference.roles, *on_canaries))
    announced = replicas.keep_breaches_of_change(txn.ctx, document, difference, policy)
    change = conditions.Change(number, document, difference, policy, last_replicas=announced)
    await txn.activate(
        revision,
        restart_policy=conditions.restart_policy_for_activation(
            txn.ctx, txn.state, change, undone=undone, staged=staged
        ),
    )
    await _align_undone_calls(txn, policy)
    _record_keep_in_history(txn, policy)


async def overtake_rollout(
    txn: transaction.Transaction,
    record: Record,
    revision: transaction.NewRevision,
    policy: rollout_record.Policy,
    staged: document_source.Prepared | None,
    amendment: request.Amendment | None = None,
) -> Record:
    """Activate a change that passes the rollout in progress. Return the record of that rollout, which continues where
    it was.

    If the rollout's revision is active, the rollout continues with the change's revision. Otherwise it continues with a
    new revision of the document `staged`.
    """
    old, early = record.version.revision, txn.target.early
    if staged is not None:
        txn.record_outcome(record, convergence.RolloutState.SUPERSEDED)
    restart_policy = txn.target.restart_policy
    on_canaries: tuple[diff.RoleChange, ...] = ()
    if amendment is not None:
        on_canaries = _changes_on_canaries(txn.ctx, record, amendment.difference, revision.difference)
        record = lost_canaries.reassign(txn.ctx, record, amendment.before, amendment.after)
    await activate_without_rollout(txn, revision, policy, staged=0 if staged is None else old, on_canaries=on_canaries)
    if restart_policy is not None:
        txn.change_restart_policy(hold=restart_policy.hold, exempt=restart_policy.exempt)
    if staged is None:
        record = renumbering.renumber_activated_rollout(
            txn.ctx, record, txn.state.version, revision.document.digest, txn.state.rollout
        )
    else:
        detail = txn.detail
        record = await _restage_with_new_revision(txn, record, staged, early)
        txn.detail = f"{detail} (the rollout of revision {old} continues as revision {record.version.revision})"
    if (hold := owed_releases.hold_for_passing_changes(txn.ctx, txn.state, record)) is not None:
        txn.change_restart_policy(hold=hold.union(owed_releases.required_hold(txn.ctx, txn.state)))
    return record


def _changes_on_canaries(
    ctx: context.RequestContext, record: Record, of_staged: diff.Difference, of_active: diff.Difference
) -> tuple[diff.RoleChange, ...]:
    """Return the roles that a change alters only in the staged document, on the servers that may have started it."""
    view, known = ctx.convergence, {one.role for one in of_active.roles}
    canaries = owed_releases.started_servers(view, record).union(
        entry.name
        for server, entry in view.targets.items()
        if not view.facts[server].links and view.expected.is_reached_by_staged_rollout(server)
    )
    return tuple(
        one
        for one in of_staged.roles
        if any(location.server in canaries for location in one.old_locations)
        and one.role in ctx.state.expanded.roles
        and one.role not in known
    )


async def _restage_with_new_revision(
    txn: transaction.Transaction,
    record: Record,
    staged: document_source.Prepared,
    early: objects.EarlyServers | None,
) -> Record:
    """Continue a staged rollout with a new revision of the document `staged`."""
    ctx, version = txn.ctx, txn.next_version(staged.digest)
    changes = renumbering.renumber_pending_changes(
        pending.changes_of(ctx, txn.state), record.version.revision, version.revision
    )
    difference = await plan.run_in_thread_if_large(
        staged, diff.difference, txn.state.document, staged.document, ctx.catalogue
    )
    await txn.prepare(
        transaction.NewRevision(staged, difference, record.message, author=record.author),
        early=renumbering.stable_canary_selection(early, record),
        window=conditions.with_changes(txn.state, changes),
    )
    prepared = txn.state.records[version.revision]
    return renumbering.renumber_staged_rollout(
        ctx, record, txn.state.version, prepared, strategy.new_rollout_id(ctx, version.revision)
    )


def _record_offline_servers(txn: transaction.Transaction, record: Record) -> Record:
    """Record which of the servers in this update are offline. Only the servers that this transaction newly tells to
    run the revision are considered.
    """
    view, before = txn.ctx.convergence, txn.ctx.state.content.target
    assert before is not None
    offline = (
        server
        for server in record.servers
        if server in view.targets
        and not view.facts[server].links
        and effective.running_revision(before.content, server, view.targets[server].site).revision
        != record.version.revision
        and effective.running_revision(txn.target, server, view.targets[server].site).revision
        == record.version.revision
    )
    return msgspec.structs.replace(record, released_offline=(*record.released_offline, *offline))


def _start_confirmation(ctx: context.RequestContext, record: Record) -> tuple[Record, float]:
    """Start the `--confirm` timer, unless it is already running. The timer starts when the first server gets the
    change. Return the updated rollout record and the seconds until the deadline.
    """
    if not record.awaits_confirmation:
        return record, 0.0
    confirm_by = ctx.rollout_progress.confirm_by
    if record.confirmation is not None and record.confirmation.until and confirm_by is not None:
        return record, max(confirm_by - ctx.clock.monotonic(), 1.0)
    confirmation = rollout_record.Confirmation(until=ctx.clock.wall() + record.policy.confirm_s)
    return msgspec.structs.replace(record, confirmation=confirmation), record.policy.confirm_s


def bypass_windows(txn: transaction.Transaction) -> None:
    """Let the servers that wait for a maintenance window restart now. They still restart one after another."""
    txn.detail = txn.detail or f"revision {txn.state.version.revision}: maintenance window ignored"
    opened = conditions.without_windows(pending.changes_of(txn.ctx, txn.state), forced=True)
    txn.change_restart_policy(period="", pending=pending.encode_changes(opened, txn.state.document))
    record = txn.state.latest_rollout.in_progress
    if record is not None and record.policy.window and not record.ignores_window:
        txn.save(msgspec.structs.replace(record, ignores_window=True))


def exempt_from_keep(txn: transaction.Transaction, servers: tuple[names.ServerId, ...]) -> tuple[names.ServerId, ...]:
    """Allow these servers to restart in their maintenance window even if fewer than `--keep` replicas stay up.
    Return all servers that now have this permission.
    """
    earlier = () if txn.target.restart_policy is None else txn.target.restart_policy.exempt
    servers = tuple(dict.fromkeys((*earlier, *servers)))[-limits.EARLY_SERVERS :]
    txn.change_restart_policy(exempt=servers)
    return servers


def end_halted_releases(txn: transaction.Transaction, applications: Collection[str] = ()) -> None:
    """End the owed releases that are paused or have stopped, so that their servers can start the next change of some
    `applications`. A release stays if other applications take part in it.
    """
    owed = txn.state.latest_rollout.owed
    txn.set_owed(tuple(one for one in owed if not one.is_halted or one.has_other_applications(applications)))


def supersede(txn: transaction.Transaction, record: Record, successor: document_source.Prepared | None) -> None:
    """End the rollout in progress, because another change overrides it. `successor` is that change's document, or
    None if the change keeps the active document.
    """
    if record.is_replaceable:
        txn.save(rollout_record.with_state(record, State.DONE))
        return
    is_prepared = bool(record.steps) and not record.activated
    if is_prepared and (successor is None or successor.digest != record.steps[0].digest):
        txn.record_outcome(record, ABORTED, is_replaced=True)
    elif record.activated and record.awaits_confirmation and successor is not None:
        txn.record_outcome(record, rollout_history.REVERTED)
    if is_prepared:
        _withdraw(txn, record)
    elif txn.target.unconfirmed is not None:
        txn.withdraw()
    assert txn.caller is not None
    record = rollout_record.mark_aborted(record, f"replaced by a change from {txn.caller.name}")
    txn.add_event(record, record.state, record.reason)
    txn.save(record)


async def revert(txn: transaction.Transaction, record: Record, reason: str, outcome: str) -> Record:
    """Return to the document that the rollout started from. `outcome` is the result that the history shows for
    the reverted revision.

    A freeze does not block reverting a rollout that is still in progress. Raises `RefusedError` if the change
    rules forbid the rollback.
    """
    ctx, unconfirmed = txn.ctx, txn.target.unconfirmed
    txn.reverts_unconfirmed = unconfirmed is not None and record.reverted_automatically
    issued = 0 if record.migration is None else record.migration.done
    if record.steps and not record.activated:
        txn.record_outcome(record, ABORTED, reason)
        _withdraw(txn, record)
    elif unconfirmed is not None or record.migration is None:
        document, change_plan = await undo_plans.plan_undo(ctx, record, is_unconfirmed=unconfirmed is not None)
        if ctx.state.latest_rollout.in_progress is None:  # undoing a completed rollout is a rollback
            await undo_plans.check_freezes(ctx, document, change_plan)
        txn.source_note = await undo_plans.source_note(ctx, document, ctx.state.version.revision)
        if change_plan.refusals and unconfirmed is None:  # servers revert an unconfirmed revision in any case
            txn.record_outcome(record, outcome, reason)
            return await _revert_in_steps(txn, record, document, change_plan.refusals, reason)
        txn.record_outcome(record, outcome, reason)
        policy = _undo_policy(ctx, record, document.document, is_overdue=_is_confirmation_overdue(txn, record))
        revision = transaction.NewRevision(
            document, change_plan.difference, undo_notes.revision_message(record, reason)
        )
        await activate_without_rollout(txn, revision, policy, undone=_own_pending_revision(ctx, record))
        await _restore_waits(txn, record, change_plan.difference)
        _hurry_undo(txn, record, change_plan.difference.affected_servers)
        issued -= 1
    txn.add_event(record, State.ABORTED, reason)
    record = rollout_record.mark_aborted(record, reason)
    if record.migration is None:
        return record
    return_steps: tuple[steps.Step, ...] = ()
    if txn.state.version == ctx.state.version:
        return_steps = await _revert_steps(ctx, record.migration)
        issued = len(return_steps)
    txn.note_recent(record)  # the stages or the confirmation of this step have ended
    return _reversed_migration_record(txn, record, return_steps, issued)


async def _restore_waits(txn: transaction.Transaction, record: Record, undo: diff.Difference) -> None:
    """Let the servers wait again for the changes that a reverted rollout had withdrawn."""
    ctx = txn.ctx
    if waiting := await withdrawn_changes.undone_conditions(ctx, record.own_revision, undo.affected_servers):
        restored = withdrawn_changes.restore_conditions(ctx, txn.state, waiting)
        txn.set_restart_policy(conditions.with_changes(txn.state, restored))
    if txn.reverts_unconfirmed and txn.target.returns:
        changes = returns.with_restored_waits(ctx, pending.changes_of(ctx, txn.state), record.previous.revision)
        txn.set_restart_policy(conditions.with_changes(txn.state, changes))


def _own_pending_revision(ctx: context.RequestContext, record: Record) -> int:
    """Return the revision of a rollout's pending change, or 0 if a later activation may have combined that entry with
    those of earlier releases. The entry must then stay, because servers still owe those releases.
    """
    follows_others = any(one.own_revision < record.own_revision for one in ctx.state.latest_rollout.owed)
    return 0 if record.activated_as and follows_others else record.own_revision


async def revert_owed(txn: transaction.Transaction, record: Record, reason: str, outcome: str) -> None:
    """Undo an owed release, and keep the changes that have followed it. A rollout in progress continues.

    Raises `RefusedError` if the release cannot be undone on its own, or if a rule or a freeze forbids it.
    """
    ctx, running = txn.ctx, txn.state.latest_rollout.in_progress
    if record.version != txn.state.version:
        record = renumbering.renumber_activated_rollout(
            ctx, record, txn.state.version, txn.state.content.digest, txn.state.rollout
        )
    document, staged = await overtaking.documents_undoing_owed_release(ctx, record)
    txn.end_owed(record)
    if running is None:
        txn.save(await revert(txn, msgspec.structs.replace(record, owing=()), reason, outcome))
        return
    change_plan = await plan.plan(ctx, document, restored=record.previous.revision)
    await undo_plans.check_freezes(ctx, document, change_plan)
    if change_plan.refusals:
        migration_plan = await plan_migration(ctx, document.document, (), is_abort=True)
        can_wait = migration_plan.steps and not migration_plan.refusals
        hint = undo_plans.hint_to_wait_for([running, *undo_plans.other_rollouts(ctx)]) if can_wait else ""
        raise request.RuleViolationError(change_plan.refusals, hint)
    txn.source_note = await undo_plans.source_note(ctx, document, ctx.state.version.revision) or (
        "" if staged is None else await undo_plans.source_note(ctx, staged, running.version.revision)
    )
    txn.record_outcome(record, outcome, reason)
    txn.add_event(record, State.ABORTED, reason)
    revision = transaction.NewRevision(document, change_plan.difference, undo_notes.revision_message(record, reason))
    txn.save(await overtake_rollout(txn, running, revision, _undo_policy(ctx, record, document.document), staged))


def _reversed_migration_record(
    txn: transaction.Transaction, record: Record, return_steps: tuple[steps.Step, ...], total: int
) -> Record:
    """Return the record of an aborted migration that is about to return to its start."""
    if return_steps:  # no server may start the aborted revision before the controller has taken the first step
        txn.change_restart_policy(hold=objects.HeldServers(everyone=True))
    policy = _undo_policy(txn.ctx, record, txn.ctx.state.document)
    record = msgspec.structs.replace(record, state=State.RUNNING, policy=policy, steps=(), step=0, confirmation=None)
    return rollout_record.with_migration(record, back=True, done=0, total=total, pause_after=0, is_action_done=None)


async def _revert_in_steps(
    txn: transaction.Transaction,
    record: Record,
    document: document_source.Prepared,
    refusals: tuple[transition.Refusal, ...],
    reason: str,
) -> Record:
    """Undo a single revision through a migration, because the rules forbid the direct rollback. Raises
    `RefusedError` if no migration is possible either.
    """
    ctx = txn.ctx
    migration_plan = await plan_migration(ctx, document.document, (), is_abort=True)
    if migration_plan.refusals or not migration_plan.steps:
        raise request.RuleViolationError(steps.permanent_obstacles(migration_plan, refusals) or refusals)
    if not undo_plans.can_migrate(ctx):
        raise undo_plans.migration_error(ctx, refusals)
    txn.add_event(record, State.ABORTED, reason)
    record = rollout_record.mark_aborted(record, reason)
    txn.note_recent(record)
    migration = rollout_record.Migration(ctx.state.content.digest, document.digest)
    record = _reversed_migration_record(
        txn,
        msgspec.structs.replace(record, migration=migration, applications=()),
        migration_plan.steps,
        len(migration_plan.steps),
    )
    txn.save(record, migrations.Documents(ctx.state.document, document.document, (), document.texts))
    return record


def _undo_policy(
    ctx: context.RequestContext, record: Record, document: model.Document, *, is_overdue: bool = False
) -> rollout_record.Policy:
    """Return the policy with which an abort or an automatic revert restores `document`."""
    kind = policies.Kind.DEADLINE if is_overdue else policies.Kind.ABORT
    facts = policies.Situation(undone=policy_inputs.undone_keep(ctx, record.base.revision))
    return policies.resolve(kind, stage_types.Options(), policy_inputs.settings(document, record.applications), facts)


async def _revert_steps(ctx: context.RequestContext, migration: rollout_record.Migration) -> tuple[steps.Step, ...]:
    documents = ctx.state.latest_rollout.documents
    assert documents is not None
    if migration.back:
        raise errors.ConflictError(
            "the migration is already being undone", hint="run `tiercast rollout` to see its progress"
        )
    return_plan = await plan_migration(ctx, documents.base, migration.stranded, is_abort=True)
    if return_plan.refusals:
        raise request.RuleViolationError(return_plan.refusals)
    return return_plan.steps


async def plan_migration(
    ctx: context.RequestContext,
    goal: model.Document,
    stranded: tuple[names.ServerName, ...],
    caller: context.Caller | None = None,
    *,
    is_abort: bool = False,
    start: model.Document | None = None,
) -> steps.MigrationPlan:
    """Return the steps of a migration to `goal`, from the active document or from a `start` that is about to replace
    it.
    """
    observed = await observe.observe(ctx, goal, frozenset(stranded), None if caller is None else caller.entry)
    observed = msgspec.structs.replace(observed, is_just_aborted=is_abort)
    if start is not None:
        live = (msgspec.structs.replace(observed.live[0], document=start), *observed.live[1:])
        observed = msgspec.structs.replace(observed, live=live)
        return await plan.run_in_thread_if_large(ctx.state, steps.plan_migration, start, goal, observed)
    inputs = (await plan.run_in_thread_if_large(ctx.state, model.canonical, goal), observed)
    return await plan.compute_cached(
        ctx,
        "way",
        inputs,
        lambda: plan.run_in_thread_if_large(ctx.state, steps.plan_migration, ctx.state.document, goal, observed),
    )
