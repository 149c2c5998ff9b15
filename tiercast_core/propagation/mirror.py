"""Holds a child's copy (mirror) of its parent's `/config` prefix. The mirror contains the newest signed object of
each kind, both as raw bytes and decoded.

A mirror is immutable, so every change creates a new value. A mirror contains only verified objects, which come from
`object_verifier` or from the local configuration cache (`hop.ledger`). Cached objects are verified again when they are
read.

Invariants:

- `with_object` never lowers a serial number.
- `from_ledger(to_ledger(content))` equals `content`.
"""

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.propagation.protocol import effective, objects
from tiercast_core.trust import signing

TARGET_KEY = "target"
RECORD_KEY = "record"
TRUST_KEY = "trust"
RETIREMENTS_KEY = "retirements"
"""The key of `SignedTrust.retirements` in the local configuration cache."""
ADMISSION_PREFIX = "admission/"


class UnknownKindError(errors.SignatureError):
    """The signed object is of a kind that only newer versions of Tiercast know. The caller should skip the object."""


class SignedTarget(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Target

    @property
    def has_first_release_rules(self) -> bool:
        """Whether the target has the compatibility mode 0.1. A target of release 0.1.0 itself has no `record`."""
        return self.content.compatible or not self.content.record


class SignedRecord(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Record


class SignedTrust(msgspec.Struct, frozen=True):
    raw: bytes
    content: signing.TrustBody
    retirements: bytes = b""
    """An earlier trust bundle, if it has retired keys that `raw` still lists. `content` does not trust those keys."""


class SignedAdmission(msgspec.Struct, frozen=True):
    raw: bytes
    content: objects.Admission


AnySigned = SignedTarget | SignedRecord | SignedTrust | SignedAdmission


_KEYS: Mapping[type, str] = {SignedTarget: TARGET_KEY, SignedRecord: RECORD_KEY, SignedTrust: TRUST_KEY}
"""The key of each kind of object in the local cache, which is also its field name in `Content`."""
_TRUST = objects.Kind.TRUST.value
_SHAPES: Mapping[str, tuple[Callable[[bytes, Any], AnySigned], Callable[[bytes], msgspec.Struct]]] = {
    objects.Kind.TARGET.value: (SignedTarget, objects.decode_target),
    objects.Kind.RECORD.value: (SignedRecord, objects.decode_record),
    objects.Kind.ADMISSION.value: (SignedAdmission, objects.decode_admission),
}


class Admissions(dict[names.ServerId, SignedAdmission]):
    """The membership records by server. The mapping must not change once it is part of a `Content`."""

    @functools.cached_property
    def greatest(self) -> names.Serial:
        """Return the highest serial number among the membership records. A parent sends the records in ascending
        order, so this number tells the parent which records the child already has.
        """
        return max((item.content.serial for item in self.values()), default=names.NO_SERIAL)


class Content(msgspec.Struct, frozen=True, dict=True):
    """The newest signed objects that a process has: the trust bundle, the target, the revision record and the
    membership records.
    """

    trust: SignedTrust
    target: SignedTarget | None = None
    record: SignedRecord | None = None
    """The record of the active revision of `target`."""
    admissions: Mapping[names.ServerId, SignedAdmission] = {}
    runs: objects.RevisionPointer | None = None
    """The revision that this server runs, if that is not the active one. The server agent sets it for its
    workers.
    """

    @functools.cached_property
    def version(self) -> names.Version:
        """Return the configuration version that this server runs. The result is cached, because every ack is
        compared with this version.
        """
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
    def numbers(self) -> objects.SerialNumbers:
        """Return the highest serial number of each kind of object.

        The result is cached, because every heartbeat needs it and there may be thousands of membership records.
        """
        admissions = self.admissions
        greatest = admissions.greatest if isinstance(admissions, Admissions) else Admissions(admissions).greatest
        return objects.SerialNumbers(
            target=names.NO_SERIAL if self.target is None else self.target.content.serial,
            trust=self.trust.content.serial,
            admission=greatest,
        )

    def spares(self, held: names.Serial) -> bool:
        """Return whether a server whose target has the serial number `held` must not receive this target, because
        the server's revision is newer than the one that a recovery found.
        """
        recovered = () if self.target is None else self.target.content.recovered
        return bool(recovered) and objects.is_unrecovered(held, recovered)

    def with_object(self, signed: AnySigned) -> Content:
        """Return a copy of this content in which `signed` replaces the previous object of its kind. The caller must
        have checked that `signed` is newer.
        """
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

    def with_objects(self, signed: tuple[AnySigned, ...]) -> Content:
        """Return a copy of this content in which each object in `signed` replaces its previous version. Membership
        records are merged in one step, because there may be thousands.
        """
        trust, target, record = self.trust, self.target, self.record
        admissions: dict[names.ServerId, SignedAdmission] = {}
        for item in signed:
            match item:
                case SignedTarget():
                    target = item
                case SignedRecord():
                    record = item
                case SignedTrust():
                    trust = item
                case SignedAdmission():
                    admissions[item.content.server_id] = item
        merged = Admissions({**self.admissions, **admissions}) if admissions else self.admissions
        return Content(trust, target, record, merged)

    def with_running(self, pointer: objects.RevisionPointer | None) -> Content:
        """Return a copy of these signed objects that tells a server's worker processes to run the revision
        `pointer`. If `pointer` is None, the workers run the active revision.
        """
        return self if pointer == self.runs else Content(self.trust, self.target, self.record, self.admissions, pointer)


def ledger_key(signed: AnySigned) -> str:
    """Return the key under which an object is stored in the local configuration cache."""
    key = _KEYS.get(type(signed))
    if key is not None:
        return key
    assert isinstance(signed, SignedAdmission)
    return ADMISSION_PREFIX + signed.content.server_id


def verify(raw: bytes, keyring: signing.Keyring) -> AnySigned:
    """Verify and decode a signed object. Raises `errors.SignatureError` if its signature or its payload is
    invalid.
    """
    envelope = signing.decode_envelope(raw)
    kind = envelope.kind
    try:
        if kind == _TRUST:
            return SignedTrust(raw, keyring.verify_update(raw).body)
        shape = _SHAPES.get(kind)
        if shape is None:
            raise UnknownKindError(f"unknown kind of signed object: {kind[:64]}")
        signed, decode = shape
        return signed(raw, decode(keyring.verify_envelope(envelope, kind)))
    except msgspec.DecodeError as problem:
        raise errors.SignatureError(
            f"the payload of the signed {kind} object cannot be read ({redaction.reason(problem)})"
        ) from None


def valid_objects(raws: Iterable[bytes], keyring: signing.Keyring) -> Iterator[AnySigned]:
    """Yield the objects that `verify` accepts. A valid trust bundle applies to the objects that follow it."""
    for raw in raws:
        try:
            signed = verify(raw, keyring)
        except errors.SignatureError:
            continue
        if isinstance(signed, SignedTrust):
            keyring = signing.Keyring(keyring.cluster, signed.content)
        yield signed


def from_ledger(stored: Mapping[str, bytes], keyring: signing.Keyring) -> Content:
    """Load the signed objects from the local configuration cache, and verify each object again. Raises
    `errors.SignatureError` if an object is invalid.

    `keyring` comes from the server's identity. If the cache contains a newer trust bundle, that bundle's keys are
    used instead.
    """
    trust = stored_trust(stored, keyring)
    keyring = signing.Keyring(keyring.cluster, trust.content)
    others = (raw for key, raw in sorted(stored.items()) if key not in {TRUST_KEY, RETIREMENTS_KEY})
    return Content(trust).with_objects(tuple(verify(raw, keyring) for raw in others))


def stored_trust(stored: Mapping[str, bytes], keyring: signing.Keyring) -> SignedTrust:
    """Load only the trust bundle from the local configuration cache; see `from_ledger`."""
    raw, retirements = stored.get(TRUST_KEY, b""), stored.get(RETIREMENTS_KEY, b"")
    body = keyring.verify_update(raw).body if raw else keyring.body
    # The cache has verified the earlier bundle, which can only take trust away.
    kept = signing.with_retirements(body, signing.decode_unverified(retirements)) if retirements else body
    return SignedTrust(raw, kept, b"" if kept is body else retirements)


def to_ledger(content: Content) -> dict[str, bytes]:
    """Return the bytes of all signed objects, keyed by the names under which the local configuration cache stores
    them.
    """
    every: list[AnySigned] = [content.trust, *content.admissions.values()]
    every += [item for item in (content.target, content.record) if item is not None]
    return {ledger_key(signed): signed.raw for signed in every}
