"""Decides when a member records its commit index in its journal. This module does no I/O.

The commit note is written with the next entries, or separately soon after the last ones. A restarted member then
knows which entries were committed, and does not give them up to members whose disks have lost them.

Invariants: an idle store writes nothing. A single-member store writes no notes, because no other member can
contradict it.
"""

from typing import Final

NOTE_S: Final = (
    0.02  # after the last commit; sooner it would be in the way of a client that writes again at once
)
NEVER: Final = float("inf")


class Notes:
    """Tracks when one running member must write its next commit note."""

    def __init__(self, noted: int, *, alone: bool) -> None:
        self._noted = noted
        self._revision = 0
        self._alone = alone
        self.at = NEVER
        """When a separate commit note is due."""

    def plan(self, committed: int, revision: int, now: float) -> None:
        """Schedule a write of the commit index to the journal, if the store has reached `revision` through
        commits that the journal does not record yet.

        Call this method when nothing is being written.
        """
        if not self._alone and self.at == NEVER and committed > self._noted and revision > self._revision:
            self.at = now + NOTE_S

    def take(self, committed: int, revision: int) -> int:
        """Return the commit index to record with the next write, or 0 if none needs to be recorded."""
        self._revision, self.at = revision, NEVER
        if self._alone or committed <= self._noted:
            return 0
        self._noted = committed
        return committed
