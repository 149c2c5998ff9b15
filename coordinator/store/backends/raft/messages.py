"""Defines the messages between the members of a group, and the inputs and outputs of the Raft core.

Messages are msgpack arrays with numbered tags. Never renumber a tag, and add new fields last, with a default. A
message does not name its sender, because the transport authenticates it.

The caller must perform the outputs of a batch of inputs in order, and everything after a `Persist` must wait
until that is durable. The only exception is a `Send` marked `early`, which may be sent immediately.
"""

import msgspec

from coordinator.store.backends.raft import log

# Messages.


class Vote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Requests a vote in `term`. With `pre`, it only asks whether the vote would be granted and changes nothing.

    `bidden` means that the leader itself requested this election, so a member may grant the vote even though it
    still receives the leader's heartbeats.
    """

    term: int
    last: log.Position
    pre: bool = False
    bidden: bool = False


class Voted(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The response to `Vote`. `term` is the requested term if the vote is granted, and otherwise the sender's
    own.
    """

    term: int
    granted: bool
    pre: bool = False


class Append(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Appends the entries that follow `prev`; without entries, it is a heartbeat. `round` is used to confirm read
    barriers.
    """

    term: int
    prev: log.Position
    entries: tuple[log.Entry, ...]
    commit: int
    round: int


class Appended(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The response to `Append`. On success, the sender's log matches the leader's up to `index`. Otherwise the
    leader retries from `index`.
    """

    term: int
    success: bool
    index: int
    round: int
    full: bool = False
    """Whether the sender's disk is full."""


class Install(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A chunk of the snapshot that ends at `end`."""

    term: int
    end: log.Position
    offset: int
    data: bytes
    last: bool


class Installed(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Reports that the sender has received the first `offset` bytes of the snapshot that ends at `end`."""

    term: int
    end: log.Position
    offset: int


class Succeed(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """The leader of `term` is handing over, so the receiver should start an election immediately."""

    term: int


class Outdated(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Tells a member that it has lost entries: it had acknowledged everything up to `index` to the leader of
    `term`.

    It is sent only to a member that has sent a `Claim`, because older versions do not know this message.
    """

    term: int
    index: int
    held: int = 0
    """The term of the entry at `index`, or 0 if the leader does not provide it."""


Message = Vote | Voted | Append | Appended | Install | Installed | Succeed | Outdated


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """A member's report on its own log, which it sends when it connects to another member."""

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


class Forwarded(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The response to `Forward`: the command's position in the log, or None if it was rejected for `reason`."""

    ticket: int
    position: log.Position | None
    reason: str = ""
    detail: str = ""
    """The message to show to the user."""


class Ask(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Asks the leader for a read barrier."""

    ticket: int


class Answer(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The response to `Ask`: the index that must be applied before reading, or None if the barrier failed."""

    ticket: int
    index: int | None


Request = Forward | Forwarded | Ask | Answer
Frame = Message | Request

# Inputs of the core.


class Tick(msgspec.Struct, frozen=True):
    """Tells the core that its deadline may have passed."""


class Received(msgspec.Struct, frozen=True):
    sender: str
    message: Message


class Propose(msgspec.Struct, frozen=True):
    """Asks the core to append commands to the log. Each command comes with a ticket that identifies its caller."""

    items: tuple[tuple[int, bytes], ...]


class Read(msgspec.Struct, frozen=True):
    """Requests a read barrier: the index from which the state contains everything acknowledged so far."""

    ticket: int


class Persisted(msgspec.Struct, frozen=True):
    """Everything up to this position of the local log is durable."""

    position: log.Position


class Snapshotted(msgspec.Struct, frozen=True):
    """A snapshot is durable, so the entries up to `keep` may be removed."""

    keep: int


class Replaced(msgspec.Struct, frozen=True):
    """The snapshot from `leader` is durable and loaded."""

    leader: str
    end: log.Position
    terms: tuple[log.Position, ...] = ()
    """The snapshot's term history."""


class Reconnected(msgspec.Struct, frozen=True):
    """There is a new connection to this member, so messages sent on the old one may have been lost."""

    member: str


class Resign(msgspec.Struct, frozen=True):
    """If this member is the leader, hand over to `to`, provided that its log is complete. Without `to`, choose
    the member with the longest log.
    """

    to: str | None = None


class Claimed(msgspec.Struct, frozen=True):
    """Another member has connected and reported on its log."""

    member: str
    claim: Claim


class Space(msgspec.Struct, frozen=True):
    """The local disk has become full, or has free space again."""

    full: bool


class CaughtUp(msgspec.Struct, frozen=True):
    """The local log again contains every entry that the group acknowledged, so this member may vote again."""


Input = (
    Tick
    | Received
    | Propose
    | Read
    | Persisted
    | Snapshotted
    | Replaced
    | Reconnected
    | Resign
    | Claimed
    | CaughtUp
    | Space
)

# Outputs of the core.


class Persist(msgspec.Struct, frozen=True):
    """Make the term, the vote, the truncation after `cut` (if set) and the entries durable."""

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


class SendPiece(msgspec.Struct, frozen=True):
    """Send a chunk of the newest snapshot, starting at `offset`, as an `Install` message of `term`. If a transfer
    is in progress, `end` identifies its snapshot.
    """

    to: str
    term: int
    offset: int
    end: log.Position | None


class KeepPiece(msgspec.Struct, frozen=True):
    """Save a snapshot chunk and respond with `Installed`. When the snapshot is complete and loaded, pass
    `Replaced` to the core.
    """

    sender: str
    piece: Install


class Commit(msgspec.Struct, frozen=True):
    """Apply these entries; they follow the last committed one."""

    entries: tuple[log.Entry, ...]


class Accepted(msgspec.Struct, frozen=True):
    """The command is at this position of the leader's log; it is not committed yet."""

    ticket: int
    position: log.Position


class Declined(msgspec.Struct, frozen=True):
    """The request was not accepted, for example because this member is not the leader. Nothing was done."""

    ticket: int


class Readable(msgspec.Struct, frozen=True):
    """The state may be read once everything up to `index` is applied."""

    ticket: int
    index: int


class Office(msgspec.Struct, frozen=True):
    """The leader and its term, as far as this member knows."""

    term: int
    leader: str | None
    leading: bool


class CatchUp(msgspec.Struct, frozen=True):
    """The local disk has lost acknowledged entries. Record the loss durably, and pass `CaughtUp` to the core when
    the log has those entries again.
    """


Output = Persist | Send | SendPiece | KeepPiece | Commit | Accepted | Declined | Readable | Office | CatchUp
