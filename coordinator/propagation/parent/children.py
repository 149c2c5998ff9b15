"""Values that describe a parent's connected children, and the outputs about them. `publisher` creates and updates
them.

Invariant: a child's permissions come from its `Admit`, never from what the child claims.
"""

import dataclasses
from collections.abc import Callable

import msgspec

from coordinator import limits, names
from coordinator.propagation.protocol import events, messages, objects, permissions, split_acks

EXPIRED = (
    "certificate expired: the server can only receive the configuration, acknowledge it "
    "and renew its certificate"
)
TWINS = "two machines with one identity"


class Admit(msgspec.Struct, frozen=True):
    """The decision to admit a child."""

    scope: permissions.Scope
    server: names.ServerName
    """The name of the child's server."""
    expired: bool = False
    """Whether the child's certificate has expired. If so, it may only receive objects, ack them and renew."""


class Refuse(msgspec.Struct, frozen=True):
    """The decision to deny a child's connection."""

    reason: str
    retry_after_s: float = limits.BACKOFF_CLAMP_MIN_S


Authorize = Callable[[names.ServerId, messages.Hello, events.Proof], Admit | Refuse]


@dataclasses.dataclass(slots=True)
class Child:
    """A connected child. This is a dataclass because every offer and ack updates it, and a `Struct` is four times
    slower to update.
    """

    link: names.LinkId
    peer: names.ServerId
    hello: messages.Hello
    admit: Admit
    sent: objects.Numbers
    heard: float
    told: messages.AckState | messages.SplitAck | None
    """The child's latest ack, in the form in which it arrived."""
    rollup_seq: int = 0
    missing: int = 0
    """The number of consecutive heartbeats that showed missing objects."""
    holds: str = ""
    """The digest of the document that the child has accepted."""
    pulled: str = ""
    """The digest of the document that the child last requested. A prefetched document need not be included in a
    later offer.
    """
    proof: events.Proof = events.NO_PROOF
    doubled: bool = False
    """Whether this connection has recently been competing with one from another machine with the same identity."""
    placed: bool = dataclasses.field(init=False)
    """Whether the child was admitted with the permissions of a server that is assigned to a site."""
    local: bool = dataclasses.field(init=False)
    """Whether the child is on this machine. The value is copied from `proof.local`, as `placed` is from `admit`,
    so that a loop over all children reads one object per child instead of three.
    """

    def __post_init__(self) -> None:
        self.local = self.proof.local
        self.admit_as(self.admit)

    def admit_as(self, admit: Admit) -> None:
        """Replace the child's permissions."""
        self.admit, self.placed = admit, admit.scope is permissions.Scope.SERVER

    @property
    def ack(self) -> messages.AckState | None:
        """Return the child's latest ack. A split ack is reassembled on every call."""
        told = self.told
        return split_acks.joined(told) if isinstance(told, messages.SplitAck) else told

    @property
    def epoch(self) -> names.Epoch | None:
        """Return the epoch of the child's latest ack."""
        told = self.told
        if isinstance(told, messages.SplitAck):
            return split_acks.epoch_of(told.own)
        return None if told is None else told.epoch

    @property
    def remark(self) -> str:
        """Return the warning about this connection that is reported to the coordinator."""
        result = [EXPIRED] if self.admit.expired else []
        return "; ".join([*result, TWINS] if self.doubled else result)


class ChildUp(msgspec.Struct, frozen=True):
    """Reports that a child has connected. The child's hello message may include its current acknowledgement."""

    link: names.LinkId


class ChildRemarked(msgspec.Struct, frozen=True):
    """Tells the caller that the warning about a connected child has changed."""

    link: names.LinkId


class ChildDown(msgspec.Struct, frozen=True):
    """Tells the caller that a child has disconnected. `child` is its last known state."""

    child: Child
    reason: str


class ChildRefused(msgspec.Struct, frozen=True):
    """Tells the caller that a child's connection attempt was denied."""

    peer: names.ServerId
    kind: messages.ChildKind
    reason: str


class ChildAck(msgspec.Struct, frozen=True):
    """Tells the caller that a child's own ack has changed."""

    link: names.LinkId
    state: messages.AckState


class ChildRollup(msgspec.Struct, frozen=True):
    """An output that carries a site relay's report of the state of its servers."""

    link: names.LinkId
    rollup: messages.Rollup


class ChildSign(msgspec.Struct, frozen=True):
    """An output that carries a freshness object, which a child has received from the coordinator and reported
    back.
    """

    raw: bytes


class UpwardOffer(msgspec.Struct, frozen=True):
    """Tells the caller that a child has newer signed objects than this parent, and offers them."""

    link: names.LinkId
    offer: messages.Offer


class UpwardChunk(msgspec.Struct, frozen=True):
    """An output that carries a chunk of a document from a child that has newer objects than this parent."""

    link: names.LinkId
    chunk: messages.Chunk
