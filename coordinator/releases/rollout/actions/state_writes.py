"""Turns the state that a rollout transaction has built into the writes of the store."""

from collections.abc import Iterable

import msgspec

from coordinator.request import context
from coordinator.secrets import upkeep
from coordinator.state import application_rollouts, keys, records, removed_names, rollout_store
from coordinator.state import state as mic_state
from coordinator.store import commands


async def collect(
    ctx: context.RequestContext, after: mic_state.State, queued: Iterable[commands.Operation]
) -> list[commands.Operation]:
    """Return the `queued` operations, and the writes that lead from the current state to `after`."""
    before = ctx.state
    operations = [
        *_last_write_per_key(queued),
        *rollout_store.writes(before.latest_rollout, after.latest_rollout),
        *application_rollouts.writes(before.application_rollouts, after.application_rollouts),
    ]
    if after.holds is not before.holds:
        operations.append(commands.put(keys.HOLDS, msgspec.msgpack.encode(after.holds)))
    operations += await upkeep.last_used_version_writes(ctx, after)
    operations += await removed_names.record_removal_writes(ctx.store, before.expanded, after.expanded)
    if after.content.target is not None and after.content.target is not before.content.target:
        operations.append(commands.put(keys.TARGET, after.content.target.raw))
    operations += (
        commands.put(keys.rollout(entry.id), records.encode(entry))
        for entry in after.rollouts.values()
        if before.rollouts.get(entry.id) != entry
    )
    return operations


def _last_write_per_key(operations: Iterable[commands.Operation]) -> Iterable[commands.Operation]:
    """Keep only the last write of each key. A transaction may prepare a revision and then activate it."""
    return {one.key if isinstance(one, commands.Put) else number: one for number, one in enumerate(operations)}.values()
