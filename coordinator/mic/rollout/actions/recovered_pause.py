"""Gives the restarts that a recovery has carried over a rollout again, so that an operator can control them. A hold
gets a paused rollout, and the waiting changes of an application get an owed release.
"""

import msgspec

from coordinator import names
from coordinator.config import rollout_settings
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending
from coordinator.mic.rollout.actions import transaction
from coordinator.mic.rollout.planning import strategy
from coordinator.mic.rollout.rules import cohorts, recovered_limits
from coordinator.mic.state import rollout_record
from coordinator.propagation.protocol import restarts
from coordinator.support import units

REASON = "the rollout was paused, stopped or frozen before the recovery"


async def restore(ctx: context.RequestContext) -> None:
    """Create the rollout of a track whose servers are held or waiting, although the track has no rollout."""
    if not (_is_held_without_rollout(ctx) or _lacks_release(ctx)):
        return
    async with ctx.write_lock:
        if _is_held_without_rollout(ctx):
            txn, record = transaction.Transaction(ctx, None), _paused_rollout_record(ctx)
            txn.add_event(record, record.state, record.reason)
            txn.save(record)
            await txn.commit()
        elif _lacks_release(ctx):
            txn, record = transaction.Transaction(ctx, None), _owed_release(ctx)
            txn.save(msgspec.structs.replace(record, state=rollout_record.State.DONE, step=1, owing=()))
            txn.set_owed((record,))
            await txn.commit()


async def pause_adoption(ctx: context.RequestContext, revision: int) -> bool:
    """Pause the rollout that adopts a site's paused revision, and return whether it was still running."""
    async with ctx.write_lock:
        record = ctx.state.latest_rollout.in_progress
        if record is None or (record.version.revision, record.state) != (
            revision,
            rollout_record.State.RUNNING,
        ):
            return False
        txn = transaction.Transaction(ctx, None)
        txn.save(rollout_record.with_state(record, rollout_record.State.PAUSED, REASON))
        await txn.commit()
        return True


def _is_held_without_rollout(ctx: context.RequestContext) -> bool:
    target = ctx.state.content.target
    is_held = target is not None and recovered_limits.holds_back(target.content)
    latest = ctx.state.latest_rollout
    is_explained = any(record.is_halted for record in latest.owed)
    return is_held and latest.in_progress is None and not is_explained


def _lacks_release(ctx: context.RequestContext) -> bool:
    """Return whether servers wait for an application's window, and the recovery was the application's last change."""
    latest, entry = ctx.state.latest_rollout, ctx.state.rollouts.get(ctx.state.rollout)
    if (
        not ctx.track
        or latest.record
        or latest.owed
        or entry is None
        or entry.author != recovered_limits.AUTHOR
    ):
        return False
    return any(one.conditions.period for one in pending.restarts_by_server(ctx).values())


def _owed_release(ctx: context.RequestContext) -> rollout_record.Record:
    record, targets = _paused_rollout_record(ctx), ctx.convergence.targets
    known = ctx.state.records.get(record.own_revision)
    return msgspec.structs.replace(
        record,
        id=strategy.new_rollout_id(ctx, record.own_revision),
        author=record.author if known is None else known.author,
        message="" if known is None else known.message,
        state=rollout_record.State.RUNNING,
        reason="",
        first_revision=record.activated_as,
        owing=tuple(sorted(targets[server].name for server in pending.restarts_by_server(ctx))),
    )


def _policy(ctx: context.RequestContext, *, can_revert: bool) -> rollout_record.Policy:
    """Return the settings with which an application's recovered release is watched."""
    if not ctx.track:
        return rollout_record.Policy()
    section = rollout_settings.of_application(ctx.state.document, ctx.track)
    return rollout_record.Policy(
        healthy_s=units.parse_duration_s(section.stage_time), auto_revert=section.auto_revert and can_revert
    )


def _paused_rollout_record(ctx: context.RequestContext) -> rollout_record.Record:
    """Return a rollout that ends when it is resumed. The pending changes in the target then decide the restarts."""
    state = ctx.state
    changes = [owed.change for owed in pending.changes_of(ctx, state) if not owed.change.withdrawn]
    held = max((one.revision for one in changes if not restarts.overrides_halt(one.conditions)), default=0)
    is_passed = any(one.revision > held for one in changes)  # by an urgent change
    is_passed |= bool(ctx.track) and 0 < held < state.version.revision  # or by another application
    first = held if is_passed else state.version.revision
    base = names.Version(
        state.version.generation, history.previous_revision(ctx, first) if first in state.records else 0
    )
    step = rollout_record.Step(state.version, state.content.digest, cohorts.REST)
    return rollout_record.Record(
        id=state.rollout,
        author=recovered_limits.AUTHOR,
        message="",
        started=ctx.clock.wall(),
        base=base,
        policy=_policy(ctx, can_revert=bool(base.revision)),
        state=rollout_record.State.PAUSED,
        reason=REASON,
        steps=(step,),
        previous=base,
        activated=True,
        rollout=state.rollout,
        activated_as=first if is_passed else 0,
        applications=(ctx.track,) if ctx.track else (),
    )
