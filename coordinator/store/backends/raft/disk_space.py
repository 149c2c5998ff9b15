"""Tracks the free space on a Raft member's disk, and decides which entries still fit. The module makes no Raft
decisions.

Space for entries is reserved before they are accepted. A separate safety margin is kept for terms, votes and the
no-op entry that starts each leader's term.

Invariants:

- A member reports a full disk early, while it can still store what the leader has already sent and can keep
  renewing leases for a while.
- A member that has used up its safety margin keeps running, but takes no part in elections until space is free.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from coordinator.store import commands
from coordinator.store.backends.raft import core, messages, pending, proposal_queue
from coordinator.store.backends.raft.disk import journal
from tiercast import errors

AHEAD_BYTES: Final = 256 * 1024  # how much a leader may send before it learns that this disk is full
RETRY_INTERVAL_S: Final = 1.0  # interval between attempts to reserve space on a full disk
# Part of the margin; more than enough for one batch of votes, no-op entries and commit notes.
HARD_STATE_BYTES: Final = 1024
_IN_TERM: Final = (
    messages.AppendEntries,
    messages.AppendResponse,
    messages.InstallSnapshot,
    messages.InstallResponse,
)
"""The message types that a member can handle without writing its term or vote to disk, provided that the message
does not have a newer term.
"""
NO_MAJORITY: Final = "a majority of the store's members is not responding"


class DiskSpace:
    """Tracks and reserves disk space for one running Raft member."""

    def __init__(self, writer: journal.Journal, *, alone: bool) -> None:
        self._writer = writer
        self._ahead = 0 if alone else AHEAD_BYTES
        self.full = False
        self._cause = errors.NoSpaceError("the store's disk is full")
        self.at = float("inf")
        """When to try again to reserve space on a full disk."""

    @property
    def alarms(self) -> tuple[str, ...]:
        """Return the alarm for `tiercast store status` if the disk is full. The alarm starts with `NOSPACE`, like
        the corresponding alarm of etcd.
        """
        return (f"NOSPACE: {self._cause.message}",) if self.full else ()

    @property
    def read_timeout_error(self) -> errors.NoQuorumError:
        """Return the error to raise when a read times out while it waits for confirmation from the Raft leader. The
        message blames the local disk if it is full, and a missing quorum otherwise.
        """
        if self.full:
            return errors.NoQuorumError(
                f"this store member cannot replicate from the other members: {self._cause.message}"
            )
        return errors.NoQuorumError(NO_MAJORITY)

    def needs_reservation(self, size_bytes: int, now: float) -> bool:
        """Return whether more disk space should be reserved before `size_bytes` bytes are written to the journal.
        If so, the caller reserves the space with `reserve`.
        """
        if not self.full:
            return not self._writer.has_space(size_bytes + self._ahead)
        return now >= self.at or (size_bytes > 0 and not self._writer.has_space(size_bytes))

    def reserve(self, size_bytes: int, now: float) -> None:
        """Reserve disk space. The call blocks, and raises `OSError` if the disk has failed."""
        try:
            self._writer.reserve(size_bytes + self._ahead)
        except errors.NoSpaceError as cause:
            self.full, self._cause, self.at = True, cause, now + RETRY_INTERVAL_S
        else:
            self.full, self.at = False, float("inf")

    def filter_inputs(self, inputs: Sequence[messages.Input], size_bytes: int, term: int) -> list[messages.Input]:
        """Return the Raft inputs whose entries fit on the disk. The other inputs are dropped as if the network had
        lost them.

        `size_bytes` is the space that the entries of all inputs need, and `term` is this member's term.
        """
        if self.full and not self._writer.has_space_with_margin(HARD_STATE_BYTES):
            inputs = [event for event in inputs if not _writes_hard_state(event, term)]
        return (
            list(inputs) if self._writer.has_space(size_bytes) or not size_bytes else self._trim_appends_to_fit(inputs)
        )

    def _trim_appends_to_fit(self, inputs: Iterable[messages.Input]) -> list[messages.Input]:
        """Shorten incoming `AppendEntries` messages to the entries that fit on the disk. A shortened message is still
        useful, because it may let the leader commit an entry of its own term.
        """
        result: list[messages.Input] = []
        size = 0
        for event in inputs:
            if not proposal_queue.received_bytes(event):
                result.append(event)
                continue
            assert isinstance(event, messages.Received)
            assert isinstance(event.message, messages.AppendEntries)
            entries = []
            for entry in event.message.entries:
                size += proposal_queue.entry_bytes(entry)
                if not self._writer.has_space(size):
                    break
                entries.append(entry)
            if entries:
                shorter = msgspec.structs.replace(event.message, entries=tuple(entries))
                result.append(messages.Received(event.sender, shorter))
        return result

    def admit_proposals(
        self, batch: Sequence[pending.Queued], size_bytes: int, raft_core: core.Core, now: float
    ) -> list[pending.Queued]:
        """Return the commands in `batch` for which there is enough disk space. Each of the other commands fails
        with an error that gives the reason. `size_bytes` is the space that the whole batch needs.
        """
        if self._writer.has_space(size_bytes) and not raft_core.is_quorum_disk_full(now):
            return list(batch)
        size, accepted = 0, []
        for proposal in batch:
            size += len(proposal.data) + proposal_queue.ENTRY_BYTES
            refusal = self.error_if_no_space(proposal.data, size, raft_core, now)
            if refusal is None:
                accepted.append(proposal)
            else:
                size -= len(proposal.data) + proposal_queue.ENTRY_BYTES
                proposal.reject(refusal)
        return accepted

    def error_if_no_space(
        self, data: bytes, size_bytes: int, raft_core: core.Core, now: float
    ) -> errors.TiercastError | None:
        """Check on the leader whether there is enough disk space for a command. Return None if the command fits,
        and otherwise the error with which to reject it. `size_bytes` is the total size of this command and all
        earlier commands of the batch.
        """
        if raft_core.is_quorum_disk_full(now) and not _is_lease_upkeep(data):
            return errors.NoSpaceError(
                "too many of the store's members have a full disk",
                hint="free some disk space; the store will resume automatically",
            )
        if raft_core.leader_state is None or self._writer.has_space(size_bytes):
            return None
        if raft_core.pick_transferee(now) is not None:
            return errors.NoQuorumError("the store leader's disk is full; leadership is moving to another member")
        return errors.NoSpaceError(self._cause.message, hint=self._cause.hint)


def _is_lease_upkeep(data: bytes) -> bool:
    """Return whether a command only renews or expires a lease. Such commands are still accepted when too many disks
    are full, because they are small and the coordinator needs them to stay the leader.
    """
    return isinstance(commands.decode(data), commands.LeaseKeepalive | commands.LeaseExpire)


def _writes_hard_state(event: messages.Input, term: int) -> bool:
    """Return whether handling the Raft input `event` may require writing a new term or vote to disk. `term` is this
    member's current term.
    """
    if not isinstance(event, messages.Received):
        return False
    return event.message.term > term or not isinstance(event.message, _IN_TERM)
