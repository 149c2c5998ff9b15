"""The frames of a hop, as values. Every frame is one msgpack array whose first item is its tag.

Downwards: `Welcome Offer Chunk Heartbeat Ask Answer Bye`. Upwards: `Hello Pull Ack SplitAck Rollup Heartbeat Ask Answer
Newest Bye`, and `Offer`/`Chunk` where a child has newer objects than its parent.
"""

import enum
from typing import Annotated

import msgspec

from coordinator import names
from coordinator.propagation.protocol import objects

PROTOCOL = 4
"""The newest protocol of this program. A link uses the lower one of its two ends; `versions` describes the
differences.
"""
GREETING = 1
"""Value of the field `protocol` in every greeting: a program of protocol 1 refuses a peer that shows more than 2."""


class Level(enum.IntEnum):
    """The progress of one server (or node, or role) with one revision; it is lowered as soon as it is no longer true."""

    NONE = 0
    HELD = 1
    ACCEPTED = 2
    APPLIED = 3
    READY = 4
    RELEASED = 5

    @classmethod
    def _missing_(cls, value: object) -> "Level | None":
        """An unknown level of a newer program counts as no progress."""
        return cls.NONE if isinstance(value, int) else None

    @property
    def word(self) -> str:
        return self.name.lower()


class Outcome(enum.StrEnum):
    """`refused`: the revision was not accepted; `failed`: it was accepted and did not run."""

    OK = "ok"
    REFUSED = "refused"
    FAILED = "failed"

    @classmethod
    def _missing_(cls, value: object) -> "Outcome | None":
        """An unknown word of a newer program reads as `ok`; the level shows the progress."""
        return cls.OK if isinstance(value, str) else None


STALE = "stale"
"""Code of the ack of a linked server that has received no fresh state of MIC for too long, or not the objects that it
names.
"""
REFUSES = "objects_refused"
"""Code of the ack of a server whose parent sends objects that do not verify; it keeps running the last good ones."""
CLOCK = "clock_skew"
"""Code of the ack of a server whose clock is minutes away from MIC's, so that its logs and ages are misleading."""
REVERTED = "reverted"
"""Code of the ack of a server that runs the previous revision again, because the active one was not confirmed in time."""
EXPIRED = "certificate_expired"
"""Code of the ack of a server whose certificate has expired and is not renewed yet."""


class ChildKind(enum.StrEnum):
    """The kind of a child; determines what it may see and report."""

    IC = "ic"
    SHELL = "shell"
    NODE = "node"
    WS = "ws"
    DC = "dc"
    LOCAL = "local"
    """A program on the same server, over the Unix socket."""
    UNKNOWN = "unknown"
    """The kind of a child that only newer programs know; no parent serves it."""

    @classmethod
    def _missing_(cls, value: object) -> "ChildKind | None":
        return cls.UNKNOWN if isinstance(value, str) else None


PEOPLE = frozenset({ChildKind.WS, ChildKind.DC})
"""The kinds that forward people's requests: only theirs contain whole documents."""


class RoleAck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of one role in an ack."""

    role: names.RoleName
    level: Level
    outcome: Outcome
    code: str = ""
    detail: str = ""
    health: str = ""
    """Health of a role that runs the wanted parameters (`role.Health`); empty where it does not run them."""


class AckState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The complete state of one server, not an event: it replaces every ack with a lower `epoch`."""

    # MIC keeps one per server. They contain no cycles, so the garbage collector can skip them (`gc=False`).

    version: names.Version
    digest: names.Digest
    level: Level
    outcome: Outcome
    epoch: names.Epoch
    code: str = ""
    detail: str = ""
    roles: tuple[RoleAck, ...] = ()
    """Of a server: the unhealthy ones, at most `limits.ACK_ROLES`; of a node: all of them."""
    holds: objects.Numbers = objects.Numbers()
    """Of a server: the signed objects that it has stored; old keys are retired by it."""
    issuer: str = ""
    """Of a server: the CA of its certificate (`signing.root_id`)."""
    program: str = ""
    """Program version; empty from a program of protocol 1."""
    speaks: int = 1
    """Its newest protocol, which determines the document keys that it can read."""


class Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a relay knows of one server: whether it is linked, and its greatest ack."""

    server: names.ServerId
    linked: bool
    ack: AckState | None
    remark: str = ""
    """The relay's own remark about this link; empty where there is none."""


OWN_BYTES = 16
"""Of a server's own part of an ack; see `split_acks`."""


class Group(msgspec.Struct, frozen=True, array_like=True):
    """Linked servers without a remark, whose acks differ only in their own parts."""

    servers: tuple[names.ServerId, ...]
    shared: AckState
    own: bytes
    """The own parts, in the order of `servers`."""

    def __post_init__(self) -> None:
        if len(self.own) != len(self.servers) * OWN_BYTES:
            raise ValueError("not one part for each server")


