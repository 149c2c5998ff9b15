"""Holds the timers and the wait reason of the rollout in progress. The coordinator keeps this state only in memory,
so a new coordinator recomputes it after a failover.
"""

import msgspec

from coordinator.state import rollout_record
from tiercast_core import effects, names
from tiercast_core.document.migration import kinds


class WaitReason(msgspec.Struct, frozen=True):
    """What a rollout is waiting for, and how an operator can end the wait."""

    code: str = ""
    text: str = ""
    hint: str = ""
    gates: tuple[kinds.Precondition, ...] = ()


class Progress:
    """The timers of the rollout in progress, and what the rollout is waiting for. All times are monotonic, so
    setting the wall clock has no effect.
    """

    def __init__(self) -> None:
        self.activated_at: dict[names.RolloutId, float] = {}
        """When this coordinator activated each revision."""
        self.waiting = WaitReason()
        self.wait_ends_at: float | None = None
        self.replica_notes: dict[names.ServerId, str] = {}
        """What the latest pass has found out about the replicas on which each server's restart depends."""
        self.since = 0.0
        """When the rollout entered its current step and state."""
        self.confirm_by: float | None = None
        self._position: object = None
        self._deadline: object = None

    def follow(self, record: rollout_record.Record | None, clock: effects.Clock) -> None:
        """Update the step timer and the confirmation deadline to match a rollout record that was just loaded or
        committed.
        """
        position = record and (record.id, record.version, record.step, record.state, record.activated)
        if position != self._position:
            self._position, self.since = position, clock.monotonic()
        self.waiting = WaitReason()
        if record is None or record.confirmation is None or not record.confirmation.until:
            self._deadline = self.confirm_by = None
        elif (record.id, record.confirmation.until) != self._deadline:
            self._deadline = record.id, record.confirmation.until
            remaining_s = min(record.confirmation.until - clock.wall(), record.policy.confirm_s)
            self.confirm_by = clock.monotonic() + remaining_s
