"""Implements Raft for one member as a pure state machine: elections with pre-vote, log replication, and read
barriers (Raft's ReadIndex).

The state machine uses no clock, I/O or randomness, so the caller provides the time and `jitter`. The `messages`
module describes the inputs and outputs. The member's journal lists the group's members, which never change while
the group runs.

The simulation checks these invariants:

- There is at most one leader per term, and a leader never rewrites its own log.
- Two logs that agree at one position agree on everything before that position.
- A committed entry is in the log of every later leader, and is never truncated.

These invariants assume that disks keep what they acknowledged. If a disk was restored to an older state, its member
neither votes nor stands for election until it has caught up. A member also never discards an entry that it knows to
be committed, whichever member is the leader.

An emptied member has also forgotten its term and its vote. It ignores every message until each other member has
reported its term, and then continues in the highest of those terms, with its vote spent. A majority of reports would
not be enough, because any other member may be a candidate that still counts a vote from the lost disk.
"""

import enum
import operator
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from coordinator.store.backends.raft import disk_speed, leadership, log, messages

HEARTBEAT_S: Final = 0.15
# Election timeout (five heartbeats): how long a member waits without a leader before it starts an election.
ELECTION_S: Final = 0.75
QUORUM_S: Final = 1.5  # a leader steps down if no majority has responded for this long
STALLED_S: Final = 1.5  # a leader hands over if one sync runs for this long while its followers keep responding
# The syncs that can delay a response: the sender's running and next one, and the receiver's running one.
RESPONSE_SYNCS: Final = 3
MAX_TERM_STEP: Final = 1000
# Extra election timeouts for a member that should lead only if no other member can, so that others campaign first.
FULL_DISK_TIMEOUTS: Final = 2.0
_POSITION: Final = operator.attrgetter("position")


