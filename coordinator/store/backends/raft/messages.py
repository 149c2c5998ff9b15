"""Defines the messages between the members of a Raft group, and the inputs and outputs of the Raft state machine
(the core).

Messages are msgpack arrays with numbered tags. Never renumber a tag, and add new fields last, with a default. A
message does not name its sender, because the transport authenticates the sender.

The caller must carry out the core's outputs in order. Every output that follows a `Persist` must wait until the
data of that `Persist` is durable. The only exception is a `Send` that is marked `early`, which may be sent
immediately.
"""

from collections.abc import Sequence

import msgspec

from coordinator.store.backends.raft import log

# Messages.


class SyncTimes(msgspec.Struct, frozen=True, array_like=True):
    """How long a member needs to sync its journal."""

    longest_s: float
    """The longest of the recent syncs."""
    slow_s: float = 0.0
    """The usual time if the disk has been slow for a while, and otherwise 0."""
    has_warning: bool = False
    """Whether the disk has been slow for so long that an operator should know."""


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A message that requests a vote in `term`. If `pre` is set, the message is a pre-vote: it only asks whether
    the vote would be granted, and changes nothing.

    `is_transfer` means that the leader itself requested this election. A member may then grant its vote even though it
    still receives the leader's heartbeats.
    """

    term: int
    last: log.Position
    pre: bool = False
    is_transfer: bool = False


class VoteResponse(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The response to a `VoteRequest` message. If the vote is granted, `term` is the requested term. Otherwise it is
    the responding member's own term.
    """

    term: int
    granted: bool
    pre: bool = False
    sync_s: float = 0.0
    """In the response to a pre-vote, how long the sender may need to store its vote."""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Raft's AppendEntries message, which carries the entries that follow the position `prev`. A message without
    entries is a heartbeat. `round` numbers the heartbeat rounds with which the leader confirms read barriers.
    """

    term: int
    prev: log.Position
    entries: tuple[log.Entry, ...]
    commit: int
    round: int
    sync_times: tuple[tuple[str, SyncTimes], ...] = ()
    """In a periodic heartbeat, the times of all members that the leader knows."""


class AppendResponse(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A follower's response to an `AppendEntries` message. On success, the follower's log matches the leader's log up
    to `index`. On failure, the leader should retry from `index`.
    """

    term: int
    success: bool
    index: int
    round: int
    full: bool = False
    """Whether the sender's disk is full."""
    sync_times: SyncTimes | None = None


class InstallSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A message that carries one chunk of the leader's snapshot. `end` is the position of the last entry that the
    snapshot covers.
    """

    term: int
    end: log.Position
    offset: int
    data: bytes
    last: bool
    size_bytes: int = 0
    """The size of the whole snapshot."""


class InstallResponse(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A member's acknowledgement of a snapshot chunk. The member has received the first `offset` bytes of the
    snapshot. `end` identifies the snapshot by the position of its last entry.
    """

    term: int
    end: log.Position
    offset: int


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """The message with which the leader of `term` transfers leadership. The receiver should start an election
    immediately.
    """

    term: int


