"""Implements a bounded queue of commands for the Raft log. The queue releases the commands in batches, each of
which is written with one disk sync.

Each command is still its own log entry, with its own revision and its own check of the term. Combining several
commands in one entry would save a little CPU time, but released versions could not read such an entry.

Invariant: commands leave the queue in the order in which they arrived.
"""

import asyncio
from collections import deque
from typing import Final

from coordinator.store.backends.raft import log, messages, pending
from tiercast import errors

BATCH_BYTES: Final = 8 * 1024 * 1024
QUEUE_BYTES: Final = 128 * 1024 * 1024  # limit on queued commands; further callers wait
ENTRY_BYTES: Final = 64  # overhead of a record per entry


class ProposalQueue:
    """One member's queue of commands that are waiting to enter the log."""

    def __init__(self) -> None:
        self._waiting: deque[pending.Queued] = deque()
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        return self._bytes > QUEUE_BYTES

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, data: bytes) -> pending.Proposal:
        loop = asyncio.get_running_loop()
        proposal = pending.Proposal(data, loop.create_future(), loop.create_future())
        self.append(proposal)
        return proposal

    def append(self, proposal: pending.Queued) -> None:
        self._waiting.append(proposal)
        self._bytes += len(proposal.data)

    def take_batch(self) -> tuple[list[pending.Queued], int]:
        """Return the next batch of commands, and the journal space that they need."""
        result: list[pending.Queued] = []
        size = self._bytes + ENTRY_BYTES * len(self._waiting)
        if size < BATCH_BYTES:
            result += self._waiting
            self._waiting.clear()
            self._bytes = 0
            return result, size
        size = 0
        while self._waiting and size < BATCH_BYTES:
            proposal = self._waiting.popleft()
            self._bytes -= len(proposal.data)
            size += len(proposal.data) + ENTRY_BYTES
            result.append(proposal)
        return result, size

    def fail_all(self, error: errors.TiercastError) -> None:
        """Fail all waiting calls with this error."""
        for proposal in self._waiting:
            proposal.reject(error)


def received_bytes(event: messages.Input) -> int:
    """Return the number of journal bytes needed for the log entries in a Raft input. The result is 0 unless the
    input is an `AppendEntries` message from the leader.
    """
    if isinstance(event, messages.Received) and isinstance(event.message, messages.AppendEntries):
        return sum(map(entry_bytes, event.message.entries))
    return 0


def entry_bytes(entry: log.Entry) -> int:
    """Return the journal space that must be reserved for an entry. The no-op entry that starts a leader's term
    counts as 0, because it is written to the journal's safety margin.
    """
    return 0 if entry.kind == log.NOOP else len(entry.data) + ENTRY_BYTES