class Frame(msgspec.Struct, frozen=True, array_like=True):
    """Base of all frames."""


class Hello(Frame, frozen=True, tag=1):
    """The child's first frame."""

    protocol: int
    cluster: names.ClusterId
    kind: ChildKind
    name: str
    """Name of a node, or role name of an IC, WS or DC; empty for a ServerShell, whose admission has the name."""
    boot: int
    numbers: objects.Numbers
    base: str
    """Digest of the body that it can use as base of a delta; empty if none."""
    admission: bytes
    """Its own signed admission; empty from a node."""
    ack: AckState | None
    speaks: int = 1
    """The newest protocol of the child."""
    program: str = ""


class Welcome(Frame, frozen=True, tag=2):
    """The parent's answer: the link is open."""

    protocol: int
    cluster: names.ClusterId
    boot: int
    """Greatest known boot counter of that server; 0 if none."""
    numbers: objects.Numbers
    admission: bytes
    trust: bytes = b""
    """The signed `trust`, for a child with an older one, which may lack the keys that signed the rest."""
    speaks: int = 1
    """The newest protocol of the parent."""
    program: str = ""
    referrals: tuple[objects.ParentAddress, ...] = ()
    """From a ServerShell, which holds no admission but its own: addresses of MIC, and of the ICs of its site."""


class Chunk(Frame, frozen=True, tag=3):
    """A chunk of an encoded body: zstd, with the body `base` as prefix where `base` is not empty."""

    digest: names.Digest
    base: str
    offset: int
    total: int
    size: int
    """Size of the decoded body in bytes; checked against the signed record before memory is allocated."""
    data: bytes


class Offer(Frame, frozen=True, tag=4):
    """Signed objects newer than the peer's numbers; a small body may be included."""

    objects: tuple[bytes, ...]
    body: Chunk | None
    after: names.Serial = names.NO_SERIAL
    """These admissions follow the one with this number. A child without that one accepts none of them, and its next
    heartbeats show its number.
    """
    runs: str = ""
    """From a ServerShell to its nodes: digest of the revision to run, where that is not the target's active one."""


class Pull(Frame, frozen=True, tag=5):
    """Request the chunk of `digest` at `offset`, as a delta against `base` if the parent can."""

    digest: names.Digest
    base: str
    offset: int


class Ack(Frame, frozen=True, tag=6):
    """The ack of a ServerShell or node."""

    state: AckState


class Rollup(Frame, frozen=True, tag=7):
    """An IC's rows of the servers that are or were linked to it; `full` replaces all former ones."""

    seq: int
    """Rises by one with every roll-up of a link; after a gap the parent requests the whole table (`Newest`)."""
    full: bool
    rows: tuple[Row, ...]
    groups: tuple[Group, ...] = ()
    """More rows, from protocol 3 on."""


class Heartbeat(Frame, frozen=True, tag=8):
    """Shows that the link is alive, and which numbers the peer should have by now, so that lost frames are noticed."""

    fresh: bytes
    """MIC's signed freshness object, relayed unchanged; empty if none is known, and upwards."""
    numbers: objects.Numbers
    """Downwards: the numbers that the child should have. Upwards: those that it has."""
    told: int
    """Upwards: `epoch.seq` of the last ack, or `seq` of the last roll-up. Downwards 0."""


class Ask(Frame, frozen=True, tag=9):
    """A part of a request; with `server` it is relayed to that server, else the peer itself answers."""

    id: int
    verb: str
    server: str
    last: bool
    data: bytes


class Answer(Frame, frozen=True, tag=10):
    """A part of an answer; `code` is empty on success."""

    id: int
    code: str
    last: bool
    data: bytes


class Newest(Frame, frozen=True, tag=11):
    """Request the complete state. Upwards: offer everything newer than `numbers`; downwards: send the ack or a full
    roll-up.
    """

    numbers: objects.Numbers


class Bye(Frame, frozen=True, tag=12):
    """The link ends, with the reason; reconnect after so many seconds."""

    reason: str
    retry_after_s: float
    referrals: tuple[objects.ParentAddress, ...] = ()
    """From a standby MIC: the addresses of all MICs. From a ServerShell: as in `Welcome`."""


class SplitAck(Frame, frozen=True, gc=False, tag=13):
    """An `Ack` whose bytes are those of other servers, except for the last ones; see `split_acks`."""

    shared: AckState
    own: Annotated[bytes, msgspec.Meta(min_length=OWN_BYTES, max_length=OWN_BYTES)]


AnyFrame = (
    Hello | Welcome | Chunk | Offer | Pull | Ack | Rollup | Heartbeat | Ask | Answer | Newest | Bye | SplitAck
)
