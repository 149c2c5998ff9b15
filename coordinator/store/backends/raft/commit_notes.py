"""Decides when a Raft member records its commit index in its journal. This module does no I/O.

The record is called a *commit note*. It tells a restarted member which of its entries were committed. The member
then keeps those entries, even if the other members have lost them.

A commit note is written together with the next log entries. If no entries follow, the note is written separately
after a short delay.

Invariants:

- An idle store writes nothing.
- A single-member store writes no commit notes, because no other member can contradict it.
"""

from typing import Final

# Delay after the last commit. An earlier write would delay a client that writes again immediately.
NOTE_S: Final = 0.02
NEVER: Final = float("inf")


class CommitIndexSchedule:
    """Tracks when a running Raft member must next write its commit index to its journal."""

    def __init__(self, noted: int, *, alone: bool) -> None:
        self._noted = noted
        self._revision = 0
        self._alone = alone
        self.at = NEVER
        """The time at which the commit index must be written to the journal, unless new entries are written first."""

    def schedule(self, committed: int, revision: int, now: float) -> None:
        """Schedule a write of the commit index to the journal. The write is scheduled only if entries have been
        committed since the last recorded index, and the store's revision has increased.

        Call this method only while no journal write is in progress.
        """
        if not self._alone and self.at == NEVER and committed > self._noted and revision > self._revision:
            self.at = now + NOTE_S

    def take_index(self, committed: int, revision: int) -> int:
        """Return the commit index that the next journal write should record, or 0 if the journal needs no new
        commit index.
        """
        self._revision, self.at = revision, NEVER
        if self._alone or committed <= self._noted:
            return 0
        self._noted = committed
        return committed