class RaftState(enum.Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"  # requests pre-votes without incrementing the term
    CANDIDATE = "candidate"
    LEADER = "leader"


class Core:
    """The Raft state machine of one member of a group with fixed membership."""

    def __init__(
        self,
        member: str,
        members: Sequence[str],
        raft_log: log.Log,
        hard_state: tuple[int, str | None],
        jitter: Callable[[], float],
    ) -> None:
        """Create the Raft state machine for one member. `raft_log` is the member's log, and `hard_state` is the pair
        (term, vote) from its disk. `jitter` returns random numbers in [0, 1) for the election timeouts.
        """
        assert member in members, "the member must be listed in its own group"
        self.member = member
        self._others = tuple(other for other in members if other != member)
        self._majority = len(members) // 2 + 1
        self.log = raft_log
        self.term, self._voted_for = hard_state
        self._jitter = jitter
        self.raft_state = RaftState.FOLLOWER
        self.leader: str | None = None
        self.commit = raft_log.prev.index
        self.persisted_commit = raft_log.prev.index
        """The commit index recorded on disk. The caller sets it before `start`."""
        self.may_vote = True
        """Whether the member may vote. It is False while it catches up after losing entries. The caller sets it
        before `start`.
        """
        self.lost_position: log.Position | None = None
        """The position that this member's log had reached before it lost entries. While the member is catching
        up, it may still vote for a candidate whose log reaches that position.
        """
        self.full = False
        """Whether this member's disk is full. A member with a full disk is the leader only if no other member can
        lead.
        """
        self.defers_elections = False
        """Whether the others should campaign first, because this member will restart. The caller sets it before
        `start`.
        """
        self.diverged: tuple[str, ...] = ()
        """The members whose contents differ from those of a majority. They vote and replicate as usual."""
        self.members_with_summary: set[str] = set()
        """The members that sent a summary of their log (`LogSummary`) when they connected."""
        self.conflicting_members: dict[str, log.Position] = {}
        """The members whose log conflicts with an entry that this member has committed, each with the position of
        the conflict. Messages from these members are ignored.
        """
        self.leader_state: leadership.LeaderState | None = None
        self.speeds = disk_speed.DiskSpeeds(member, self._majority)
        self._votes_granted: dict[str, float] = {}
        """The members that have granted their vote or pre-vote, each with the sync time that it has reported."""
        self._reported_terms: dict[str, int] = {}
        self._last_leader_contact = float("-inf")
        self.deadline = float("-inf") if not self._others else float("inf")
        """The time at which the next `Tick` is due. The first `Tick` starts the timers."""

    def start(self, now: float) -> None:
        """Start the election timer."""
        if self.defers_elections:
            self._reset_election_timer(now)
        elif self._others:
            # The first election timeout is shorter than later ones. If there is a leader, its followers reject the
            # pre-vote. Otherwise, the group elects a leader without delay.
            self.deadline = now + HEARTBEAT_S * (2 + 2 * self._jitter())

    def handle(self, given: messages.Input, now: float) -> tuple[messages.Output, ...]:
        """Pass one input to the Raft state machine, and return the outputs that the caller must carry out."""
        return tuple(_HANDLERS[type(given)](self, given, now))  # a renamed parameter would need a slow wrapper

    @property
    def awaited_members(self) -> tuple[str, ...]:
        """Return the members whose terms an emptied member still needs. For any other member, there are none."""
        if self.may_vote or self.term or self._voted_for is not None:
            return ()
        return tuple(other for other in self._others if other not in self._reported_terms)

    # Time.

    def _on_tick(self, event: messages.Tick, now: float) -> list[messages.Output]:
        if now < self.deadline:
            return []
        if self.leader_state is None:
            return self._start_pre_vote(now)
        own_s = max(min(event.running_s, disk_speed.MAX_SYNC_S), self.speeds.longest_s(self.member))
        quorum_s = QUORUM_S + max(self.response_delay_s, own_s)  # the other disks may have become as slow
        if not self.leader_state.has_quorum(now - quorum_s):
            return self._become_follower(self.term, None, now)
        for member, progress in self.leader_state.others.items():
            if now - progress.last_contact > quorum_s + RESPONSE_SYNCS * self.speeds.longest_s(member):
                self.speeds.others.pop(member, None)
        self.deadline = now + HEARTBEAT_S if self._others else float("inf")
        heartbeats = self.leader_state.heartbeat(self.commit, tuple(self.speeds.known.items()))
        handover = self._step_down_if_slow(self.leader_state, event.running_s, now)
        return [*heartbeats, *(handover or self._transfer_leadership_if_disk_full(now))]

    @property
    def _campaigns_last(self) -> bool:
        is_outpaced = self.speeds.slow_since is not None and self.speeds.is_outpaced(self.member)
        return self.full or self.defers_elections or is_outpaced or self.member in self.diverged

    def _reset_election_timer(self, now: float) -> None:
        extra_timeouts = FULL_DISK_TIMEOUTS if self._campaigns_last else 0.0
        self.deadline = now + ELECTION_S * (1 + self._jitter() + extra_timeouts)

    # Slow disks.

    def record_sync(self, duration_s: float, now: float) -> None:
        """Record the duration of a sync that has just ended. During an election, the other members get as much time
        for their syncs.
        """
        self.speeds.record_sync(duration_s, now)
        if self.leader is None:
            self.deadline += (1 + RESPONSE_SYNCS) * min(duration_s, disk_speed.MAX_SYNC_S)

    def record_arrival(self, event: messages.Received, now: float) -> None:
        """Note a message that must wait for the running sync. It already shows that its sender is responding, and how
        fast the other disks are.
        """
        sender, message = event.sender, event.message
        if message.term != self.term or sender not in self._others or sender in self.conflicting_members:
            return
        if type(message) is messages.AppendEntries and message.sync_times:
            self._learn_sync_times(message)
        elif type(message) is messages.AppendResponse and self.leader_state is not None:
            self.leader_state.others[sender].last_contact = now
            if message.sync_times is not None:
                self.speeds.others[sender] = message.sync_times

    def _learn_sync_times(self, heartbeat: messages.AppendEntries) -> None:
        self.speeds.others = {member: times for member, times in heartbeat.sync_times if member in self._others}

    def with_current_times(self, output: messages.Send) -> messages.Send:
        """Add the time of a slow sync to a response that has waited for it."""
        if type(output.message) is not messages.AppendResponse or not self.speeds.has_recent_slow_sync:
            return output
        return messages.Send(output.to, msgspec.structs.replace(output.message, sync_times=self.speeds.own))

    @property
    def response_delay_s(self) -> float:
        """Return by how much the disks of a majority can delay their responses to the leader."""
        return RESPONSE_SYNCS * self.speeds.followers_sync_s

    def _step_down_if_slow(
        self, leader_state: leadership.LeaderState, running_s: float, now: float
    ) -> list[messages.Output]:
        """Hand leadership to a member with a much faster disk. No output needs the disk, which may be in a sync."""
        if is_stalled := running_s >= STALLED_S:
            responding = (m for m, progress in leader_state.others.items() if now - progress.last_contact < ELECTION_S)
            faster = [m for m in responding if disk_speed.OUTPACED_RATIO * self.speeds.longest_s(m) < running_s]
        else:
            faster = [m for m in self.speeds.faster_majority(self.member) if not leader_state.others[m].full]
        if not faster or len(faster) + is_stalled < self._majority:
            return []
        successor = leader_state.pick_transferee(None, set(self._others).difference(faster).union(self.diverged))
        if successor is None:
            return self._become_follower(self.term, None, now) if is_stalled else []
        return self._step_down_for(successor, now)

    def _step_down_for(self, successor: str, now: float) -> list[messages.Output]:
        """Hand over and step down at once, because each further entry could make the successor's log too short to
        win.
        """
        order = messages.Send(successor, messages.TimeoutNow(self.term), early=True)
        return [order, *self._become_follower(self.term, None, now)]

    # Diverged members.

    def _on_contents_compared(self, event: messages.ContentsCompared, now: float) -> list[messages.Output]:
        """Record the diverged members. A diverged leader makes one attempt to hand over, so a successor that cannot win
        costs only one election for each comparison.
        """
        self.diverged = event.diverged
        if self.leader_state is None or self.member not in self.diverged:
            return []
        unfit = {
            member
            for member, progress in self.leader_state.others.items()
            if progress.full or progress.match < self.commit or now - progress.last_contact >= ELECTION_S
        }
        successor = self.leader_state.pick_transferee(None, unfit.union(self.diverged))
        return [] if successor is None else self._step_down_for(successor, now)

    # Full disks.

    def _on_disk_space(self, event: messages.DiskSpaceChanged, now: float) -> list[messages.Output]:
        self.full = event.full
        return self._transfer_leadership_if_disk_full(now)

    def _transfer_leadership_if_disk_full(self, now: float) -> list[messages.Output]:
        """Hand leadership to a member with free space if this leader's disk is full."""
        transferee = self.pick_transferee(now)
        return [] if transferee is None else [messages.Send(transferee, messages.TimeoutNow(self.term))]

    def pick_transferee(self, now: float) -> str | None:
        """Return the member that should take over leadership because this leader's disk is full, or None."""
        return (
            self.leader_state.pick_member_with_space(now - QUORUM_S, self.diverged)
            if self.leader_state is not None and self.full
            else None
        )

    def is_quorum_disk_full(self, now: float) -> bool:
        """Return whether this member is the leader and cannot commit anything because too many members have a full
        disk.
        """
        return self.leader_state is not None and self.leader_state.is_quorum_disk_full(
            now - QUORUM_S, is_leader_full=self.full
        )

    # Elections.

    def _start_pre_vote(self, now: float) -> list[messages.Output]:
        if not self.may_vote:
            self._reset_election_timer(now)
            return self._set_leader(None)
        self._votes_granted = {self.member: 0.0}
        outputs = self._set_leader(None)
        if not self._others:
            return outputs + self._campaign(now)
        self.raft_state = RaftState.PRE_CANDIDATE
        self._reset_election_timer(now)
        request = messages.VoteRequest(self.term + 1, self.log.last, pre=True)
        return outputs + [messages.Send(other, request) for other in self._others]

    def _campaign(self, now: float, *, is_transfer: bool = False) -> list[messages.Output]:
        self.raft_state = RaftState.CANDIDATE
        # The term grows by a random step. Two groups that started from copies of the same disks must not use the same
        # term number, or their different logs would appear to match.
        self.term, self._voted_for = self.term + 1 + int(self._jitter() * 1e6) % MAX_TERM_STEP, self.member
        self._reset_election_timer(now)
        if not is_transfer:
            self.deadline += RESPONSE_SYNCS * max(self._votes_granted.values())
        self._votes_granted = {self.member: 0.0}
        outputs: list[messages.Output] = [messages.Persist(self.term, self._voted_for)]
        if not self._others:
            return outputs + self._become_leader(now)
        request = messages.VoteRequest(self.term, self.log.last, is_transfer=is_transfer)
        return outputs + [messages.Send(other, request) for other in self._others]

    def _on_timeout_now(self, sender: str, message: messages.TimeoutNow, now: float) -> list[messages.Output]:
        outputs = self._accept_leader(sender, message.term, now)
        if outputs is None:
            return []
        if not self.may_vote:
            return outputs
        return [*outputs, *self._set_leader(None), *self._campaign(now, is_transfer=True)]

    def _become_leader(self, now: float) -> list[messages.Output]:
        self.raft_state, self.leader = RaftState.LEADER, self.member
        self.leader_state = leadership.LeaderState(self._others, self.log, self.term, now)
        self.leader_state.members_with_summary = self.members_with_summary
        self.speeds.others.clear()
        for member, conflict in self.conflicting_members.items():
            self.leader_state.record_conflict(member, conflict.index)
        self.deadline = now + HEARTBEAT_S if self._others else float("inf")
        # A leader commits only entries of its own term by counting replicas, and reads wait for such an entry.
        noop = log.Entry(self.log.last_index + 1, self.term, log.NOOP, b"")
        heartbeats = self.leader_state.heartbeat(self.commit)
        self.log.append((noop,))
        persist = messages.Persist(self.term, self._voted_for, entries=(noop,))
        return [messages.LeaderChanged(self.term, self.leader, leading=True), persist, *heartbeats]

    def _on_vote_request(self, sender: str, request: messages.VoteRequest, now: float) -> list[messages.Output]:
        if request.term > self.term and self._has_live_leader(now) and not request.is_transfer:
            return []  # a reconnecting member must not disrupt a leader that still reaches the others
        is_up_to_date = (request.last.term, request.last.index) >= (self.log.last.term, self.log.last_index)
        covers_lost_entries = self.lost_position is not None and (request.last.term, request.last.index) >= (
            self.lost_position.term,
            self.lost_position.index,
        )
        is_up_to_date = is_up_to_date and (self.may_vote or covers_lost_entries)
        if request.pre:
            granted = request.term > self.term and is_up_to_date
            is_ready = self.raft_state is RaftState.FOLLOWER and not self._campaigns_last
            if is_ready and request.term > self.term and not granted:
                self.deadline = now  # the leader is gone for both members, and only this one has all of its entries
            term, sync_s = request.term if granted else self.term, self.speeds.longest_s(self.member)
            response = messages.VoteResponse(term, granted, pre=True, sync_s=sync_s)
            return [messages.Send(sender, response)]
        outputs = self._become_follower(request.term, None, now) if request.term > self.term else []
        granted = (
            request.term == self.term
            and is_up_to_date
            and self._voted_for in (None, sender)
            and self.leader_state is None
        )
        if granted and self._voted_for is None:
            self._voted_for = sender
            outputs.append(messages.Persist(self.term, self._voted_for))
        if granted:
            self._reset_election_timer(now)
        return [*outputs, messages.Send(sender, messages.VoteResponse(self.term, granted))]

    def _has_live_leader(self, now: float) -> bool:
        return self.leader_state is not None or (
            self.leader is not None and now < self._last_leader_contact + ELECTION_S
        )

    def _on_vote_response(self, sender: str, response: messages.VoteResponse, now: float) -> list[messages.Output]:
        if not response.granted and response.term > self.term:
            return self._become_follower(response.term, None, now)
        is_expected = (
            self.raft_state is RaftState.PRE_CANDIDATE and response.pre and response.term == self.term + 1
        ) or (self.raft_state is RaftState.CANDIDATE and not response.pre and response.term == self.term)
        if not (is_expected and response.granted):
            return []
        self._votes_granted[sender] = min(disk_speed.MAX_SYNC_S, response.sync_s)
        if len(self._votes_granted) < self._majority:
            return []
        return self._campaign(now) if response.pre else self._become_leader(now)

    def _become_follower(self, term: int, leader: str | None, now: float) -> list[messages.Output]:
        """Become or remain a follower of `leader` in `term`."""
        outputs: list[messages.Output] = self.leader_state.decline_read_barriers() if self.leader_state else []
        if term > self.term:
            self.term, self._voted_for = term, None
            outputs.append(messages.Persist(self.term, self._voted_for))
        self.leader_state = None
        self.raft_state = RaftState.FOLLOWER
        self._reset_election_timer(now)
        return outputs + self._set_leader(leader)

    def _set_leader(self, leader: str | None) -> list[messages.Output]:
        changed = leader != self.leader
        self.leader = leader
        return [messages.LeaderChanged(self.term, leader, leading=False)] if changed else []

    # Follower.

    def _on_message(self, event: messages.Received, now: float) -> list[messages.Output]:
        if event.sender not in self._others or event.sender in self.conflicting_members:
            return []
        if not self.may_vote and self.awaited_members:
            return []
        return _MESSAGES[type(event.message)](self, event.sender, event.message, now)

    def _accept_leader(self, sender: str, term: int, now: float) -> list[messages.Output] | None:
        """Accept the sender as the leader of `term`, and return the resulting outputs. If this member knows a newer
        term, reject the sender and return None.
        """
        if term < self.term:
            return None
        assert not (term == self.term and self.leader_state), "a term must not have two leaders"
        self._last_leader_contact = now
        if term == self.term and self.leader == sender and self.raft_state is RaftState.FOLLOWER:
            self._reset_election_timer(now)
            return []
        return self._become_follower(term, sender, now)

    def _on_append_entries(self, sender: str, message: messages.AppendEntries, now: float) -> list[messages.Output]:
        outputs = self._accept_leader(sender, message.term, now)
        if outputs is None:
            return [self._append_response(sender, success=False)]
        if message.sync_times:
            self._learn_sync_times(message)
        prev, entries = message.prev, message.entries
        if self._conflicts_with_committed(sender, prev, entries):
            return outputs  # no response, so the sender sends nothing more and the log is not truncated
        if prev.index < self.log.prev.index:
            # Everything in a snapshot is committed, so the leader's log has the same entries.
            entries = entries[self.log.prev.index - prev.index :]
            prev = self.log.prev
        if self.log.term_at(prev.index) != prev.term:
            index = min(self.log.last_index, max(prev.index - 1, 0))
            if self.log.term_at(prev.index) is not None:
                index = self.commit
            return [*outputs, self._append_response(sender, index, message.round, success=False)]
        outputs += self._append_entries(entries)
        last = prev.index + len(entries)
        # The leader waits for the response, so it goes out before this member applies entries.
        return [
            *outputs,
            self._append_response(sender, last, message.round),
            *self._commit_to(min(message.commit, last)),
        ]

    def _append_response(
        self, sender: str, index: int = 0, heartbeat_round: int = 0, *, success: bool = True
    ) -> messages.Output:
        response = messages.AppendResponse(self.term, success, index, heartbeat_round, self.full, self.speeds.own)
        return messages.Send(sender, response)

    def _conflicts_with_committed(self, sender: str, prev: log.Position, entries: Sequence[log.Entry]) -> bool:
        """Return whether the sender's log conflicts with an entry that this member knows to be committed. If there
        is a conflict, the sender's messages are ignored from now on.
        """
        known_commit = self._known_commit_index
        if prev.index > known_commit:
            return False
        for position in (prev, *map(_POSITION, entries[: known_commit - prev.index])):
            if self.log.past_term(position.index) not in (None, position.term):
                self.conflicting_members[sender] = position
                return True
        return False

    @property
    def _known_commit_index(self) -> int:
        """Return the highest index that this member knows to be committed."""
        return min(max(self.commit, self.persisted_commit), self.log.last_index)

    def _is_conflicting(self, position: log.Position) -> bool:
        local_term = self.log.past_term(position.index)
        return position.index <= self._known_commit_index and local_term is not None and local_term != position.term

    @property
    def is_isolated(self) -> bool:
        """Return whether this member is isolated because other members have lost committed entries.

        This member still has those entries, so it ignores the members that lost them. If the current leader also
        has the entries, this member does not count as isolated.
        """
        return bool(self.conflicting_members) and (self.leader is None or self.leader in self.conflicting_members)

    def is_missing(self, committed: log.Position) -> bool:
        """Return whether a committed entry is missing from this member's log. `committed` is the entry's position,
        as reported by another source. For a very old entry, the log no longer remembers the term, and the result is
        False.

        A result of True does not prove data loss, because this member may just be behind. To prove that the Raft
        group has lost the entry, the caller must follow this order:

        - First, learn the entry's position.
        - Next, complete a new read barrier.
        - Finally, call this method.
        """
        local_term = self.log.past_term(committed.index)
        return committed.index > self.commit or (local_term is not None and local_term != committed.term)

    def log_summary(self) -> messages.LogSummary:
        """Return the summary of this member's log that is sent to each peer on connecting: the term, the last index
        and the last committed position.
        """
        term = self.log.term_at(self._known_commit_index)
        committed = self.log.prev if term is None else log.Position(self._known_commit_index, term)
        return messages.LogSummary(self.term, self.log.last_index, committed)

    def _on_lost_entries(self, sender: str, message: messages.LostEntriesNotice, now: float) -> list[messages.Output]:
        outputs = self._accept_leader(sender, message.term, now)
        has_entry = (
            self.log.past_term(message.index) == message.entry_term
            if message.entry_term
            else self.log.last_index >= message.index
        )
        if outputs is None or not self.may_vote or has_entry:
            return outputs or []
        self.may_vote, self.lost_position = False, log.Position(message.index, message.term)
        return [*outputs, messages.CatchUp()]

    def _on_caught_up(self, _event: messages.CaughtUp, _now: float) -> list[messages.Output]:
        self.may_vote = True
        return []

    def _append_entries(self, entries: Sequence[log.Entry]) -> list[messages.Output]:
        """Append the leader's entries to the local log, and skip the entries that are already there.

        An old message may be delivered twice, and must not remove newer entries. The log is therefore truncated
        only at a conflict: an index at which the received entry and the local entry have different terms.
        """
        first_new = 0
        for entry in entries:
            if self.log.term_at(entry.index) != entry.term:
                break
            first_new += 1
        added = tuple(entries[first_new:])
        if not added:
            return []
        cut = None
        if added[0].index <= self.log.last_index:
            assert added[0].index > self.commit, "a committed entry is never truncated"
            self.log.truncate_from(added[0].index)
            cut = self.log.last
        self.log.append(added)
        return [messages.Persist(self.term, self._voted_for, cut, added)]

    def _on_install_snapshot(self, sender: str, chunk: messages.InstallSnapshot, now: float) -> list[messages.Output]:
        outputs = self._accept_leader(sender, chunk.term, now)
        if outputs is None:
            return [self._append_response(sender, success=False)]
        if chunk.end.index <= max(self.commit, self.persisted_commit) and self._conflicts_with_committed(
            sender, chunk.end, ()
        ):
            return outputs
        if chunk.end.index <= self.commit:
            return [*outputs, self._append_response(sender, chunk.end.index)]
        return [*outputs, messages.SaveChunk(sender, chunk)]

    def would_discard_committed(self, sender: str, end: log.Position, terms: Sequence[log.Position]) -> bool:
        """Return whether a leader's snapshot conflicts with this member's committed entries. Installing such a
        snapshot would discard a committed entry, so this member rejects the snapshot and ignores that leader.
        """
        index = min(self._known_commit_index, end.index)
        term = log.term_at_index(terms, index)
        return term is not None and self._conflicts_with_committed(sender, log.Position(index, term), ())

    def _on_snapshot_installed(self, event: messages.SnapshotInstalled, _now: float) -> list[messages.Output]:
        assert event.end.index > self.commit, "an installed snapshot must be ahead of the commit index"
        self.log.replace(event.end, event.terms)
        self.commit = event.end.index
        if self.leader != event.leader:
            return []
        return [self._append_response(event.leader, self.commit)]

    def _commit_to(self, index: int) -> list[messages.Output]:
        if index <= self.commit:
            return []
        entries = self.log.between(self.commit + 1, index)
        self.commit = index
        return [messages.Commit(entries)]

    # Leader.

    def _on_propose(self, event: messages.Propose, _now: float) -> list[messages.Output]:
        if self.leader_state is None:
            return [messages.Declined(ticket) for ticket, _data in event.items]
        term, entries, accepted = self.term, [], []
        for index, (ticket, data) in enumerate(event.items, self.log.last_index + 1):
            entries.append(log.Entry(index, term, log.COMMAND, data))
            accepted.append(messages.Accepted(ticket, log.Position(index, term)))
        self.log.append(entries)
        persist = messages.Persist(term, self._voted_for, entries=tuple(entries))
        return [persist, *accepted, *self.leader_state.replicate(self.commit)]

    def _on_read(self, event: messages.Read, _now: float) -> list[messages.Output]:
        if self.leader_state is None:
            return [messages.Declined(event.ticket)]
        return [
            *self.leader_state.start_read_barrier(event.ticket, self.commit),
            *self.leader_state.complete_read_barriers(self.commit),
        ]

    def _on_persisted(self, event: messages.Persisted, _now: float) -> list[messages.Output]:
        if self.leader_state is None or self.log.term_at(event.position.index) != event.position.term:
            return []
        self.leader_state.on_persisted(event.position.index)
        return [*self._advance_commit(self.leader_state), *self.leader_state.announce_commit(self.commit)]

    def _on_append_response(self, sender: str, response: messages.AppendResponse, now: float) -> list[messages.Output]:
        if response.term > self.term:
            return self._become_follower(response.term, None, now)
        if self.leader_state is None or response.term < self.term:
            return []
        if response.sync_times is not None:
            self.speeds.others[sender] = response.sync_times
        outputs = self.leader_state.on_append_response(sender, response, now, self.commit)
        if response.index > self.commit:
            outputs += self._commit_to(self.leader_state.commit())
        outputs += self.leader_state.complete_read_barriers(self.commit)
        return [
            *outputs,
            *self.leader_state.replicate(self.commit),
            *self.leader_state.announce_commit(self.commit),
        ]

    def _on_install_response(
        self, sender: str, response: messages.InstallResponse, now: float
    ) -> list[messages.Output]:
        if response.term > self.term:
            return self._become_follower(response.term, None, now)
        if self.leader_state is None or response.term < self.term:
            return []
        return self.leader_state.on_install_response(sender, response, now)

    def _on_transfer_leadership(self, event: messages.TransferLeadership, _now: float) -> list[messages.Output]:
        unfit = {*filter(self.speeds.is_outpaced, self._others), *self.diverged}
        transferee = None if self.leader_state is None else self.leader_state.pick_transferee(event.to, unfit)
        return [] if transferee is None else [messages.Send(transferee, messages.TimeoutNow(self.term))]

    def _advance_commit(self, leader_state: leadership.LeaderState) -> list[messages.Output]:
        outputs = self._commit_to(leader_state.commit())
        return [*outputs, *leader_state.complete_read_barriers(self.commit)]

    def _on_reconnected(self, event: messages.Reconnected, _now: float) -> list[messages.Output]:
        if self.raft_state is RaftState.PRE_CANDIDATE:  # the member may complete a majority
            return [messages.Send(event.member, messages.VoteRequest(self.term + 1, self.log.last, pre=True))]
        if self.leader_state is None or event.member not in self.leader_state.others:
            return []
        return self.leader_state.restart_replication(event.member, self.commit)

    def _on_log_summary(self, event: messages.LogSummaryReceived, _now: float) -> list[messages.Output]:
        peer_commit, before = event.summary.committed, self.conflicting_members.get(event.member)
        self.members_with_summary.add(event.member)
        if self.awaited_members:
            return self._learn_term(event.member, event.summary.term)
        if self._is_conflicting(peer_commit):
            self.conflicting_members[event.member] = peer_commit
        elif before and (peer_commit.index < before.index or not self.is_missing(peer_commit)):
            # The peer has discarded its conflicting entries, or its log matches this one again.
            del self.conflicting_members[event.member]
        if self.leader_state is None or event.member not in self.leader_state.others:
            return []
        if event.member in self.conflicting_members:
            self.leader_state.record_conflict(event.member, self.conflicting_members[event.member].index)
            return []
        if event.summary.term > self.term:
            return []
        return self.leader_state.on_log_summary(event.member, event.summary.last, self.commit)

    def _learn_term(self, member: str, term: int) -> list[messages.Output]:
        self._reported_terms[member] = max(term, self._reported_terms.get(member, 0))
        if self.awaited_members:
            return []
        self.term, self._voted_for = max(self._reported_terms.values()), self.member
        return [messages.Persist(self.term, self._voted_for)]

    def _on_snapshotted(self, event: messages.Snapshotted, now: float) -> list[messages.Output]:
        assert event.compact_index <= self.commit, "a snapshot contains only committed entries"
        compact_index = (
            event.compact_index
            if self.leader_state is None
            else self.leader_state.compaction_limit(now - QUORUM_S, event.compact_index, event.catch_up_bytes)
        )
        self.log.compact(max(compact_index, self.log.prev.index))
        return []


_HANDLERS: Final[Mapping[type[messages.Input], Callable[[Core, Any, float], list[messages.Output]]]] = {
    messages.Tick: Core._on_tick,  # noqa: SLF001 the class's own table
    messages.Received: Core._on_message,  # noqa: SLF001
    messages.Propose: Core._on_propose,  # noqa: SLF001
    messages.Read: Core._on_read,  # noqa: SLF001
    messages.Persisted: Core._on_persisted,  # noqa: SLF001
    messages.Snapshotted: Core._on_snapshotted,  # noqa: SLF001
    messages.SnapshotInstalled: Core._on_snapshot_installed,  # noqa: SLF001
    messages.Reconnected: Core._on_reconnected,  # noqa: SLF001
    messages.TransferLeadership: Core._on_transfer_leadership,  # noqa: SLF001
    messages.LogSummaryReceived: Core._on_log_summary,  # noqa: SLF001
    messages.CaughtUp: Core._on_caught_up,  # noqa: SLF001
    messages.DiskSpaceChanged: Core._on_disk_space,  # noqa: SLF001
    messages.ContentsCompared: Core._on_contents_compared,  # noqa: SLF001
}

_MESSAGES: Final[Mapping[type[messages.Message], Callable[[Core, str, Any, float], list[messages.Output]]]] = {
    messages.VoteRequest: Core._on_vote_request,  # noqa: SLF001
    messages.VoteResponse: Core._on_vote_response,  # noqa: SLF001
    messages.AppendEntries: Core._on_append_entries,  # noqa: SLF001
    messages.AppendResponse: Core._on_append_response,  # noqa: SLF001
    messages.InstallSnapshot: Core._on_install_snapshot,  # noqa: SLF001
    messages.InstallResponse: Core._on_install_response,  # noqa: SLF001
    messages.TimeoutNow: Core._on_timeout_now,  # noqa: SLF001
    messages.LostEntriesNotice: Core._on_lost_entries,  # noqa: SLF001
}
