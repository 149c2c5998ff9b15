"""Turns a change into an owed release while another rollout is in progress, or is about to begin."""

from collections.abc import Collection

import msgspec

from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import owed_releases
from coordinator.state import rollout_record
from coordinator.state.rollout_record import OnFailure, Record, State
from tiercast_core.document import rollout_settings


def watch_passing_change(txn: transaction.Transaction, record: Record) -> None:
    """Make the revision that has just passed a rollout an owed release, so that a failure stops or reverts it. `record`
    has no steps yet.
    """
    state, policy = txn.state, record.policy
    on_failure = OnFailure.REVERT if policy.auto_revert else OnFailure.STOP
    step = rollout_record.Step(
        state.version,
        state.content.digest,
        rollout_settings.REST,
        healthy_s=policy.healthy_s,
        on_failure=on_failure,
    )
    record = msgspec.structs.replace(
        record,
        id=state.rollout,
        rollout=state.rollout,
        previous=record.base,
        state=State.DONE,
        steps=(step,),
        activated=True,
        already_failing=state.rollouts[state.rollout].already_failing,
    )
    if owed := owed_releases.from_rollout(txn.ctx.convergence, record):
        txn.set_owed(owed_releases.append_release(state.latest_rollout.owed, owed))


def continue_as_owed(txn: transaction.Transaction, record: Record, applications: Collection[str] = ()) -> None:
    """End an activated rollout in favour of a newer release of some `applications`. Until that release reaches them,
    the servers that owe the older one keep its automatic revert, and a pause or a failure still holds them back. If
    other applications take part in the rollout, the automatic revert also keeps watching the servers that have started
    it.
    """
    done = rollout_record.with_state(record, State.DONE)
    txn.save(done)
    is_watching = record.policy.auto_revert and not record.is_halted and record.has_other_applications(applications)
    if is_watching and (watched := owed_releases.from_rollout(txn.ctx.convergence, done, record.servers)):
        others = tuple(one for one in txn.state.latest_rollout.owed if one.id != record.id)
        txn.set_owed(owed_releases.append_release(others, watched))
    for owed in txn.state.latest_rollout.owed if record.is_halted else ():
        if owed.id == record.id:
            txn.save_owed(rollout_record.with_state(owed, record.state, record.reason))
