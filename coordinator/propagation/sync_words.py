"""The words for the state of a server and of a rollout, as docs/reference/glossary.md describes them."""

import enum
from collections.abc import Mapping

import msgspec


class Sync(enum.StrEnum):
    """The state of one server, from worst to best; `parked` is counted apart."""

    STRANDED = "stranded"
    LOST = "lost"
    FAILED = "failed"
    REVERTED = "reverted"
    STALE = "stale"
    UNKNOWN = "unknown"
    PENDING = "pending"
    HELD = "held"
    LEAVING = "leaving"
    APPLYING = "applying"
    MAINTENANCE = "maintenance"
    """Not converged, and excused."""
    CONVERGED = "converged"
    PARKED = "parked"


WORST_FIRST = tuple(Sync)
BAD = frozenset({Sync.LOST, Sync.FAILED, Sync.REVERTED, Sync.STALE})
MOVING = frozenset({Sync.APPLYING, Sync.LEAVING, Sync.HELD})


class RolloutState(enum.StrEnum):
    """The state of the target's rollout."""

    RUNNING = "running"
    REACHED = "reached"
    CONVERGED = "converged"
    FAILED = "failed"
    SUPERSEDED = "superseded"
    ABORTED = "aborted"


class Summary(msgspec.Struct, frozen=True):
    """A rollout in numbers."""

    state: RolloutState
    ready: int
    reachable: int
    asked: int


def summary(counts: Mapping[Sync, int], reachable: int, asked: int) -> Summary:
    """The rollout in numbers; `counts` are those of the asked servers."""
    ready = counts[Sync.CONVERGED]
    if any(map(counts.__getitem__, MOVING)):
        state = RolloutState.RUNNING
    elif any(map(counts.__getitem__, BAD)):
        state = RolloutState.FAILED
    elif asked and ready == asked:
        state = RolloutState.CONVERGED
    else:
        state = RolloutState.REACHED if ready else RolloutState.RUNNING
    return Summary(state, ready, reachable, asked)
