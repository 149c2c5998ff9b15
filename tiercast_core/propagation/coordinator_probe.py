"""Decides whether a system has a working coordinator, from the responses of its coordinators' ports. This module does
no I/O.

A probe sends a hello of a kind that no coordinator admits, so the probe changes nothing. The reason for the denial
shows the coordinator's state. An active coordinator of any release denies even a server whose key has been replaced.

Invariant: a coordinator counts as working only if it stays active for longer than it can without a quorum.
"""

import enum
from collections.abc import Mapping

from tiercast.common import limits
from tiercast_core.propagation.protocol import events, messages

KIND = messages.ChildKind.LOCAL
CONFIRM_S = limits.LEASE_TTL_S + 2.0  # a standby needs up to 2 s more to notice that the quorum is lost
FAILOVER_S = 2 * limits.LEASE_TTL_S  # a standby may have to wait for the lease to expire, and then for an election


class State(enum.StrEnum):
    """The state of a coordinator. Except for `ACTIVE`, the value is the reason with which it denies a connection."""

    ACTIVE = ""
    STANDBY = "this coordinator is a standby"
    FOLLOWING = "this coordinator is a standby, and another one is active"
    NEEDS_RECOVERY = "this coordinator needs recovery"

    @classmethod
    def _missing_(cls, _value: object) -> State:
        return cls.ACTIVE


class Observation:
    """Evaluates rounds of probes until `is_finished` is set."""

    def __init__(self, now: float) -> None:
        self.is_finished = False
        self.witness: events.Parent | None = None
        """The coordinator that has shown the system to be working, once the observation has finished."""
        self._first_working_at: float | None = None
        self._give_up_at = now + FAILOVER_S

    def record_round(self, states: Mapping[events.Parent, State], began: float, ended: float) -> None:
        """Record the states of the coordinators that have responded between the times `began` and `ended`."""
        places = {state: place for place, state in states.items()}
        # A standby also follows a leader that needs recovery.
        following = None if State.NEEDS_RECOVERY in places else places.get(State.FOLLOWING)
        witness = places.get(State.ACTIVE, following)
        if witness is None:
            may_take_over = self._first_working_at is not None or bool(places.keys() - {State.NEEDS_RECOVERY})
            self.is_finished = not may_take_over or began >= self._give_up_at
        elif self._first_working_at is None:
            self._first_working_at, self._give_up_at = ended, ended + CONFIRM_S + FAILOVER_S
        elif began - self._first_working_at >= CONFIRM_S:
            self.is_finished, self.witness = True, witness
