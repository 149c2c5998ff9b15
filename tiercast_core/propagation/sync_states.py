"""Defines the states of a server and of a rollout, which docs/reference/states.md describes."""

import enum
from collections.abc import Mapping

import msgspec

from tiercast_core.support import states


class ServerSyncState(enum.StrEnum):
    """The state of one server in a rollout. Unassigned (`parked`) servers are counted separately."""

    STRANDED = "stranded"
    LOST = "lost"
    FAILED = "failed"
    REVERTED = "reverted"
    STALE = "stale"
    UNKNOWN = "unknown"
    PENDING = "pending"
    HELD = "held"
    """The server has stored the revision and waits for its maintenance window."""
    LEAVING = "leaving"
    APPLYING = "applying"
    MAINTENANCE = "maintenance"
    """The server has not converged, but it is in maintenance and does not count against the rollout."""
    CONVERGED = "converged"
    PARKED = "parked"


WORST_FIRST = tuple(sorted(ServerSyncState, key=states.severity))
BAD = frozenset({ServerSyncState.LOST, ServerSyncState.FAILED, ServerSyncState.REVERTED, ServerSyncState.STALE})
MOVING = frozenset({ServerSyncState.APPLYING, ServerSyncState.LEAVING, ServerSyncState.HELD})


class RolloutState(enum.StrEnum):
    """The overall state of a rollout."""

    RUNNING = "running"
    REACHED = "reached"
    CONVERGED = "converged"
    FAILED = "failed"
    SUPERSEDED = "superseded"
    ABORTED = "aborted"


class Summary(msgspec.Struct, frozen=True):
    """The state of a rollout and its server counts."""

    state: RolloutState
    ready: int
    reachable: int
    asked: int


def summary(counts: Mapping[ServerSyncState, int], reachable: int, asked: int) -> Summary:
    """Summarise a rollout. `counts` is the number of targeted servers in each state."""
    ready = counts[ServerSyncState.CONVERGED]
    if counts[ServerSyncState.APPLYING] or counts[ServerSyncState.LEAVING]:
        state = RolloutState.RUNNING
    elif any(map(counts.__getitem__, BAD)):
        state = RolloutState.FAILED
    elif asked and ready == asked:
        state = RolloutState.CONVERGED
    else:
        state = RolloutState.REACHED if ready and not counts[ServerSyncState.HELD] else RolloutState.RUNNING
    return Summary(state, ready, reachable, asked)
