"""The mirror of a parent's `/config` prefix: the newest of every signed object, as raw bytes and decoded.

Immutable; a change makes a new value. It contains verified objects only, from `intake` or from the local ledger,
whose objects are verified again when they are read. Law: `take` never lowers a number;
`from_ledger(to_ledger(content))` is the same content.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from coordinator import errors, names
from coordinator.propagation.protocol import effective, objects
from coordinator.support import redaction
from coordinator.trust import signing

TARGET_KEY = "target"
RECORD_KEY = "record"
TRUST_KEY = "trust"
ADMISSION_PREFIX = "admission/"


class UnknownKindError(errors.SignatureError):
    """A signed object of a kind that only newer programs know; the caller skips it."""


class SignedTarget(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Target


class SignedRecord(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Record


class SignedTrust(msgspec.Struct, frozen=True):
    raw: bytes
    content: signing.TrustBody


class SignedAdmission(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Admission


AnySigned = SignedTarget | SignedRecord | SignedTrust | SignedAdmission


_KEYS: Mapping[type, str] = {SignedTarget: TARGET_KEY, SignedRecord: RECORD_KEY, SignedTrust: TRUST_KEY}
"""Keys in the ledger, and fields of a `Content`."""
_TRUST = objects.Kind.TRUST.value
_SHAPES: Mapping[str, tuple[Callable[[bytes, Any], AnySigned], Callable[[bytes], msgspec.Struct]]] = {
    objects.Kind.TARGET.value: (SignedTarget, objects.decode_target),
    objects.Kind.RECORD.value: (SignedRecord, objects.decode_record),
    objects.Kind.ADMISSION.value: (SignedAdmission, objects.decode_admission),
}


class Admissions(dict[names.ServerId, SignedAdmission]):
    """Admissions by server; not changed once they are part of a `Content`."""

    @functools.cached_property
    def greatest(self) -> names.Serial:
        """The greatest serial, used as cursor: admissions are sent in the order of their numbers."""
        return max((item.content.serial for item in self.values()), default=names.NO_SERIAL)


class Content(msgspec.Struct, frozen=True, dict=True):
    """The newest object of every kind."""

    trust: SignedTrust
    target: SignedTarget | None = None
    record: SignedRecord | None = None
    """The record of the active revision of `target`."""
    admissions: Mapping[names.ServerId, SignedAdmission] = {}
    runs: objects.Pointer | None = None
    """What one server runs, where that is not the active revision: set by its ServerShell, for its nodes."""

    @functools.cached_property
    def version(self) -> names.Version:
        """What runs here; cached, because every ack is compared with it."""
        if self.target is None:
            return names.NO_VERSION
        if self.runs is not None:
            return effective.version(self.target.content, self.runs)
        return self.target.content.version

    @functools.cached_property
    def digest(self) -> names.Digest:
        if self.target is None:
            return names.Digest("")
        return self.target.content.active.digest if self.runs is None else self.runs.digest

    @functools.cached_property
    def numbers(self) -> objects.Numbers:
        """The cursor of every kind; cached, because every heartbeat needs it.

        There may be thousands of admissions, which rarely change between revisions.
        """
        held = self.admissions
        greatest = held.greatest if isinstance(held, Admissions) else Admissions(held).greatest
        return objects.Numbers(
            target=names.NO_SERIAL if self.target is None else self.target.content.serial,
            trust=self.trust.content.serial,
            admission=greatest,
        )

    def take(self, signed: AnySigned) -> "Content":
        """The content with one object replaced; the caller has checked that it is newer."""
        match signed:
            case SignedTarget():
                return msgspec.structs.replace(self, target=signed)
            case SignedRecord():
                return msgspec.structs.replace(self, record=signed)
            case SignedTrust():
                return msgspec.structs.replace(self, trust=signed)
            case SignedAdmission():
                merged = Admissions({**self.admissions, signed.content.server_id: signed})
                return msgspec.structs.replace(self, admissions=merged)

    def take_all(self, signed: tuple[AnySigned, ...]) -> "Content":
        """The content with several objects replaced; merges admissions in one step, since there may be thousands."""
        trust, target, record = self.trust, self.target, self.record
        admissions: dict[names.ServerId, SignedAdmission] = {}
        for admission in signed:
            match admission:
                case SignedTarget():
                    target = admission
                case SignedRecord():
                    record = admission
                case SignedTrust():
                    trust = admission
                case SignedAdmission():
                    admissions[admission.content.server_id] = admission
        merged = Admissions({**self.admissions, **admissions}) if admissions else self.admissions
        return Content(trust, target, record, merged)

    def running(self, pointer: objects.Pointer | None) -> "Content":
        """The content for the nodes of a server that runs this revision; None for the active one."""
        return (
            self
            if pointer == self.runs
            else Content(self.trust, self.target, self.record, self.admissions, pointer)
        )


def ledger_key(signed: AnySigned) -> str:
    """The ledger key of an object."""
    key = _KEYS.get(type(signed))
    if key is not None:
        return key
    assert isinstance(signed, SignedAdmission)
    return ADMISSION_PREFIX + signed.content.server_id


def verify(raw: bytes, keyring: signing.Keyring) -> AnySigned:
    """Verify and decode any of the four kinds. Raises `errors.SignatureError`, also where the payload is invalid."""
    envelope = signing.opened(raw)
    kind = envelope.kind
    try:
        if kind == _TRUST:
            return SignedTrust(raw, keyring.renewed(raw).body)
        shape = _SHAPES.get(kind)
        if shape is None:
            raise UnknownKindError(f"no object of a hop (got {kind[:64]})")
        signed, decode = shape
        return signed(raw, decode(keyring.proved(envelope, kind)))
    except (msgspec.DecodeError, UnicodeDecodeError) as problem:
        raise errors.SignatureError(
            f"the payload of {kind} cannot be read ({redaction.reason(problem)})"
        ) from None


def from_ledger(stored: Mapping[str, bytes], keyring: signing.Keyring) -> Content:
    """The content of a ledger, with each object verified again. Raises `errors.SignatureError`.

    `keyring` is that of the identity; a newer `trust` in the ledger replaces it.
    """
    if TRUST_KEY in stored:
        keyring = keyring.renewed(stored[TRUST_KEY])
    trust_raw = stored.get(TRUST_KEY, b"")
    rest = tuple(verify(raw, keyring) for key, raw in sorted(stored.items()) if key != TRUST_KEY)
    return Content(SignedTrust(trust_raw, keyring.body)).take_all(rest)


def to_ledger(content: Content) -> dict[str, bytes]:
    """All objects by ledger key."""
    every: list[AnySigned] = [content.trust, *content.admissions.values()]
    every += [record for record in (content.target, content.record) if record is not None]
    return {ledger_key(admission): admission.raw for admission in every}
