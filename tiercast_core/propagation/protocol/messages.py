"""Defines the frames that a parent and a child exchange. Every frame is a msgpack array whose first item is its
tag.

A parent sends `Welcome`, `Offer`, `Chunk`, `Heartbeat`, `Ask`, `Answer` and `Bye`. A child sends `Hello`, `Pull`,
`Ack`, `SplitAck`, `Rollup`, `Heartbeat`, `Ask`, `Answer`, `Newest` and `Bye`. A child that has newer objects than
its parent also sends `Offer` and `Chunk`.
"""

import enum
from typing import Annotated

import msgspec

from tiercast_core import names, program
from tiercast_core.propagation.protocol import objects

PROTOCOL = 15
"""The newest protocol version that this release supports. See also `versions.OLDEST`."""
GREETING = 1
"""The value of the `protocol` field in every `Hello` and `Welcome`. The field `max_protocol` has the version."""


class Level(enum.IntEnum):
    """How far a server, worker process or role has got with one revision. The level can also go down, for example
    if a role that was ready stops being ready.
    """

    NONE = 0
    HELD = 1
    ACCEPTED = 2
    APPLIED = 3
    READY = 4
    RELEASED = 5

    @classmethod
    def _missing_(cls, value: object) -> Level | None:
        """Treat an unknown level, which a newer version of Tiercast may send, as no progress."""
        return cls.NONE if isinstance(value, int) else None

    @property
    def label(self) -> str:
        return self.name.lower()


class Outcome(enum.StrEnum):
    """The result of applying a revision. `refused` means that the revision was not accepted; `failed` means that
    it was accepted but did not run.
    """

    OK = "ok"
    REFUSED = "refused"
    FAILED = "failed"

    @classmethod
    def _missing_(cls, value: object) -> Outcome | None:
        """Treat an unknown outcome, which a newer version of Tiercast may send, as `ok`. The level in the same ack
        still shows the progress.
        """
        return cls.OK if isinstance(value, str) else None


STALE = "stale"
"""The ack code of a connected server that has waited too long for a coordinator heartbeat, or for the objects that
a coordinator heartbeat announced.
"""
REFUSES = "objects_refused"
"""The ack code of a server whose parent sends objects that fail verification. The server keeps running the last
valid configuration.
"""
CLOCK = "clock_skew"
"""The ack code of a server whose clock differs from the coordinator's by minutes, which makes its timestamps
misleading.
"""
SOCKET_NEAR_LIMIT = "socket_near_limit"
"""The ack code of a server whose local socket will soon have to refuse programs."""
REVERTED = "reverted"
"""The ack code of a server that reverted to the previous revision because the active one was not confirmed in
time.
"""
SHUTTING_DOWN = "shutting_down"
"""The ack code with which a pilot announces an orderly stop, so that its silence does not fail the release."""
SITE_REVISION_UNKNOWN = "site_revision_unknown"
"""The ack code of a server that has started the wanted revision because it could not find out which revision its site
runs."""
EXPIRED = "certificate_expired"
"""The ack code of a server whose certificate has expired and has not been renewed yet."""
ARTIFACT_PENDING = "artifact_pending"
"""The ack code of a role that is waiting for an artifact. The role's server reports the same code, and the ack's
detail describes the progress of the download.
"""
WINDOW_CLOSED = "window_closed"
"""The ack code of a server that has stored a newer revision and starts it when its maintenance window opens. The
rest of the ack describes the revision that is still running.
"""
TURN_PENDING = "turn_pending"
"""The ack code of a server that is waiting for its turn to start a newer revision. Its maintenance window is open,
but it waits for other replicas or for an operator. The rest of the ack describes the revision that is still
running.
"""
REPLICAS_DOWN = "replicas_down"
"""The ack code of a server that may not start a newer revision yet, because its site relay sees too few other
replicas up. The rest of the ack is the same as for `TURN_PENDING`.
"""
DEFERRING = frozenset({WINDOW_CLOSED, TURN_PENDING, REPLICAS_DOWN})
UPGRADE_PENDING = "upgrade_pending"
"""The ack code of a server that is downloading, installing or trying the release of Tiercast that its
revision names.
"""
UPGRADE_FAILED = "upgrade_failed"
"""The ack code of a server that cannot install that release, or has returned from it to the previous version."""
FETCHING = frozenset({ARTIFACT_PENDING, UPGRADE_PENDING})
ARTIFACT_DAMAGED = "artifact_damaged"
"""The ack code of a server that is repairing a damaged artifact which a running program uses."""

