"""Remembers the last staged rollout, confirmation and migration after another rollout has taken the record's place.

The module is pure.
"""

import msgspec

from coordinator.state import rollout_record
from coordinator.state.rollout_record import Record, State

_replace = msgspec.structs.replace


class Recent(msgspec.Struct, frozen=True, array_like=True):
    """The last record of each kind, reduced to what its view needs."""

    staged: Record | None = None
    confirmed: Record | None = None
    """The last rollout with `--confirm`, whether or not somebody has confirmed it."""
    migration: Record | None = None

    def with_record(self, record: Record) -> Recent:
        """Return a copy that has the record in place of each earlier one of its kinds."""
        own = _reduce(record)
        return Recent(own.staged or self.staged, own.confirmed or self.confirmed, own.migration or self.migration)

    def without_record(self, record: Record) -> Recent:
        """Return a copy without the parts that `with_record` restores, so that nothing is stored twice."""
        own = _reduce(record)
        return Recent(
            None if own.staged else self.staged,
            None if own.confirmed else self.confirmed,
            None if own.migration else self.migration,
        )


def _reduce(record: Record) -> Recent:
    return Recent(
        _reduce_staged(record) if record.is_staged else None,
        _reduce_confirmed(record)
        if record.confirmation and (record.activated or not record.awaits_confirmation)
        else None,
        _replace(record, steps=(), step=0, restarts={}, confirmation=None) if record.migration else None,
    )


def _reduce_staged(record: Record) -> Record:
    """The stages end when the revision is active, although a migration or a confirmation may go on."""
    if record.activated:
        record = _replace(rollout_record.with_state(record, State.DONE), step=len(record.steps))
    return _replace(record, restarts={}, confirmation=None, migration=None)


def _reduce_confirmed(record: Record) -> Record:
    """In a migration, a confirmation concerns one step."""
    steps = tuple(_replace(step, servers=()) for step in record.steps[:1])
    base = record.base if record.migration is None else record.previous
    return _replace(record, steps=steps, step=len(steps), base=base, restarts={}, migration=None)
