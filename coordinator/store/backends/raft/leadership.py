"""Tracks the Raft leader's view of the other members, and builds the messages that the leader sends to them. This
module does no I/O.

Heartbeats carry no entries and refer to a log position that the follower has already confirmed. If a heartbeat
overtakes a large entry, the follower therefore does not appear to have lost that entry.

Invariants:

- A member counts as having an entry only after it has confirmed the entry in the current term.
- Entries from older terms are committed only together with an entry from the current term.
- A read barrier is confirmed only when a majority has responded to a message that was sent after the barrier was
  requested.
"""

import enum
import operator
from collections import deque
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from coordinator.store.backends.raft import log, messages

APPEND_BYTES: Final = 1088 * 1024  # fits two entries of 512 KiB, which then share one sync on the follower
APPEND_ENTRIES: Final = 512
MAX_IN_FLIGHT: Final = 8  # limit on in-flight appends per follower, which bounds a slow follower's queue
WAITING_BYTES: Final = 32 * 1024  # a larger append gains little from being combined with others
STALLED_HEARTBEATS: Final = 20  # in-flight appends count as lost after this many unanswered heartbeats
CATCH_UP_PAUSE_S: Final = 30.0  # a slow disk or a restart can silence a follower for this long
ENTRY_MEMORY_BYTES: Final = 200  # an estimate of what an entry needs in addition to its data
FULL: Final = "its disk is full"
_DATA: Final = operator.attrgetter("data")
_IS_FULL: Final = operator.attrgetter("full")
_MATCH: Final = operator.attrgetter("match")
_ROUND: Final = operator.attrgetter("round")
_SyncTimes = tuple[tuple[str, messages.SyncTimes], ...]


class ReplicationMode(enum.Enum):
    PROBE = "probe"  # the follower's last index is unknown: probe for it, and send no entries
    STREAM = "stream"  # the follower's log matches: send entries without waiting for responses
    SNAPSHOT = "snapshot"  # the entries that the follower needs have been compacted


class Progress(msgspec.Struct):
    """The leader's view of one follower's replication progress."""

    next: int
    last_contact: float
    match: int = 0
    mode: ReplicationMode = ReplicationMode.PROBE
    in_flight: int = 0
    stalled_heartbeats: int = 0
    """The number of heartbeats since the member last made progress."""
    round: int = 0
    commit_sent: int = 0
    """The last commit index that was sent to the member."""
    lost_index: int = 0
    """If the member has reconnected without entries that it had acknowledged, the highest index that it had
    acknowledged. Otherwise 0.
    """
    loss_check_round: int = 0
    """If the follower seems to have lost acknowledged entries, the heartbeat round that was started to confirm the
    loss. Otherwise 0. Responses to earlier rounds may be stale, and do not count as confirmation.
    """
    conflict_index: int = 0
    """The index at which the follower's log conflicts with an entry that the leader has committed, or 0 if there is
    no conflict.
    """
    full: bool = False
    """Whether the member's last response reported a full disk."""
    snapshot_offset: int = -1
    snapshot_end: log.Position | None = None

    @property
    def disk_note(self) -> str:
        """Describe any problems with the follower's disk, for `tiercast store status`. Return an empty string if
        there are none.
        """
        notes = [FULL] if self.full else []
        if self.match < self.lost_index:
            notes.append("reconnected with an outdated disk, has no vote until it has caught up")
        return ", ".join(notes)


class _Barrier(msgspec.Struct, frozen=True):
    ticket: int
    round: int