class LostEntriesNotice(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """A message from the leader of `term` to a member that has lost entries. Before the loss, the member had
    acknowledged all entries up to `index` to this leader.

    The leader sends it only to members that have sent a `LogSummary`.
    """

    term: int
    index: int
    entry_term: int = 0
    """The term of the last entry that the member had acknowledged, or 0 if the leader does not provide the term."""


Message = (
    VoteRequest
    | VoteResponse
    | AppendEntries
    | AppendResponse
    | InstallSnapshot
    | InstallResponse
    | TimeoutNow
    | LostEntriesNotice
)


class LogSummary(msgspec.Struct, frozen=True, array_like=True):
    """A summary of a member's own log, which the member sends when it connects to another member."""

    term: int
    last: int
    """The index of the sender's last entry."""
    committed: log.Position
    """The last entry that the sender knows to be committed."""


# Requests of a member to the leader on behalf of its callers; the core does not handle them.


class Forward(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Asks the leader to propose a command."""

    ticket: int
    data: bytes


class ForwardResponse(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The leader's response to a `Forward` message. `position` is the command's position in the log. If the leader
    rejected the command, `position` is None and `reason` gives the cause.
    """

    ticket: int
    position: log.Position | None
    reason: str = ""
    detail: str = ""
    """The message to show to the user."""


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A message that asks the leader for a read barrier: the log index that the sender must apply before it can
    serve a linearizable read.
    """

    ticket: int


class ReadIndexResponse(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The leader's response to a request for a read barrier (`ReadIndexRequest`). `index` is the log index that must be
    applied before the read, or None if the barrier failed.
    """

    ticket: int
    index: int | None


Request = Forward | ForwardResponse | ReadIndexRequest | ReadIndexResponse

# Comparisons of the members' contents; the core does not handle these frames. A member that does not know them would
# close the connection, so they go only to members whose greeting has a digest format.


class ComparisonId(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a comparison: the leader's term, a running number, and the log index of the state to be hashed."""

    term: int
    number: int
    index: int


class ComparisonResult(msgspec.Struct, frozen=True, array_like=True):
    """What the comparisons have found so far."""

    index: int = 0
    """The log index of the last comparison that had a result, or 0."""
    compared: tuple[str, ...] = ()
    """The members that took part in that comparison."""
    differing: tuple[str, ...] = ()
    """The members that differ from the majority or, without a majority, from each other."""
    has_majority: bool = True

    @property
    def diverged(self) -> tuple[str, ...]:
        """Return the members whose contents are known to be wrong."""
        return self.differing if self.has_majority else ()


class DigestRequest(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """The leader's request for a digest, with the result so far. If `wanted` is None, only the result is announced."""

    wanted: ComparisonId | None
    result: ComparisonResult


class DigestResponse(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """A member's digest, which is empty if the member does not have the state at the wanted index."""

    wanted: ComparisonId
    digest: bytes


DigestFrame = DigestRequest | DigestResponse
Frame = Message | Request | DigestFrame

# Inputs of the core.


class Tick(msgspec.Struct, frozen=True):
    """An input that tells the Raft state machine to check whether its election or heartbeat deadline has passed."""

    running_s: float = 0.0
    """For how long the caller's current sync has been running. A leader's outputs never include a `Persist`."""


class Received(msgspec.Struct, frozen=True):
    sender: str
    message: Message


class Propose(msgspec.Struct, frozen=True):
    """An input that asks the Raft state machine to append commands to the log. Each command comes with a ticket,
    which is a number that identifies the waiting caller.
    """

    items: tuple[tuple[int, bytes], ...]


class Read(msgspec.Struct, frozen=True):
    """An input that requests a read barrier. The Raft state machine responds with the log index that must be
    applied before a read sees every acknowledged write.
    """

    ticket: int


class Persisted(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: the local log is durable up to `position`."""

    position: log.Position


class Snapshotted(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: a snapshot is now durable. The log entries up to the index `compact_index`
    may be removed. A leader keeps up to `catch_up_bytes` of them for a follower that lacks them.
    """

    compact_index: int
    catch_up_bytes: int = 0


class SnapshotInstalled(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: the snapshot from `leader` is durable and has been loaded."""

    leader: str
    end: log.Position
    terms: tuple[log.Position, ...] = ()
    """The position of the first entry of each recent term in the snapshot."""


class Reconnected(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: there is a new connection to `member`. Messages on the old connection may
    have been lost.
    """

    member: str


class TransferLeadership(msgspec.Struct, frozen=True):
    """An input that asks the leader to hand leadership to the member `to`, provided that the log of that member is
    complete. If `to` is None, the member with the longest log is chosen. A member that is not the leader ignores
    this input.
    """

    to: str | None = None


class LogSummaryReceived(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: another member has connected and has sent a summary of its log."""

    member: str
    summary: LogSummary


class DiskSpaceChanged(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: the local disk has become full, or has free space again."""

    full: bool


class CaughtUp(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: the local log contains every acknowledged entry again. This member may
    now vote again.
    """


class ContentsCompared(msgspec.Struct, frozen=True):
    """An input to the Raft state machine: the contents of the members in `diverged` differ from those of a majority.
    Such a member leads only if no other member can.
    """

    diverged: tuple[str, ...]


Input = (
    Tick
    | Received
    | Propose
    | Read
    | Persisted
    | Snapshotted
    | SnapshotInstalled
    | Reconnected
    | TransferLeadership
    | LogSummaryReceived
    | CaughtUp
    | DiskSpaceChanged
    | ContentsCompared
)

# Outputs of the core.


class Persist(msgspec.Struct, frozen=True):
    """An output that tells the caller to write the term, the vote and the entries durably. If `cut` is set, the log
    must first be truncated after that position.
    """

    term: int
    vote: str | None
    cut: log.Position | None = None
    entries: tuple[log.Entry, ...] = ()


class Send(msgspec.Struct, frozen=True):
    """An output that tells the caller to send a message. If `early` is set, the message does not depend on any
    pending disk write, so it may be sent before that write is durable.
    """

    to: str
    message: Message
    early: bool = False
    may_wait: bool = False
    """Whether no commit waits for this `AppendEntries`, so that it can be combined with the next one."""


class SendChunk(msgspec.Struct, frozen=True):
    """An output that tells the caller to send the snapshot chunk at `offset` to the member `to`, in an
    `InstallSnapshot` message. If a transfer is in progress, `end` identifies its snapshot. Otherwise the newest
    snapshot is used.
    """

    to: str
    term: int
    offset: int
    end: log.Position | None
    is_progress: bool = False
    """Whether the member has just acknowledged the bytes before `offset`. The chunks in flight then need not be sent
    again, and further chunks may follow them.
    """


class SaveChunk(msgspec.Struct, frozen=True):
    """An output that tells the caller to save a snapshot chunk and to respond with `InstallResponse`. Once the snapshot
    is complete and loaded, the caller must pass `SnapshotInstalled` to the Raft state machine.
    """

    sender: str
    chunk: InstallSnapshot


class Commit(msgspec.Struct, frozen=True):
    """An output that tells the caller to apply newly committed entries. The entries directly follow the previously
    committed entry.
    """

    entries: tuple[log.Entry, ...]


class Accepted(msgspec.Struct, frozen=True):
    """An output of the Raft state machine: the leader has appended a proposed command to its log at `position`. The
    command is not committed yet.
    """

    ticket: int
    position: log.Position


class Declined(msgspec.Struct, frozen=True):
    """An output of the Raft state machine: a proposal or a read was rejected and had no effect. One possible cause
    is that this member is not the leader.
    """

    ticket: int


class ReadReady(msgspec.Struct, frozen=True):
    """An output that completes a read barrier. The caller may read the state once all entries up to `index` are
    applied.
    """

    ticket: int
    index: int


class LeaderChanged(msgspec.Struct, frozen=True):
    """An output of the Raft state machine: the leader has changed. The output gives the term and the leader, as far
    as this member knows them. It also says whether this member is itself the leader.
    """

    term: int
    leader: str | None
    leading: bool


class CatchUp(msgspec.Struct, frozen=True):
    """An output of the Raft state machine: the local disk has lost acknowledged entries. The caller must record the
    loss durably. Once the log has those entries again, the caller must pass `CaughtUp` to the state machine.
    """


Output = Persist | Send | SendChunk | SaveChunk | Commit | Accepted | Declined | ReadReady | LeaderChanged | CatchUp


def count_independent(outputs: Sequence[Output]) -> int:
    """Return the number of outputs before the first `Persist`, which need not wait for its write. The result is 0 if
    there is no `Persist`, or if a snapshot may replace the state.
    """
    kinds = list(map(type, outputs))
    return kinds.index(Persist) if Persist in kinds and SaveChunk not in kinds else 0
