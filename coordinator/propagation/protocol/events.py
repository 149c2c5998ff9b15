"""Inputs and outputs of the state machines. The package docstring describes their order."""

import enum
from collections.abc import Callable, Mapping

import msgspec

from coordinator import names
from coordinator.propagation.protocol import messages


class Parent(msgspec.Struct, frozen=True):
    """The address of a parent: the expected server at an address and port, or a Unix socket path (then `port` is 0)."""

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


class Proof(msgspec.Struct, frozen=True):
    """What the connection has established about the peer, apart from its id."""

    key: str = ""
    """The digest of the peer's public key, in the form that membership records use. It is empty without TLS."""
    expired: bool = False
    """Whether the peer's certificate had expired. If so, the peer may only receive objects, ack them and renew."""
    local: bool = False
    """Whether both ends are on this machine, in which case sending costs less than compressing."""


NO_PROOF = Proof()


class Opened(msgspec.Struct, frozen=True):
    """The connection attempt with the number `dial` succeeded, and TLS authenticated the parent as `peer`."""

    dial: int
    link: names.LinkId
    peer: names.ServerId
    proof: Proof = NO_PROOF


class DialFailed(msgspec.Struct, frozen=True):
    """The connection attempt numbered `dial` failed."""

    dial: int
    reason: str
    busy: bool = False
    """Whether the parent is running but has rejected the handshake because it is overloaded."""


class Arrived(msgspec.Struct, frozen=True):
    """A child connected, and TLS or the Unix socket authenticated it as `peer`."""

    link: names.LinkId
    peer: names.ServerId
    proof: Proof = NO_PROOF


class Heard(msgspec.Struct, frozen=True):
    """An input which reports that a frame has arrived on a connection."""

    link: names.LinkId
    frame: messages.AnyFrame


class Receiving(msgspec.Struct, frozen=True):
    """A frame is arriving slowly. The peer is alive, but its heartbeats are queued behind that frame."""

    link: names.LinkId


class Gone(msgspec.Struct, frozen=True):
    """The connection was closed by either side."""

    link: names.LinkId
    reason: str


class Stored(msgspec.Struct, frozen=True):
    """The result of `Store`. Normally the batch is now durable. If `problem` is set, which is possible only with
    `Store.spare`, nothing was stored.
    """

    ticket: int
    problem: str = ""
    lacks: str = "disk_full"
    """If `problem` is set, the code of the resource that ran out."""


class Judged(msgspec.Struct, frozen=True):
    """The result of `Judge`: the reason to reject the document, or None if it is valid."""

    digest: names.Digest
    refusal: Refusal | None


# --- outputs --------------------------------------------------------------------------------------------------------


class Dial(msgspec.Struct, frozen=True):
    """Connect to `parent` after a random delay of at most `delay_s`; respond with `Opened` or `DialFailed`."""

    dial: int
    parent: Parent
    delay_s: float


class Send(msgspec.Struct, frozen=True):
    """Send one frame on one or more connections, encoding it only once."""

    links: tuple[names.LinkId, ...]
    frame: messages.AnyFrame
    encoded: bytes = b""
    """The result of `wire.encode` for the frame, if it is already available."""


class Authenticated(msgspec.Struct, frozen=True):
    """The peer is authenticated: large frames are allowed from here on."""

    link: names.LinkId
    documents: bool = False
    """Whether the connection carries whole documents, as it does between the coordinator and a web role or a
    domain centre.
    """
    protocol: int = messages.PROTOCOL
    """The negotiated protocol version. Only greetings are sent before the peer's hello or welcome arrives."""


class Close(msgspec.Struct, frozen=True):
    """Close the connection. No `Gone` is expected afterwards, but a late one is harmless."""

    link: names.LinkId
    reason: str


class Store(msgspec.Struct, frozen=True):
    """Atomically replace the cached `objects` by key and add `body`. Respond with `Stored` once both are durable."""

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
    """If true, running out of disk space or another resource is reported in `Stored.problem` instead of being
    fatal.
    """


class Judge(msgspec.Struct, frozen=True):
    """Validate a large prepared `body` in the background, and respond with `Judged`."""

    digest: names.Digest
    body: bytes
    check: Callable[[bytes], Refusal | None]


class Accepted(msgspec.Struct, frozen=True):
    """Tells the caller that this version is stored durably and is active, so the caller must run it."""

    version: names.Version
    digest: names.Digest
    body: bytes


class Severity(enum.StrEnum):
    """The log level of a note."""

    INFO = "info"
    WARNING = "warning"


class Note(msgspec.Struct, frozen=True):
    """A log entry: a constant message and its structured fields."""

    severity: Severity
    phrase: str
    facts: Mapping[str, str | int | float]


Input = Tick | Opened | DialFailed | Arrived | Heard | Receiving | Gone | Stored | Judged
HopOutput = Dial | Send | Authenticated | Close | Store | Judge | Accepted | Note
