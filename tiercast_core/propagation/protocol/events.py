"""Defines the inputs and outputs of the state machines that distribute the configuration. The docstring of the
`propagation` package describes the order in which a driver must handle them.
"""

import enum
from collections.abc import Callable, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.propagation.protocol import messages


class Parent(msgspec.Struct, frozen=True):
    """The address of a parent, and the name of the server that is expected there. If `port` is 0, `address` is the
    path of a Unix socket.
    """

    server: names.ServerName
    address: str
    port: int


class Refusal(msgspec.Struct, frozen=True):
    """The reason why a document was rejected."""

    code: str
    detail: str


# --- inputs ---------------------------------------------------------------------------------------------------------


class Tick(msgspec.Struct, frozen=True):
    """An input that the driver sends when the state machine's `deadline` is reached."""


class PeerAuthInfo(msgspec.Struct, frozen=True):
    """What authentication has established about a peer besides its id, such as its public key and whether its
    certificate has expired.
    """

    key: str = ""
    """The digest of the peer's public key, in the form that membership records use. It is empty without TLS."""
    expired: bool = False
    """Whether the peer's certificate had expired. If so, the peer may only receive signed objects, send acks and
    renew its certificate.
    """
    local: bool = False
    """Whether both ends of the connection are on this machine. If so, compression usually costs more than it saves.
    """


NO_PROOF = PeerAuthInfo()


class Opened(msgspec.Struct, frozen=True):
    """An input which reports that the connection attempt with the number `dial` has succeeded. `peer` is the parent
    that TLS authenticated.
    """

    dial: int
    link: names.LinkId
    peer: names.ServerId
    proof: PeerAuthInfo = NO_PROOF


class DialFailed(msgspec.Struct, frozen=True):
    """An input which reports that the connection attempt with the number `dial` has failed."""

    dial: int
    reason: str
    busy: bool = False
    """Whether the parent is running but has rejected the handshake because it is overloaded."""


class ChildConnected(msgspec.Struct, frozen=True):
    """An input which reports that a child has connected. `peer` is the identity that TLS or the Unix socket
    authenticated.
    """

    link: names.LinkId
    peer: names.ServerId
    proof: PeerAuthInfo = NO_PROOF


class FrameReceived(msgspec.Struct, frozen=True):
    """An input which reports that a frame has arrived on a connection."""

    link: names.LinkId
    frame: messages.AnyFrame


class SlowFrameArriving(msgspec.Struct, frozen=True):
    """An input which reports that a frame is arriving slowly. The peer is alive, but its heartbeats are queued
    behind that frame.
    """

    link: names.LinkId


class Disconnected(msgspec.Struct, frozen=True):
    """An input which reports that either side has closed a connection."""

    link: names.LinkId
    reason: str


class StoreResult(msgspec.Struct, frozen=True):
    """An input that reports the result of a `Store` output. If `problem` is empty, the data is now durable. If
    `problem` is set, nothing was stored, which can happen only if `Store.spare` was set.
    """

    ticket: int
    problem: str = ""
    lacks: str = "disk_full"
    """If the write failed (`problem` is set), the error code of the resource that ran out, such as disk space."""


class ValidationResult(msgspec.Struct, frozen=True):
    """An input that reports the result of validating a document in the background (`Validate`). `refusal` is the
    reason to reject the document, or None if the document is valid.
    """

    digest: names.Digest
    refusal: Refusal | None


# --- outputs --------------------------------------------------------------------------------------------------------


class Dial(msgspec.Struct, frozen=True):
    """Tells the driver to connect to `parent` after a random delay of at most `delay_s`. The driver reports the
    result as `Opened` or `DialFailed`.
    """

    dial: int
    parent: Parent
    delay_s: float


class Send(msgspec.Struct, frozen=True):
    """Tells the driver to send one frame on one or more connections. The frame is encoded only once."""

    links: tuple[names.LinkId, ...]
    frame: messages.AnyFrame
    encoded: bytes = b""
    """The result of `wire.encode` for the frame, if it is already available."""
    shares_packet: bool = False
    """Whether the frame is compressed, and sent in one packet with other such frames. Set it only between a site relay
    and the coordinator, for a frame that contains no secret and that other frames may overtake.
    """


class Authenticated(msgspec.Struct, frozen=True):
    """Tells the driver that the peer of a connection is authenticated, and may now send large frames."""

    link: names.LinkId
    documents: bool = False
    """Whether the connection carries whole documents, as it does between the coordinator and a web role or a
    domain centre.
    """


class Close(msgspec.Struct, frozen=True):
    """Tells the driver to close a connection. The state machine does not expect a `Disconnected` input for that
    connection afterwards, but tolerates one.
    """

    link: names.LinkId
    reason: str


class Store(msgspec.Struct, frozen=True):
    """Tells the driver to atomically write signed objects and a document (`body`) to the local configuration cache.
    Each object replaces the cached object with the same key. The driver responds with `StoreResult` once the data is
    durable.
    """

    ticket: int
    objects: Mapping[str, bytes]
    body: tuple[names.Digest, bytes] | None
    keep: tuple[names.Digest, ...]
    """The digests of the stored documents that must not be removed."""
    frame: bytes = b""
    """`body` as a zstd frame, if it arrived as one, so that it need not be compressed again."""
    base: str = ""
    """The digest of the document against which `frame` is a delta. It is empty if `frame` is complete."""
    spare: bool = False
    """If true, running out of disk space or another resource is reported in `StoreResult.problem` instead of being
    fatal.
    """


class Validate(msgspec.Struct, frozen=True):
    """Tells the driver to validate the large document of a prepared revision in the background. The driver reports
    the result as `ValidationResult`.
    """

    digest: names.Digest
    body: bytes
    check: Callable[[bytes], Refusal | None]


class Accepted(msgspec.Struct, frozen=True):
    """Tells the caller that this configuration version is active and has been stored durably. The caller must now
    apply it.
    """

    version: names.Version
    digest: names.Digest
    body: bytes


class Severity(enum.StrEnum):
    """The level of a log entry (`LogEntry`) that a state machine emits."""

    INFO = "info"
    WARNING = "warning"


class LogEntry(msgspec.Struct, frozen=True):
    """A log entry: a constant message and its structured fields."""

    severity: Severity
    phrase: str
    facts: Mapping[str, str | int | float]


Input = (
    Tick
    | Opened
    | DialFailed
    | ChildConnected
    | FrameReceived
    | SlowFrameArriving
    | Disconnected
    | StoreResult
    | ValidationResult
)