class LeaderState:
    """The leader's state during one term."""

    def __init__(self, others: Sequence[str], raft_log: log.Log, term: int, now: float) -> None:
        self._log = raft_log
        self._term = term
        self._majority_size = (len(others) + 1) // 2 + 1
        self._persisted_index = 0
        self._round = 0
        self._confirmed_round = 0
        self._barriers: deque[_Barrier] = deque()
        """In the order of their rounds."""
        self._open_round = 0
        """The last round that was started with a heartbeat to every follower."""
        self._fastest: list[str] = []
        """The followers that were the first to confirm that round. The next heartbeat to every follower empties the
        list.
        """
        self._first_to_store: list[str] = []
        """The followers that were the first to store an entry after the last heartbeat, up to a majority. No commit
        needs the other followers, so their appends may wait.
        """
        self._heartbeat_index = 0
        self.others = {member: Progress(raft_log.last.index + 1, now) for member in others}
        self.members_with_summary: Collection[str] = ()
        """The members whose version understands the `LostEntriesNotice` message, which tells a member that it has lost
        entries.
        """

    def on_persisted(self, index: int) -> None:
        self._persisted_index = max(self._persisted_index, index)

    def commit(self) -> int:
        """Return the index up to which the leader may commit: the highest index that a majority has stored. Return
        0 if the entry at that index is not from the current term.
        """
        match_indexes = sorted([self._persisted_index, *map(_MATCH, self.others.values())])
        index = match_indexes[-self._majority_size]
        return index if self._log.term_at(index) == self._term else 0

    def has_quorum(self, since: float) -> bool:
        """Return whether a majority, including this member, has responded since the time `since`."""
        return 1 + sum(p.last_contact >= since for p in self.others.values()) >= self._majority_size

    def pick_transferee(self, preferred: str | None, excluded: Collection[str] = ()) -> str | None:
        """Choose the follower to hand leadership to, or return None if no follower is suitable.

        If `preferred` names a follower, that follower is chosen only if its log is complete and its disk is not full.
        If `preferred` is None, the choice is among the followers that are replicating normally. The longest log wins,
        and free disk space breaks a tie. The followers in `excluded` are never chosen.
        """
        streaming = {m: p for m, p in self.others.items() if p.mode is ReplicationMode.STREAM and m not in excluded}
        if preferred is not None:
            candidate = streaming.get(preferred)
            return preferred if candidate and candidate.match == self._log.last_index and not candidate.full else None
        return max(streaming, key=lambda m: (streaming[m].match, not streaming[m].full, m)) if streaming else None

    def pick_member_with_space(self, since: float, excluded: Collection[str] = ()) -> str | None:
        """Choose a follower to take over because the leader's disk is full. Return None if a handover would not
        help.

        A follower is usable if it has free space and has responded since the time `since`. A handover helps only if
        the usable followers form a majority of the group. The result is a usable follower with a complete log
        that is not in `excluded`.
        """
        with_space = {m: p for m, p in self.others.items() if p.last_contact >= since and not p.full}
        if len(with_space) < self._majority_size:
            return None
        return max((m for m in with_space if self.pick_transferee(m, excluded)), default=None)

    def is_quorum_disk_full(self, since: float, *, is_leader_full: bool) -> bool:
        """Return whether so many members have a full disk that no majority can store new entries. `is_leader_full` says
        whether the leader's own disk is full.
        """
        if not self.others or not (is_leader_full or any(map(_IS_FULL, self.others.values()))):
            return False
        with_space = (not is_leader_full) + sum(p.last_contact >= since and not p.full for p in self.others.values())
        return with_space < self._majority_size

    def is_receiving_snapshot(self, member: str, now: float) -> bool:
        """Return whether a follower needs a snapshot, and does not seem to be down."""
        progress = self.others[member]
        return progress.mode is ReplicationMode.SNAPSHOT and now - progress.last_contact < CATCH_UP_PAUSE_S

    def compaction_limit(self, since: float, index: int, catch_up_bytes: int = 0) -> int:
        """Return the index up to which the leader may compact its log. The result is at most `index`.

        The entries after a snapshot are kept while a follower that has responded since the time `since` receives it.
        Other entries that a follower lacks are kept if they fit into `catch_up_bytes`, unless the follower seems to be
        down. A follower is silent while it loads a snapshot, however long that takes.
        """
        limit = index
        for p in self.others.values():
            held = max(p.snapshot_end.index if p.snapshot_end else p.match, self._log.prev.index)
            if p.snapshot_end and p.last_contact >= since:
                limit = min(limit, held)
            elif held < limit and (p.snapshot_end or p.last_contact >= since - CATCH_UP_PAUSE_S):
                lacking_bytes = self._log.size_bytes(held + 1, index) + (index - held) * ENTRY_MEMORY_BYTES
                if lacking_bytes <= catch_up_bytes:
                    limit = held
        return limit

    def heartbeat(self, commit: int, sync_times: _SyncTimes = (), *, is_periodic: bool = True) -> list[messages.Output]:
        """Return a heartbeat message for every follower. If replication to a follower has stalled, also probe that
        follower's log again.
        """
        if self._barriers and self._round == self._confirmed_round:
            self._open_round = self._round = self._round + 1
        self._fastest, self._first_to_store, self._heartbeat_index = [], [], self._log.last_index
        outputs: list[messages.Output] = []
        for member, progress in self.others.items():
            if is_periodic or progress.mode is not ReplicationMode.SNAPSHOT:  # a chunk can outlast many reads
                progress.stalled_heartbeats += 1
            outputs.append(self._heartbeat_message(member, progress, commit, sync_times=sync_times))
            if progress.match < progress.lost_index:
                outputs.append(self._lost_entries_notice(member, progress))
            if progress.stalled_heartbeats > STALLED_HEARTBEATS:
                outputs += self.restart_replication(member, commit)
        return outputs

    def replicate(self, commit: int) -> list[messages.Output]:
        """Return the messages that send new entries to each follower, up to the limit on unacknowledged messages
        per follower.
        """
        outputs: list[messages.Output] = []
        last = self._log.last_index
        for member, progress in self.others.items():
            while (
                progress.next <= last and progress.mode is ReplicationMode.STREAM and progress.in_flight < MAX_IN_FLIGHT
            ):
                outputs += self._append_messages(member, progress, commit)
        return outputs

    def announce_commit(self, commit: int) -> list[messages.Output]:
        """Return messages that announce the new commit index to the followers. Followers that already know the
        index are skipped.

        A follower's clients may be waiting for the commit. Without these messages, they would have to wait for the
        next heartbeat.
        """
        outputs: list[messages.Output] = []
        for member, progress in self.others.items():
            if progress.match > progress.commit_sent < commit and progress.mode is ReplicationMode.STREAM:
                outputs.append(self._heartbeat_message(member, progress, commit, may_wait=True))
        return outputs

    def restart_replication(self, member: str, commit: int) -> list[messages.Output]:
        """Restart replication to a follower on the assumption that the messages in flight were lost. The leader
        probes the follower's log again or, during a snapshot transfer, resends the current chunk.
        """
        progress = self.others[member]
        progress.in_flight = progress.stalled_heartbeats = 0
        if progress.mode is ReplicationMode.SNAPSHOT:
            return [messages.SendChunk(member, self._term, max(progress.snapshot_offset, 0), progress.snapshot_end)]
        progress.mode = ReplicationMode.PROBE
        progress.next = (progress.conflict_index or max(progress.match, self._log.prev.index)) + 1
        return [self._heartbeat_message(member, progress, commit)]

    def on_log_summary(self, member: str, last: int, commit: int) -> list[messages.Output]:
        """Handle a follower's report that its log ends at the index `last`. If the follower had acknowledged later
        entries, it is treated as having lost them.
        """
        progress = self.others[member]
        progress.conflict_index = 0
        if last >= progress.match:
            return []
        return self._handle_lost_entries(member, progress, commit)

    def _handle_lost_entries(self, member: str, progress: Progress, commit: int) -> list[messages.Output]:
        """Handle a follower that has lost entries that it had acknowledged. The leader probes the follower's log,
        and tells the follower not to vote until it has caught up.
        """
        acknowledged, progress.match, progress.mode, progress.loss_check_round = (
            progress.match,
            0,
            ReplicationMode.PROBE,
            0,
        )
        if member not in self.members_with_summary:
            return self.restart_replication(member, commit)
        progress.lost_index = acknowledged
        return [self._lost_entries_notice(member, progress), *self.restart_replication(member, commit)]

    def record_conflict(self, member: str, index: int) -> None:
        """Record that a follower's log conflicts with a committed entry, and restart replication to the follower.
        `index` is the index of the conflict.

        The leader normally discovers a conflict from the follower's responses. That does not work here, because the
        leader ignores all responses from such a follower.
        """
        progress = self.others[member]
        progress.match, progress.conflict_index, progress.mode, progress.stalled_heartbeats = (
            0,
            index,
            ReplicationMode.PROBE,
            0,
        )
        progress.next = index + 1

    def _lost_entries_notice(self, member: str, progress: Progress) -> messages.Output:
        entry_term = self._log.past_term(progress.lost_index) or 0
        return messages.Send(
            member, messages.LostEntriesNotice(self._term, progress.lost_index, entry_term), early=True
        )

    def on_append_response(
        self, member: str, response: messages.AppendResponse, now: float, commit: int
    ) -> list[messages.Output]:
        """Update a follower's replication progress from its response to an `AppendEntries` message of the
        current term.
        """
        progress = self.others[member]
        progress.last_contact, progress.full = now, response.full
        progress.round = max(progress.round, response.round)
        if response.success and response.index > self._log.last_index:
            return []  # the follower's snapshot has entries that this log lacks, so no matching index is known
        if response.success:
            progress.loss_check_round = 0
            if response.index > progress.match:
                progress.match = response.index
                if response.index > self._heartbeat_index and member not in self._first_to_store:
                    self._first_to_store = [*self._first_to_store, member][: self._majority_size - 1]
                progress.stalled_heartbeats = 0
                progress.in_flight = max(progress.in_flight - 1, 0)
                if progress.match >= progress.next - 1:
                    progress.in_flight = 0
            progress.next = max(progress.next, progress.match + 1)
            if progress.match >= self._log.prev.index:
                progress.mode, progress.snapshot_offset, progress.snapshot_end = (
                    ReplicationMode.STREAM,
                    -1,
                    None,
                )
            elif progress.snapshot_end is not None and progress.snapshot_end.index <= progress.match:
                # The follower has the whole snapshot, but the log has grown beyond it. Send the next snapshot.
                progress.snapshot_offset, progress.snapshot_end = -1, None
                return [messages.SendChunk(member, self._term, 0, None)]
            return []
        if progress.mode is ReplicationMode.PROBE and 0 < progress.match == progress.next - 1:
            return self._verify_suspected_entry_loss(member, progress, response.round, commit)
        return self._handle_mismatch(member, progress, response.index, commit)

    def on_install_response(self, member: str, response: messages.InstallResponse, now: float) -> list[messages.Output]:
        """Handle a follower's acknowledgement of a snapshot chunk, and return the output that sends the next chunks.
        A duplicate acknowledgement is ignored.
        """
        progress = self.others[member]
        progress.last_contact = now
        if progress.mode is not ReplicationMode.SNAPSHOT:
            return []
        if (response.end, response.offset) == (progress.snapshot_end, progress.snapshot_offset):
            return []
        is_progress = response.offset > max(progress.snapshot_offset, 0)
        progress.snapshot_end, progress.snapshot_offset, progress.stalled_heartbeats = (
            response.end,
            response.offset,
            0,
        )
        return [messages.SendChunk(member, self._term, response.offset, response.end, is_progress)]

    def start_read_barrier(self, ticket: int, commit: int) -> list[messages.Output]:
        """Start a read barrier, which confirms with a round of heartbeats that this member is still the leader. If
        a round is already in progress, the barrier waits for the next round, which serves all waiting barriers.
        """
        idle = self._round == self._confirmed_round
        self._barriers.append(_Barrier(ticket, self._round + 1))
        return self._start_round(commit) if idle and self.others else []

    def _start_round(self, commit: int) -> list[messages.Output]:
        """Start a round of heartbeats for the waiting barriers.

        The first round after each periodic heartbeat goes to every follower. Further rounds go only to the followers
        that responded first, which form a majority with the leader, unless one of them may be waiting for its disk. If
        such a follower fails, the next periodic heartbeat carries the round to the others.
        """
        last, others = self._log.last_index, self.others
        idle = [member for member in self._fastest if others[member].match == last]
        if len(idle) < self._majority_size - 1:
            return self.heartbeat(commit, is_periodic=False)
        self._round += 1
        return [self._heartbeat_message(member, others[member], commit) for member in idle]

    def complete_read_barriers(self, commit: int) -> list[messages.Output]:
        """Complete the read barriers for which a majority has confirmed this member's leadership. If other barriers
        are still waiting, start the next round of heartbeats.
        """
        if not self._barriers:
            return []
        if self._log.term_at(commit) != self._term:
            # entries that earlier leaders acknowledged may be after `commit` until an entry of this term is committed
            return []
        if self.others:
            acknowledged_rounds = sorted(map(_ROUND, self.others.values()), reverse=True)
            self._confirmed_round = max(self._confirmed_round, acknowledged_rounds[self._majority_size - 2])
        else:
            self._confirmed_round = self._round = self._round + 1
        outputs: list[messages.Output] = []
        while self._barriers and self._barriers[0].round <= self._confirmed_round:
            outputs.append(messages.ReadReady(self._barriers.popleft().ticket, commit))
        if outputs and self._confirmed_round == self._open_round:
            self._fastest = [member for member, progress in self.others.items() if progress.round >= self._open_round]
        if self._barriers and self._round == self._confirmed_round:
            outputs += self._start_round(commit)
        return outputs

    def decline_read_barriers(self) -> list[messages.Output]:
        """Decline the pending read barriers, because this member is no longer the leader."""
        return [messages.Declined(barrier.ticket) for barrier in self._barriers]

    def _verify_suspected_entry_loss(
        self, member: str, progress: Progress, heartbeat_round: int, commit: int
    ) -> list[messages.Output]:
        """Check whether a follower has really lost acknowledged entries, as its response suggests.

        The response may be stale, so the leader first sends a new heartbeat. The loss is confirmed only if the
        follower reports it again, in response to that heartbeat or a later one.
        """
        if not progress.loss_check_round:
            self._round += 1
            progress.loss_check_round = self._round
            return [self._heartbeat_message(member, progress, commit)]
        return (
            self._handle_lost_entries(member, progress, commit) if heartbeat_round >= progress.loss_check_round else []
        )

    def _handle_mismatch(self, member: str, progress: Progress, index: int, commit: int) -> list[messages.Output]:
        """Handle a follower that rejected an `AppendEntries` because its log is shorter than the leader's log or
        differs from it. The leader retries from `index`, where the two logs may match.
        """
        if progress.mode is ReplicationMode.SNAPSHOT and index < self._log.prev.index:
            return []
        progress.next = max(progress.match + 1, min(index + 1, progress.next))
        progress.in_flight = progress.stalled_heartbeats = 0
        if progress.next <= self._log.prev.index:
            progress.mode, progress.snapshot_offset = ReplicationMode.SNAPSHOT, -1
            return [messages.SendChunk(member, self._term, 0, None)]
        progress.mode = ReplicationMode.PROBE
        return [self._heartbeat_message(member, progress, commit)]

    def _heartbeat_message(
        self, member: str, progress: Progress, commit: int, *, may_wait: bool = False, sync_times: _SyncTimes = ()
    ) -> messages.Output:
        prev_index = progress.match if progress.mode is ReplicationMode.STREAM else progress.next - 1
        if progress.mode is ReplicationMode.SNAPSHOT:
            prev_index = self._log.prev.index
        term = self._log.past_term(prev_index) if progress.conflict_index else self._log.term_at(prev_index)
        prev = self._log.prev if term is None else log.Position(prev_index, term)
        progress.commit_sent = min(commit, prev.index)
        return messages.Send(
            member,
            messages.AppendEntries(self._term, prev, (), commit, self._round, sync_times),
            early=True,
            may_wait=may_wait,
        )

    def _append_messages(self, member: str, progress: Progress, commit: int) -> list[messages.Output]:
        prev_term = self._log.term_at(progress.next - 1)
        if prev_term is None:
            progress.mode, progress.snapshot_offset, progress.snapshot_end = (
                ReplicationMode.SNAPSHOT,
                -1,
                None,
            )
            return [messages.SendChunk(member, self._term, 0, None)]
        entries = self._log.batch(progress.next, APPEND_BYTES, APPEND_ENTRIES)
        prev = log.Position(progress.next - 1, prev_term)
        size_bytes = sum(map(len, map(_DATA, entries)))
        # A large entry counts as many small appends, which limits the bytes that are pending.
        progress.in_flight += 1 + size_bytes // APPEND_BYTES
        progress.next = entries[-1].index + 1
        progress.commit_sent = max(progress.commit_sent, min(commit, progress.next - 1))
        message = messages.AppendEntries(self._term, prev, entries, commit, self._round)
        is_spare = len(self._first_to_store) == self._majority_size - 1 and member not in self._first_to_store
        return [messages.Send(member, message, early=True, may_wait=is_spare and size_bytes <= WAITING_BYTES)]
