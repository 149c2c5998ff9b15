"""A target's signature counts for the record that it names by digest, and for nothing else.

Every pair of a record and a target is offered twice: as the product checks it, and with both signatures checked. What
is reported, stored and rejected must be the same.
"""

import hashlib
import itertools
import json
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from tests.released import formats
from tiercast_core import names
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER = names.ClusterId("acme")
MIC, RETIRED, OUTSIDER = (signing.Signer(CLUSTER, bytes([number]) * 32) for number in (1, 2, 3))
ABROAD = signing.Signer(names.ClusterId("other"), bytes([1]) * 32)
TRUST = signing.TrustBody(1, 1, (RETIRED.unendorsed_key(), MIC.unendorsed_key()), (), retired=(RETIRED.key_id,))
BODY = b"{}"
DIGEST = encoding.digest_of(BODY)
RECORD = objects.Record(1, 2, "", DIGEST, len(BODY), "admin", "", 0.0)
TARGET = objects.Target(1, 2, objects.RevisionPointer(2, DIGEST), None, names.RolloutId("r2"), 1)
LINK = names.LinkId(1)


def sign(signer: signing.Signer, content: msgspec.Struct, kind: str = "record") -> bytes:
    return signer.sign(kind, objects.encode(content))


def modify_envelope(raw: bytes, **changes: Any) -> bytes:
    """The envelope with other parts, under the same signature."""
    return msgspec.msgpack.encode(msgspec.structs.replace(signing.decode_envelope(raw), **changes))


HONEST = sign(MIC, RECORD)
OTHER = msgspec.structs.replace(RECORD, message="other")
SIGNED: Mapping[str, bytes] = {
    "honest": HONEST,
    "of other words": sign(MIC, OTHER),
    "of another revision": sign(MIC, msgspec.structs.replace(RECORD, revision=1)),
    "of another body": sign(MIC, msgspec.structs.replace(RECORD, digest=names.Digest("f" * 64))),
    "by a retired key": sign(RETIRED, RECORD),
    "by an unknown key": sign(OUTSIDER, RECORD),
    "for another cluster": sign(ABROAD, RECORD),
    "as another kind": sign(MIC, RECORD, "admission"),
    "of an unknown kind": sign(MIC, RECORD, "poem"),
    "unreadable": MIC.sign("record", b"\xc1"),
}
"""Records whose signature holds: a MIC may have named any of them."""
FORGED: Mapping[str, bytes] = {
    "forged": modify_envelope(HONEST, payload=objects.encode(OTHER)),
    "forged signature": modify_envelope(HONEST, signature=bytes(64)),
    "by the name of another key": modify_envelope(sign(OUTSIDER, RECORD), key=MIC.key_id),
    "no envelope": b"\xc1",
}
STORED = {"honest", "of other words"}


def targets(record: bytes) -> Mapping[str, bytes]:
    """Targets that are offered with this record. No MIC names a record whose signature does not hold."""
    named = msgspec.structs.replace(TARGET, record=hashlib.sha256(record).digest())
    early = msgspec.structs.replace(named, active=objects.RevisionPointer(3, DIGEST))
    honest = {
        "plain": sign(MIC, TARGET, "target"),
        "naming another": signed_revision.sign_target(MIC, TARGET, mirror.SignedRecord(b"other", OTHER)).raw,
    }
    if record not in FORGED.values():
        honest |= {"naming it": sign(MIC, named, "target")}
        honest |= {"of another revision": sign(MIC, early, "target")}
    raw = sign(MIC, TARGET, "target")
    return honest | {
        "forged": modify_envelope(raw, payload=objects.encode(named)),
        "by a retired key": sign(RETIRED, named, "target"),
        "by an unknown key": sign(OUTSIDER, named, "target"),
        "for another cluster": sign(ABROAD, named, "target"),
        "as another kind": sign(MIC, named, "fresh"),
        "no envelope": b"\xc1" + hashlib.sha256(record).digest(),
    }


def taken(*raws: bytes) -> tuple[list[object], mirror.Content, str]:
    """What a child says and holds in the end, and what it complains of."""
    bodies = encoding.BodyCache()
    bodies.add(DIGEST, BODY)
    trust = mirror.SignedTrust(sign(MIC, TRUST, "trust"), TRUST)
    child = object_verifier.Verifier(mirror.Content(trust), bodies, CLUSTER, lambda _body: None)
    outputs: list[object] = list(child.on_offer(LINK, messages.Offer(raws, None)))
    for store in [one for one in outputs if isinstance(one, events.Store)]:
        outputs += child.on_stored(store.ticket)
    return outputs, child.content, child.last_rejection_reason


@pytest.mark.parametrize("record", [*SIGNED, *FORGED])
def test_a_pair_is_accepted_or_refused_as_if_both_signatures_were_checked(
    record: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = (SIGNED | FORGED)[record]
    offers = [(name, first, target) for name, target in targets(first).items()]
    found = {name: (taken(*pair), taken(*reversed(pair))) for name, *pair in offers}
    monkeypatch.setattr(signed_revision, "verify_offer", lambda *_: None)
    for name, *pair in offers:
        assert found[name] == (taken(*pair), taken(*reversed(pair))), name
        stored = found[name][0][1].record is not None
        assert stored == (record in STORED and name in {"plain", "naming another", "naming it"}), name


def test_one_signature_is_checked_for_a_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[str] = []
    honest = signing._check
    monkeypatch.setattr(signing, "_check", lambda key, envelope: (checked.append(envelope.kind), honest(key, envelope)))
    signed = signed_revision.sign_target(MIC, TARGET, mirror.SignedRecord(HONEST, RECORD))
    assert taken(HONEST, signed.raw)[1].target == signed
    assert checked == ["target"]
    assert taken(HONEST, sign(MIC, TARGET, "target"))[1].record is not None
    assert checked == ["target", "record", "target"], "a target of an older program names no record"


def test_a_released_program_reads_a_target_that_names_its_record() -> None:
    lines = formats.released()["types"]["target"]["lines"]
    assert "root: array" in lines
    assert not [line for line in lines if line.endswith("refuses unknown fields")]
    fields = [line.partition("]")[2].partition(":")[0] for line in lines if line.count("[") == 1]
    released = msgspec.defstruct("Target", fields, array_like=True)
    signed = signed_revision.sign_target(MIC, TARGET, mirror.SignedRecord(HONEST, RECORD))
    read = msgspec.msgpack.decode(signing.decode_envelope(signed.raw).payload, type=released)
    assert [getattr(read, name) for name in fields] == list(
        itertools.islice(json.loads(msgspec.json.encode(TARGET)), len(fields))
    )
