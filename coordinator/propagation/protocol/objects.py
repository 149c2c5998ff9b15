"""The signed objects that cross a hop, as content. The envelope around each is `trust.signing.Envelope`.

Law: every kind is ordered by its `Serial` (generation, seq) alone; the same serial with other bytes is a conflict.
Of `trust` the content is `trust.signing.TrustBody`.
"""

import enum
from collections.abc import Callable

import msgspec

from coordinator import names


class Kind(enum.StrEnum):
    """The kinds of signed objects; the signature covers the value."""

    TARGET = "target"
    RECORD = "record"
    TRUST = "trust"
    ADMISSION = "admission"
    FRESH = "fresh"


class Pointer(msgspec.Struct, frozen=True, array_like=True):
    """One revision and the digest of its body."""

    revision: int
    digest: names.Digest
    size_bytes: int = 0
    """Size of the body, where it is prepared: there is no record yet that has it."""


class Early(msgspec.Struct, frozen=True, array_like=True):
    """The servers that run the prepared revision before it is active; `effective.running` reads it."""

    sites: tuple[names.SiteName, ...] = ()
    servers: tuple[names.ServerId, ...] = ()
    """At most `limits.EARLY_SERVERS`."""
    below: int = 0
    """Also the servers whose `effective.position` is below this number."""


class Unconfirmed(msgspec.Struct, frozen=True, array_like=True):
    """The active revision runs on trial: a server that gets no confirmation goes back to `previous` by itself."""

    previous: Pointer
    """With `size_bytes`, because a server without that body fetches it."""
    seconds: float
    """Running time of each server, from the moment when it takes the revision."""


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The active revision, and the prepared one; signed by the active MIC."""

    generation: int
    seq: int
    active: Pointer
    prepared: Pointer | None
    rollout: names.RolloutId
    term: int
    early: Early | None = None
    unconfirmed: Unconfirmed | None = None
    record: bytes = b""
    """sha256 of the signed record of the active revision; `signed_revision` sets and reads it."""
    compatible: bool = False
    """Whether the system is in the compatibility mode (`host.compatibility`). Every next target inherits the value."""

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.seq)

    @property
    def published_mode(self) -> bool | None:
        """Return `compatible`, or None for a target of release 0.1.0, the only one that leaves `record` empty."""
        return self.compatible if self.record else None

    @property
    def version(self) -> names.Version:
        return names.Version(self.generation, self.active.revision)

    def follows(self, other: "Target") -> bool:
        """Whether it is newer in every respect, as nearly all are; otherwise compare `serial` and `version`."""
        return (
            self.generation == other.generation
            and self.seq > other.seq
            and self.active.revision > other.active.revision
        )


class Record(msgspec.Struct, frozen=True, array_like=True):
    """One per revision, signed once, when the revision gets its number."""

    generation: int
    revision: int
    parent: str
    """Digest of the body that it replaced; empty for the first."""
    digest: names.Digest
    size_bytes: int
    author: str
    message: str
    issued: float
    """Wall-clock seconds, for people; not used for ordering."""

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.revision)

    def is_of(self, target: Target) -> bool:
        """Whether it describes the active revision of `target`."""
        return self.revision == target.active.revision and self.generation == target.generation


class AdmissionState(enum.StrEnum):
    """The state of one server: placed, parked or expelled."""

    PLACED = "placed"
    PARKED = "parked"
    EXPELLED = "expelled"

    @classmethod
    def _missing_(cls, value: object) -> "AdmissionState | None":
        """An unknown state of a newer program reads as parked."""
        return cls.PARKED if isinstance(value, str) else None


class ParentAddress(msgspec.Struct, frozen=True, array_like=True):
    """An address for a server's first connection, before it has a document."""

    server: names.ServerName
    address: str
    port: int


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """The identity of one server. All admissions share one counter `seq`, so that one number is a cursor over them."""

    generation: int
    seq: int
    server_id: names.ServerId
    key_digest: str
    """sha256 of its certificate's public key, hexadecimal; empty where only the id is pinned."""
    state: AdmissionState
    name: names.ServerName
    site: names.SiteName
    """Empty while parked."""
    parents: tuple[ParentAddress, ...]
    former: str = ""
    """Digest of the former key, which stays valid until the server reports that it uses the new one."""

    def names_key(self, digest: str) -> bool:
        """Whether a peer with this key is accepted as this server; where no key is pinned, the id is enough."""
        return not self.key_digest or digest in {self.key_digest, self.former or self.key_digest}

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.seq)


class StorePoint(msgspec.Struct, frozen=True, array_like=True):
    """How far the store of the MIC that signs was committed."""

    group: str
    """Of one history of a store; points of others cannot be compared."""
    index: int
    term: int


class Fresh(msgspec.Struct, frozen=True, array_like=True):
    """MIC's freshness object, relayed unchanged; only a rising (generation, term, count) counts."""

    generation: int
    term: int
    count: int
    target: names.Serial
    trust: names.Serial
    wall: float = 0.0
    """MIC's wall clock, so that a wrong clock can be reported; not used for ordering."""
    store: StorePoint | None = None
    """By which a store that went back in time is noticed; None where the engine cannot say it."""

    @property
    def order(self) -> tuple[int, int, int]:
        return (self.generation, self.term, self.count)


class Numbers(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A cursor per kind of object: the greatest serial held."""

    target: names.Serial = names.NO_SERIAL
    trust: names.Serial = names.NO_SERIAL
    admission: names.Serial = names.NO_SERIAL


def encode(content: msgspec.Struct) -> bytes:
    """The payload to sign."""
    return msgspec.msgpack.encode(content)


_TARGET = msgspec.msgpack.Decoder(Target)
_RECORD = msgspec.msgpack.Decoder(Record)
_ADMISSION = msgspec.msgpack.Decoder(Admission)
_FRESH = msgspec.msgpack.Decoder(Fresh)


decode_target: Callable[[bytes], Target] = _TARGET.decode
"""Raises `msgspec.ValidationError` or `DecodeError`."""
decode_record: Callable[[bytes], Record] = _RECORD.decode
"""As `decode_target`. Every child decodes both with every revision, so there is no wrapper around them."""


def decode_admission(payload: bytes) -> Admission:
    """Raises `msgspec.ValidationError` or `DecodeError`."""
    return _ADMISSION.decode(payload)


def decode_fresh(payload: bytes) -> Fresh:
    """Raises `msgspec.ValidationError` or `DecodeError`."""
    return _FRESH.decode(payload)
