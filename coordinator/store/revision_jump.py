"""Chooses the revision at which a restored store continues. This module does no I/O.

Clients remember revisions from after the snapshot, as the positions of their watches and as fencing tokens. A restored
store must never use those revisions again, although it cannot know how high they were. The store therefore continues
at a number that it derives from the current time. That number grows faster than any store commits changes, so it is
also above the revisions of an earlier restore of the same snapshot.
"""

from typing import Final

import msgspec

from coordinator.store import mvcc

PER_SECOND: Final = 100_000  # the result has 15 digits, which is the most that the HTTP API accepts
GAP: Final = 1_000_000_000  # the jump if the clock is behind: more than a hundred changes per second for 100 days


def safe_revision(revision: int, wall: float) -> int:
    """Return a revision above all that a store can have reached since it was at `revision`."""
    by_clock = int(wall * PER_SECOND)
    return by_clock if by_clock > max(revision, GAP) else revision + GAP


def apply_jump(state: mvcc.State, wall: float) -> mvcc.State:
    """Return a restored state with a far higher revision, and with all earlier revisions compacted.

    The ids of leases and sessions jump too. Otherwise a client could renew or revoke another client's new lease.
    """
    revision = safe_revision(state.revision, wall)
    return msgspec.structs.replace(
        state, revision=revision, compacted=revision, counter=safe_revision(state.counter, wall)
    )
