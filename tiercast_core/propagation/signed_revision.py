"""Verifies a revision's two signed objects, the target and the revision record, with one signature check. The
target contains the digest of the record, so the target's signature vouches for both objects.

Invariant: `verify_offer` returns a pair only if `mirror.verify` would return the same two objects. The invariant holds
because the coordinator puts a record's digest into a target only if the record's signature is valid.
"""

import hashlib

import msgspec

from tiercast import errors
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

_TARGET = objects.Kind.TARGET.value
_RECORD = objects.Kind.RECORD.value


def with_record_digest(target: objects.Target, record: mirror.SignedRecord | None) -> objects.Target:
    """Return a target that refers to the revision record `record`."""
    digest = b"" if record is None else hashlib.sha256(record.raw).digest()
    return msgspec.structs.replace(target, record=digest)


def sign_target(
    signer: signing.Signer, target: objects.Target, record: mirror.SignedRecord | None
) -> mirror.SignedTarget:
    """Sign a target, and include in it the digest of `record`, the revision record of the active revision. The
    caller must have verified or signed that record.
    """
    content = with_record_digest(target, record)
    return mirror.SignedTarget(signer.sign(objects.Kind.TARGET, objects.encode(content)), content)


def verify_offer(
    raws: tuple[bytes, ...], keyring: signing.Keyring
) -> tuple[mirror.SignedRecord, mirror.SignedTarget] | None:
    """Verify an offer with a single signature check, and return its revision record and target.

    Nearly every offer consists only of a revision record and the target that refers to that record. For any other
    offer, return None. The caller must then verify each object separately.
    """
    if len(raws) != 2:
        return None
    record, target = raws
    digest = hashlib.sha256(record).digest()
    try:
        target_envelope = signing.decode_envelope(target)
        if digest not in target_envelope.payload:
            return None  # before any signature is checked, and nothing is decoded that is not verified
        record_envelope = signing.decode_envelope(record)
        if (
            record_envelope.kind != _RECORD
            or record_envelope.key != target_envelope.key
            or record_envelope.cluster != target_envelope.cluster
        ):
            return None
        content = objects.decode_target(keyring.verify_envelope(target_envelope, _TARGET))
        if content.record != digest:
            return None
        metadata = objects.decode_record(record_envelope.payload)
    except errors.SignatureError, msgspec.DecodeError:
        return None
    return mirror.SignedRecord(record, metadata), mirror.SignedTarget(target, content)
