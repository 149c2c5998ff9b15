"""Defines the state that a parent keeps for each connected child, and the outputs that report changes to that
state. The module `publisher` creates and updates these values.

Invariant: a child's permissions come from the parent's authorization decision (`Admit`), never from what the child
claims.
"""

import dataclasses
from collections.abc import Callable

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import events, messages, objects, permissions, split_acks

EXPIRED = "certificate expired: the server can only receive the configuration, acknowledge it and renew its certificate"
TWINS = "two machines with one identity"


class Admit(msgspec.Struct, frozen=True):
    """A parent's decision to let a child connect, with the permissions that the child gets."""

    scope: permissions.Scope
    server: names.ServerName
    """The name of the child's server."""
    expired: bool = False
    """Whether the child's certificate has expired. If so, the child may only receive signed objects, send acks and
    renew its certificate.
    """
    withheld: bool = False
    """Whether the child is offered nothing at present, because its version cannot read the document."""


class Refuse(msgspec.Struct, frozen=True):
    """The decision to deny a child's connection."""

    reason: str
    retry_after_s: float = limits.BACKOFF_CLAMP_MIN_S


Authorize = Callable[[names.ServerId, messages.Hello, events.PeerAuthInfo], Admit | Refuse]


@dataclasses.dataclass(slots=True)
class Child:
    """The state that a parent keeps for a connected child. This class is a dataclass because every offer and ack
    updates it, and a `msgspec.Struct` is four times slower to update.
    """

    link: names.LinkId
    peer: names.ServerId
    hello: messages.Hello
    admit: Admit
    sent: objects.SerialNumbers
    heard: float
    told: messages.AckState | messages.SplitAck | None
    """The child's latest ack, in the form in which it arrived."""
    rollup_seq: int = 0
    missing: int = 0
    """The number of consecutive heartbeats in which the child reported that it lacks signed objects."""
    holds: str = ""
    """The digest of the document that the child has accepted."""
    pulled: str = ""
    """The digest of the document that the child last requested. A prefetched document need not be included in a
    later offer.
    """
    proof: events.PeerAuthInfo = events.NO_PROOF
    doubled: bool = False
    """Whether another machine with the same identity has recently been competing with this child for the
    connection.
    """
    challenged_at: float | None = None
    """When a machine of lower rank first tried to replace this child."""
    copy: messages.Claim | None = None
    """The copy of this child's machine that was rejected recently."""
    copy_until: float = 0.0
    excerpt: str = ""
    """The digest of the latest excerpt that was sent to a worker process."""
    placed: bool = dataclasses.field(init=False)
    """Whether the child was admitted with the permissions of a server that is assigned to a site."""
    local: bool = dataclasses.field(init=False)
    """Whether the child is on this machine. This field duplicates `proof.local`, and `placed` is likewise derived
    from `admit`, so that a loop over all children reads one object per child instead of three.
    """

    def __post_init__(self) -> None:
        self.local = self.proof.local
        self.set_permissions(self.admit)

    def set_permissions(self, admit: Admit) -> None:
        """Replace the child's permissions."""
        self.admit, self.placed = admit, admit.scope is permissions.Scope.SERVER

    @property
    def ack(self) -> messages.AckState | None:
        """Return the child's latest ack. If the ack arrived in the compact form of `split_acks`, it is reassembled
        on every call.
        """
        latest = self.told
        return split_acks.join(latest) if isinstance(latest, messages.SplitAck) else latest

    @property
    def epoch(self) -> names.Epoch | None:
        """Return the boot counter and sequence number of the child's latest ack, or None if the child has sent no
        ack.
        """
        latest = self.told
        if isinstance(latest, messages.SplitAck):
            return split_acks.epoch_of(latest.own)
        return None if latest is None else latest.epoch

    @property
    def warning(self) -> str:
        """Return the warning about this connection for the coordinator: an expired certificate, a rejected
        copy or a duplicate identity. Return an empty string if there is no warning.
        """
        result = [EXPIRED] if self.admit.expired else []
        result += [] if self.copy is None else [seniority.duplicate_machine_warning(self.copy)]
        return "; ".join([*result, TWINS] if self.doubled else result)


class ChildUp(msgspec.Struct, frozen=True):
    """Reports that a child has connected. The child's hello message may include its current acknowledgement."""

    link: names.LinkId


class ChildWarningChanged(msgspec.Struct, frozen=True):
    """Tells the caller that the warning about a child's connection has changed. Such a warning reports, for
    example, an expired certificate or a duplicate identity.
    """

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
    is_too_old: bool = False


class ChildAck(msgspec.Struct, frozen=True):
    """Tells the caller that a child's own ack has changed."""

    link: names.LinkId
    state: messages.AckState


class ChildRollup(msgspec.Struct, frozen=True):
    """Tells the caller that a site relay has reported the state of its servers."""

    link: names.LinkId
    rollup: messages.Rollup


class ChildHeartbeat(msgspec.Struct, frozen=True):
    """Tells the caller that a child has sent back an earlier signed heartbeat of the coordinator. The coordinator
    uses these heartbeats to detect that its store has lost data.
    """

    raw: bytes


class UpwardOffer(msgspec.Struct, frozen=True):
    """Tells the caller that a child has offered signed objects that are newer than this parent's."""

    link: names.LinkId
    offer: messages.Offer


class UpwardChunk(msgspec.Struct, frozen=True):
    """Tells the caller that a child has sent a chunk of its document. A child does this if its configuration is
    newer than this parent's.
    """

    link: names.LinkId
    chunk: messages.Chunk
