"""The linked children of a parent, and the outputs about them. Pure values; `publisher` creates and updates them.

Law: a child's rights are those of its `Admit`, never what the child itself claims.
"""

import dataclasses
from collections.abc import Callable

import msgspec

from coordinator import limits, names
from coordinator.propagation.protocol import events, messages, objects, permissions, split_acks

EXPIRED = "certificate expired: it may only receive, ack and renew"
TWINS = "two machines with one identity"


class Admit(msgspec.Struct, frozen=True):
    """The authorization accepts the child."""

    scope: permissions.Scope
    server: names.ServerName
    """Name of the child's server."""
    expired: bool = False
    """Its certificate has expired: within its scope it may only receive, ack and renew."""


class Refuse(msgspec.Struct, frozen=True):
    """The authorization refuses the child."""

    reason: str
    retry_after_s: float = limits.BACKOFF_CLAMP_MIN_S


Authorize = Callable[[names.ServerId, messages.Hello, events.Proof], Admit | Refuse]


@dataclasses.dataclass(slots=True)
class Child:
    """One linked child. Every offer and ack changes it, which takes a `Struct` four times as long."""

    link: names.LinkId
    peer: names.ServerId
    hello: messages.Hello
    admit: Admit
    sent: objects.Numbers
    heard: float
    told: messages.AckState | messages.SplitAck | None
    """Its greatest ack, in the form in which it came."""
    rollup_seq: int = 0
    missing: int = 0
    """Successive heartbeats that showed missing objects."""
    holds: str = ""
    """Digest of the body that it has accepted."""
    pulled: str = ""
    """Digest of the body that it requested last: a prepared body is there before it is active, and need not be part
    of the offer.
    """
    proof: events.Proof = events.NO_PROOF
    doubled: bool = False
    """Another machine with the same identity has recently replaced this link, or was replaced by it."""
    placed: bool = dataclasses.field(init=False)
    """Whether the scope of `admit` is that of a placed server."""
    local: bool = dataclasses.field(init=False)
    """As in `proof`. With these two copies, a pass over all children reads one object of each in place of three."""

    def __post_init__(self) -> None:
        self.local = self.proof.local
        self.admit_as(self.admit)

    def admit_as(self, admit: Admit) -> None:
        """Replace its rights."""
        self.admit, self.placed = admit, admit.scope is permissions.Scope.SERVER

    @property
    def ack(self) -> messages.AckState | None:
        """Its greatest ack; a split one is joined anew for every call."""
        told = self.told
        return split_acks.joined(told) if isinstance(told, messages.SplitAck) else told

    @property
    def epoch(self) -> names.Epoch | None:
        """Of `ack`."""
        told = self.told
        if isinstance(told, messages.SplitAck):
            return split_acks.epoch_of(told.own)
        return None if told is None else told.epoch

    @property
    def remark(self) -> str:
        """The remark about this link that is reported upwards."""
        result = [EXPIRED] if self.admit.expired else []
        return "; ".join([*result, TWINS] if self.doubled else result)


class ChildUp(msgspec.Struct, frozen=True):
    """Output: a child has connected; its hello may contain an ack."""

    link: names.LinkId


class ChildRemarked(msgspec.Struct, frozen=True):
    """Output: the remark about a linked child has changed."""

    link: names.LinkId


class ChildDown(msgspec.Struct, frozen=True):
    """Output: a child has disconnected; with its last known state."""

    child: Child
    reason: str


class ChildRefused(msgspec.Struct, frozen=True):
    """Output: a child tried to connect and was refused."""

    peer: names.ServerId
    kind: messages.ChildKind
    reason: str


class ChildAck(msgspec.Struct, frozen=True):
    """Output: a child's own ack has changed."""

    link: names.LinkId
    state: messages.AckState


class ChildRollup(msgspec.Struct, frozen=True):
    """Output: an IC has reported its servers."""

    link: names.LinkId
    rollup: messages.Rollup


class ChildSign(msgspec.Struct, frozen=True):
    """Output: a child shows a sign of life of MIC that it has seen."""

    raw: bytes


class UpwardOffer(msgspec.Struct, frozen=True):
    """Output: a child holds newer objects and offers them."""

    link: names.LinkId
    offer: messages.Offer


class UpwardChunk(msgspec.Struct, frozen=True):
    """Output: a chunk of a body from a child with newer objects."""

    link: names.LinkId
    chunk: messages.Chunk