UNPLANNED, NORMAL_START, SLOW_START = "unplanned", "normal_start", "slow_start"
"""The values of `RoleAck.outage`. A planned start is slow if it takes much longer than the role's earlier starts."""


class ChildKind(enum.StrEnum):
    """The kind of process that connects to a parent. The kind determines what the child may read and report."""

    IC = "ic"
    SHELL = "shell"
    NODE = "node"
    WS = "ws"
    DC = "dc"
    LOCAL = "local"
    """A program on the same server, over the Unix socket."""
    UNKNOWN = "unknown"
    """A kind of child that only newer versions know. No parent accepts it."""

    @classmethod
    def _missing_(cls, value: object) -> ChildKind | None:
        return cls.UNKNOWN if isinstance(value, str) else None


PEOPLE = frozenset({ChildKind.WS, ChildKind.DC})
"""The kinds of child that forward user requests. Only these children may send requests that contain whole
documents.
"""


class HealthyProgram(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Describes a healthy program as it actually runs, which may be with earlier parameters."""

    port: int | None
    is_standby: bool = False
    is_done: bool = False


class RoleAck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of one role in an ack."""

    role: names.RoleName
    level: Level
    outcome: Outcome
    code: str = ""
    detail: str = ""
    health: str = ""
    """The role's health (`role.Health`). It is empty unless the role runs with the desired parameters."""
    artifacts: tuple[str, ...] = ()
    """The exact artifact versions in the parameters with which the role is actually running."""
    secrets: tuple[str, ...] = ()
    """The version and digest of each secret with which the role is actually running. They are reported only if
    `health` is empty; see `ack_bounds.PINS`.
    """
    serves: bool = False
    """Whether the role is healthy with earlier parameters, because the desired ones have failed or are incomplete."""
    outage: str = ""
    """Why the role has not served for several seconds, or an empty string."""
    program: HealthyProgram | None = None
    """Set for a healthy role of the type `process`, for the list of services."""
    old_settings: str = ""
    """See `role.Report.old_settings`. Release 0.13.0 omits the field."""


class OldWorker(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A worker process that runs an older version than its server agent."""

    node: names.NodeName
    max_protocol: int
    program: str = ""


class ApplicationAck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The part of a server's ack that describes some of its applications. The fields are those of `AckState`."""

    applications: tuple[str, ...]
    """The names of the applications, or an empty tuple for all that no other part names, including `default`."""
    version: names.Version
    digest: names.Digest
    level: Level
    outcome: Outcome
    code: str = ""
    detail: str = ""
    roles: tuple[RoleAck, ...] = ()
    awaited_revision: int = 0
    wait_reason: str = ""
    masked_code: str | None = None


NO_EPOCH = names.Epoch(0, 0)
"""The epoch of an ack that has not been sent yet, and of the shared part of a split ack."""


class AckState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The content of a server's acknowledgement (ack): the server's complete state for one revision. An ack
    describes a state, not an event, so it replaces every ack with a lower `epoch`.
    """

    # MIC keeps one per server. They contain no cycles, so the garbage collector can skip them (`gc=False`).

    version: names.Version
    digest: names.Digest
    level: Level
    outcome: Outcome
    epoch: names.Epoch
    code: str = ""
    detail: str = ""
    roles: tuple[RoleAck, ...] = ()
    """The states of individual roles. A worker process lists all its roles. A server lists only its unhealthy
    roles, and at most `limits.ACK_ROLES` of them.
    """
    stored_serials: objects.SerialNumbers = objects.SerialNumbers()
    """The serial numbers of the signed objects that the server has stored. The coordinator uses them to decide when
    old signing keys can be retired.
    """
    issuer: str = ""
    """The CA that issued the server's certificate (`signing.ca_short_id`)."""
    program: str = ""
    """The sender's Tiercast version."""
    max_protocol: int = 1
    """The newest protocol version that the sender supports. The version also determines which keys of the
    configuration document the sender can read.
    """
    workers: tuple[OldWorker, ...] = ()
    """The worker processes of another version, oldest first, and at most `limits.ACK_ROLES` of them."""
    platform: str = ""
    """The architecture and the version of Python, if the server was installed from a release and can be upgraded."""
    awaited_revision: int = 0
    """The revision that the server is waiting to start, or 0. The rest of the ack describes the running revision."""
    wait_reason: str = ""
    """Why that revision has not started (`restarts.Reason`)."""
    masked_code: str | None = None
    """The code that a waiting server would report if `code` did not name the wait."""
    applications: tuple[ApplicationAck, ...] = ()
    """The state of each application, unless all are in the same state. The other fields then summarise these parts;
    see `by_application`.
    """
    full_disk: str = ""
    """The mount point of a disk that rejects the server's writes. It is not a `code`, because a role's code would hide
    it, and because it must not affect a rollout.
    """
    requires_user: bool | None = None
    """Whether the agent runs as root without a default user, so that programs must name theirs. None means unknown."""
    default_user: str = ""
    """The user of the programs that name none, unless that is the agent's own user."""

    def for_sending(self, epoch: names.Epoch) -> AckState:
        """Return the ack with this epoch, and with the Tiercast version and the protocol of this process."""
        return msgspec.structs.replace(self, epoch=epoch, program=program.VERSION, max_protocol=PROTOCOL)


def underlying_state_code(ack: AckState) -> str:
    """Return the code that describes a server's state, even if the server is waiting to start a revision."""
    return (ack.masked_code or "") if ack.code in DEFERRING else ack.code


class Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a relay knows about one server: whether it is connected, and its latest ack."""

    server: names.ServerId
    linked: bool
    ack: AckState | None
    remark: str = ""
    """The relay's warning about this server's connection, or an empty string."""


OWN_BYTES = 16
"""The size of the per-server part of a split ack; see `split_acks`."""


class Group(msgspec.Struct, frozen=True, array_like=True):
    """A compact part of a site relay's report, for connected servers that have no warning and report the same
    progress. The content that their acks have in common is stored only once.
    """

    servers: tuple[names.ServerId, ...]
    shared: AckState
    own: bytes
    """The bytes that differ between the servers' acks (see `split_acks`), concatenated in the order of `servers`."""

    def __post_init__(self) -> None:
        if len(self.own) != len(self.servers) * OWN_BYTES:
            raise ValueError(
                f"a group of acks has {len(self.own)} bytes of per-server data for {len(self.servers)} servers, "
                f"but must have {OWN_BYTES} bytes for each server"
            )


_Short = Annotated[str, msgspec.Meta(max_length=64)]


class Claim(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Says on which machine a server runs, so that a copy of its disk can be distinguished from the original. It guards
    against mistakes only: whoever has the disk also has the server's key.
    """

    machine: _Short
    boot: _Short
    moves: int = 0
    """How often the server's directory has arrived on another machine."""
    on_probation: bool = False
    """Whether the directory has arrived so recently that it may be a copy."""
    label: _Short = ""
    """The machine's host name and address, for messages."""


class Frame(msgspec.Struct, frozen=True, array_like=True):
    """The base class of all frames."""


class Hello(Frame, frozen=True, tag=1):
    """The first frame that a child sends to a parent. It identifies the child and lists the serial numbers of the
    objects that the child has.
    """

    protocol: int
    cluster: names.ClusterId
    kind: ChildKind
    name: str
    """The name of a worker, or the role name of a site relay, web role or domain centre. A server agent sends
    none, because its membership record has the name.
    """
    boot: int
    numbers: objects.SerialNumbers
    base: str
    """The digest of a document that the child can use as the base of a delta, or an empty string."""
    admission: bytes
    """The child's signed membership record. It is empty if the child is a worker."""
    ack: AckState | None
    max_protocol: int = 1
    """The newest protocol version that the child supports."""
    program: str = ""
    claim: Claim | None = None


class Welcome(Frame, frozen=True, tag=2):
    """The parent's response to a hello, which accepts the connection."""

    protocol: int
    cluster: names.ClusterId
    boot: int
    """The highest boot counter that the parent knows for the child's server, or 0."""
    numbers: objects.SerialNumbers
    admission: bytes
    trust: bytes = b""
    """The signed trust bundle. It is sent only to a child with an older bundle, which may lack the keys that signed
    the other objects.
    """
    max_protocol: int = 1
    """The newest protocol version that the parent supports."""
    program: str = ""
    referrals: tuple[objects.ParentAddress, ...] = ()
    """The addresses of the coordinators and of the site's relays, for the child to try. A server agent sends these
    addresses because it cannot give the child its membership record: the agent has only its own record.
    """
    fresh: bytes | None = None
    """The newest coordinator heartbeat that the parent has, from which a server sees whether the parent still reaches
    the coordinator. It is empty if the parent has none, and None if the child is not an assigned server.
    """


class Chunk(Frame, frozen=True, tag=3):
    """A chunk of a zstd-encoded document. If `base` is set, the encoding is a delta against the document with
    that digest.
    """

    digest: names.Digest
    base: str
    offset: int
    total: int
    size: int
    """The size of the decoded document in bytes. It is checked against the signed record before memory is
    allocated.
    """
    data: bytes


class Offer(Frame, frozen=True, tag=4):
    """A frame with signed objects that are newer than those of the peer. It may also contain the document, if the
    document is small.
    """

    objects: tuple[bytes, ...]
    body: Chunk | None
    after: names.Serial = names.NO_SERIAL
    """The serial number of the membership record that comes just before the records in this offer. A child that
    lacks that record ignores the offered membership records, and its next heartbeats tell the parent what is
    missing.
    """
    runs: str = ""
    """The digest of the revision that a server agent's workers must run, if that is not the target's active
    revision.
    """
    runs_revision: int = 0
    """The number of that revision, because several revisions of the target can have the same document."""


class Pull(Frame, frozen=True, tag=5):
    """Requests the chunk at `offset` of the document that has this `digest`. If the parent also has the document
    `base`, it may respond with a delta against that document.
    """

    digest: names.Digest
    base: str
    offset: int


class Ack(Frame, frozen=True, tag=6):
    """The ack of a server agent or a worker process."""

    state: AckState


class Rollup(Frame, frozen=True, tag=7):
    """A site relay's report on the servers that are or were connected to the relay. If `full` is set, the report
    replaces all earlier reports.
    """

    seq: int
    """The number of this report, which increases by one with each report on a connection. If the parent sees a gap,
    it sends `Newest` to request a full report.
    """
    full: bool
    rows: tuple[Row, ...]
    groups: tuple[Group, ...] = ()
    """The states of further servers in a compact form."""
    claims: dict[names.ServerId, Claim] = {}
    """The machines of the listed servers that have just connected, or of all connected ones in a full report."""


class Heartbeat(Frame, frozen=True, tag=8):
    """A periodic frame that shows that the connection is alive. It also carries serial numbers, from which the peer
    can detect lost frames.
    """

    fresh: bytes
    """The signed coordinator heartbeat, relayed unchanged, or empty bytes if none is known. A child sets this field
    only to report a commit position of the store that it has seen (see `store_signs`).
    """
    numbers: objects.SerialNumbers
    """Serial numbers of signed objects. A parent sends the numbers that the child should have, and a child sends
    the numbers that it has.
    """
    seq_or_interval: int
    """A number whose meaning depends on the sender.

    A child sends the `epoch.seq` of its last ack, or the `seq` of its last roll-up. A parent sends the seconds
    until its next heartbeat if the child belongs to a metered site, and otherwise 0.
    """


class Ask(Frame, frozen=True, tag=9):
    """A frame that carries a request, or one part of a large request. If `server` is set, the receiver relays the
    request to that server. Otherwise the receiver responds itself.
    """

    id: int
    verb: str
    server: str
    last: bool
    data: bytes


class Answer(Frame, frozen=True, tag=10):
    """A frame that carries a response, or one part of a large response. `code` is empty on success."""

    id: int
    code: str
    last: bool
    data: bytes


class Newest(Frame, frozen=True, tag=11):
    """Asks the peer to resend data that was lost. A parent responds by offering all objects that are newer than
    `numbers`. A child responds with its ack or, if it is a site relay, with a full `Rollup`.
    """

    numbers: objects.SerialNumbers


class Bye(Frame, frozen=True, tag=12):
    """Announces that the connection is closing, with the reason and the number of seconds to wait before
    reconnecting.
    """

    reason: str
    retry_after_s: float
    referrals: tuple[objects.ParentAddress, ...] = ()
    """The addresses of other parents for the child to try. A standby coordinator sends the addresses of all
    coordinators, and a server agent sends the same addresses as in `Welcome`.
    """


class SplitAck(Frame, frozen=True, gc=False, tag=13):
    """An ack in a compact form, in which only the last bytes differ between servers that report the same progress.
    See `split_acks`.
    """

    shared: AckState
    own: Annotated[bytes, msgspec.Meta(min_length=OWN_BYTES, max_length=OWN_BYTES)]


class Excerpt(Frame, frozen=True, tag=14):
    """The part of a document that concerns one worker process (see `document.excerpts`). The server agent sends this
    frame just before it offers a target, and leaves the document out of that offer.
    """

    digest: names.Digest
    """The digest of the whole document."""
    checksum: names.Digest
    """The digest of the excerpt."""
    data: bytes
    """The excerpt as canonical JSON. It is empty if it equals the previous excerpt on this connection."""


AnyFrame = (
    Hello | Welcome | Chunk | Offer | Pull | Ack | Rollup | Heartbeat | Ask | Answer | Newest | Bye | SplitAck | Excerpt
)
