"""The actions that move a rollout forward or back. Each one adds its writes to a transaction.

Both the request that starts a rollout and the controller that continues it use these actions.
"""

import msgspec

from coordinator import errors, limits, names
from coordinator.config import model
from coordinator.config.migration import rendering, steps
from coordinator.mic.config import document_source, plan
from coordinator.mic.holds import freezes
from coordinator.mic.migration import observe
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.rollout import request, strategy, transaction, windows
from coordinator.mic.state import migrations, rollout_record
from coordinator.mic.state.rollout_record import OnFailure, Record, State
from coordinator.propagation.protocol import effective, objects

ABORTED, FAILED = "aborted", "failed"


async def begin(txn: transaction.Transaction, record: Record, revision: transaction.Revision) -> Record:
    """Start rolling out a revision by distributing it to the servers. If the rollout has no preconditions,
    activate the revision immediately.
    """
    if not record.is_staged:
        return await _activate(txn, record, revision)
    summary = await txn.prepare(revision)
    stages = ", ".join(step.stage for step in record.steps)
    txn.detail = f"{txn.detail} (stages {stages})"
    txn.announce(record, "begun", f"stages {stages}", summary.line)
    return record


async def begin_migration_step(
    txn: transaction.Transaction, record: Record, step: steps.Step, documents: migrations.Documents
) -> Record:
    """Begin to roll out the next document of a migration."""
    migration = record.migration
    assert migration is not None
    assert step.plan is not None
    document = document_source.of_document(step.document, documents.texts_of(step.document))
    number = migration.done + 1
    direction = f" back to revision {record.base.revision}" if migration.back else ""
    subject = record.message or "; ".join(step.notes[:2]) or rendering.text(step)
    message = f"step {number} of {max(number, migration.total)}{direction}: {subject} ({record.author})"
    record = strategy.with_steps(txn.ctx, record, document, step.plan.difference)
    return await begin(txn, record, transaction.Revision(document, step.plan.difference, message))


def release(txn: transaction.Transaction, record: Record, early: objects.Early) -> Record:
    """Tell more servers to run the prepared revision."""
    record, confirm_s = _start_confirmation(txn.ctx, record)
    txn.retarget(early=early, unconfirmed=txn.unconfirmed(confirm_s), window=_window(txn, record))
    return _note_offline(txn, record)


async def activate_prepared(txn: transaction.Transaction, record: Record) -> Record:
    """Activate the prepared revision. Raises `RefusedError` if a rule or a freeze now forbids the activation."""
    ctx = txn.ctx
    document = await document_source.of_revision(ctx, record.version.revision)
    change_plan = await plan.plan(ctx, document)
    freezes.check(ctx, change_plan, document.document)
    if change_plan.refusals and record.migration is None:  # the planner has checked the steps of a migration
        raise request.RuledOutError(change_plan.refusals)
    return await _activate(txn, record, transaction.Revision(document, change_plan.difference, ""))


async def _activate(txn: transaction.Transaction, record: Record, revision: transaction.Revision) -> Record:
    record, confirm_s = _start_confirmation(txn.ctx, record)
    window = txn.target.window if revision.document.has_new_source else _window(txn, record)
    await txn.activate(revision, record.rollout, confirm_s, window)
    record = _note_offline(txn, record)
    is_watched = record.steps[-1].on_failure is not OnFailure.REPORT
    record = msgspec.structs.replace(record, activated=True, step=len(record.steps) - is_watched)
    return record if record.migration is None else rollout_record.after_migration_step(record)


def _window(txn: transaction.Transaction, record: Record) -> objects.Window | None:
    """Return the maintenance window settings that the rollout's next action sends to the servers. The list of
    servers that must not restart yet stays unchanged.
    """
    return windows.instruction(record, None if txn.target.window is None else txn.target.window.hold)


def _note_offline(txn: transaction.Transaction, record: Record) -> Record:
    """Record which of the servers in this update are offline. Only the servers that this transaction newly tells to
    run the revision are considered.
    """
    view, before = txn.ctx.master.convergence, txn.ctx.state.content.target
    assert before is not None
    offline = (
        server
        for server in record.servers
        if server in view.asked
        and not view.facts[server].links
        and effective.running(before.content, server, view.asked[server].site).revision
        != record.version.revision
        and effective.running(txn.target, server, view.asked[server].site).revision == record.version.revision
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


def open_window(txn: transaction.Transaction) -> None:
    """Let the servers that wait for a maintenance window restart now. They still restart one after another."""
    txn.detail = txn.detail or f"revision {txn.state.version.revision}: maintenance window ignored"
    txn.change_window(period="")
    record = txn.state.latest_rollout.in_progress
    if record is not None and record.policy.window and not record.ignores_window:
        txn.save(msgspec.structs.replace(record, ignores_window=True))


def exempt(txn: transaction.Transaction, servers: tuple[names.ServerId, ...]) -> tuple[names.ServerId, ...]:
    """Allow these servers to restart in their maintenance window even if fewer than `--keep` replicas stay up.
    Return all servers that now have this permission.
    """
    earlier = () if txn.target.window is None else txn.target.window.exempt
    servers = tuple(dict.fromkeys((*earlier, *servers)))[-limits.EARLY_SERVERS :]
    txn.change_window(exempt=servers)
    return servers


def supersede(
    txn: transaction.Transaction, record: Record, successor: document_source.Prepared | None
) -> None:
    """End the rollout in progress, because another change overrides it. `successor` is that change's document, or
    None if the change keeps the active document.
    """
    if record.is_replaceable:
        txn.save(rollout_record.with_state(record, State.DONE))
        return
    is_prepared = bool(record.steps) and not record.activated
    if is_prepared and (successor is None or successor.digest != record.steps[0].digest):
        txn.record_outcome(record, ABORTED)
    elif record.activated and record.awaits_confirmation and successor is not None:
        txn.record_outcome(record, history.REVERTED)
    if is_prepared or txn.target.unconfirmed is not None:
        txn.withdraw()
    assert txn.caller is not None
    record = rollout_record.aborted(record, f"replaced by a change from {txn.caller.name}")
    txn.announce(record, record.state, record.reason)
    txn.save(record)


async def revert(txn: transaction.Transaction, record: Record, reason: str, outcome: str) -> Record:
    """Return to the document that the rollout started from. `outcome` is the result that the history shows for
    the reverted revision.

    A freeze does not block reverting a rollout that is still in progress. Raises `RefusedError` if the change
    rules forbid the rollback.
    """
    ctx, unconfirmed = txn.ctx, txn.target.unconfirmed
    issued = 0 if record.migration is None else record.migration.done
    if record.steps and not record.activated:
        txn.record_outcome(record, ABORTED)
        txn.withdraw()
    elif unconfirmed is not None or record.migration is None:
        document = await document_source.kept_revision(ctx, record.previous.revision)
        change_plan = await plan.plan(ctx, document)
        if change_plan.refusals and unconfirmed is None:  # servers revert an unconfirmed revision in any case
            raise request.RuledOutError(change_plan.refusals)
        if ctx.state.latest_rollout.in_progress is None:  # undoing a completed rollout is a rollback
            freezes.check(ctx, change_plan, document.document)
        txn.record_outcome(record, outcome)
        await txn.activate(transaction.Revision(document, change_plan.difference, reason))
        issued -= 1
    txn.announce(record, State.ABORTED, reason)
    record = rollout_record.aborted(record, reason)
    if record.migration is None:
        return record
    if txn.state.version == ctx.state.version:
        return_steps = await _way_back(ctx, record.migration)
        issued = len(return_steps)
        if txn.target.window and return_steps and not all(gate.is_open for gate in return_steps[0].gates):
            txn.retarget(window=None)  # the first step back would wait for servers that the window holds back
    txn.summarise(record)  # the stages or the confirmation of this step have ended
    record = msgspec.structs.replace(
        record, state=State.RUNNING, policy=rollout_record.Policy(), steps=(), step=0, confirmation=None
    )
    return rollout_record.with_migration(record, back=True, done=0, total=issued, pause_after=0)


async def _way_back(
    ctx: context.RequestContext, migration: rollout_record.Migration
) -> tuple[steps.Step, ...]:
    documents = ctx.state.latest_rollout.documents
    assert documents is not None
    if migration.back:
        raise errors.ConflictError(
            "the migration is already being undone", hint="run `tiercast rollout` to see its progress"
        )
    return_plan = await way_to(ctx, documents.base, migration.stranded)
    if return_plan.refusals:
        raise request.RuledOutError(return_plan.refusals)
    return return_plan.steps


async def way_to(
    ctx: context.RequestContext,
    goal: model.Document,
    stranded: tuple[names.ServerName, ...],
    caller: context.Caller | None = None,
) -> steps.Way:
    """Return the steps of a migration from the active document to `goal`."""
    observed = await observe.observe(ctx, goal, frozenset(stranded), None if caller is None else caller.entry)
    return await plan.beside(ctx.state, steps.way, ctx.state.document, goal, observed)
