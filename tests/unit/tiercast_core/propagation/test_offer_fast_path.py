"""The shortcut for the usual offer has exactly the same effects as the general path."""

import collections
import random

import msgspec

from tiercast_core import names
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER, LINK = names.ClusterId("acme"), names.LinkId(1)
SIGNER = signing.Signer(CLUSTER, bytes(32))
TRUST = mirror.SignedTrust(b"", signing.TrustBody(1, 1, (SIGNER.unendorsed_key(),), ()))
LARGE = b"".join(b"%d" % (number * number) for number in range(1000))
FAULTS = {
    "chunk": (
        {"data": b"other"},
        {"offset": 1},
        {"size": 1},
        {"total": 99_999},
        {"base": "f" * 64},
        {"digest": "f"},
    ),
    "record": ({"revision": 0}, {"digest": "f" * 64}, {"size_bytes": 2**40}),
    "target": (
        {"seq": 1},
        {"generation": 0},
        {"prepared": objects.RevisionPointer(999, "e" * 64, 5)},
        {"unconfirmed": objects.Unconfirmed(objects.RevisionPointer(1, "e" * 64, 5), 60.0)},
    ),
}


class General(object_verifier.Verifier):
    def _is_idle(self):
        return False


def check(body):
    return object_verifier.Refusal("invalid", "the document is invalid") if body.endswith(b"invalid") else None


def offer(rng, revision, bodies, base):
    def disturbed(kind, value):
        changes = rng.choice(FAULTS[kind]) if rng.random() < 0.06 else {}
        return msgspec.structs.replace(value, **changes)

    ending = rng.choices((b"%d" % revision, b"repeated", b"invalid"), (20, 3, 1))[0]
    body = rng.choice((b"", LARGE)) + ending
    digest = encoding.digest_of(body)
    bodies.add(digest, body)
    record = disturbed("record", objects.Record(1, revision, "", digest, len(body), "admin", "", 0.0))
    signed = mirror.SignedRecord(SIGNER.sign("record", objects.encode(record)), record)
    target = disturbed("target", objects.Target(1, revision, objects.RevisionPointer(revision, digest), None, "r", 1))
    raws = (signed.raw, signed_revision.sign_target(SIGNER, target, signed).raw)
    return messages.Offer(raws, disturbed("chunk", bodies.inline(digest, base)))


def test_the_shortcut_and_the_general_path_agree():
    shortcuts = collections.Counter()
    for seed in range(20):
        rng, bodies, stores = random.Random(seed), encoding.BodyCache(), []
        floor = rng.choice((names.NO_VERSION, names.Version(1, 3)))
        both = [
            kind(mirror.Content(TRUST), encoding.BodyCache(), CLUSTER, check, floor=floor)
            for kind in (object_verifier.Verifier, General)
        ]
        for machine in both:
            machine.enable_prefetch()
        for revision in range(1, 30):
            if stores and rng.random() < 0.85:
                step = ("on_stored", stores.pop().ticket, "no space" if rng.random() < 0.05 else "")
            elif rng.random() < 0.1:
                step = ("allow_refetch",)
            else:
                step = ("on_offer", LINK, offer(rng, revision, bodies, both[0].content.digest))
            fast, general = (getattr(machine, step[0])(*step[1:]) for machine in both)
            assert fast == general, (seed, revision)
            assert len({repr((one.content, one.bodies.digests, one.is_busy, one.holding.pointer)) for one in both}) == 1
            stores += [output for output in fast or () if isinstance(output, events.Store)]
            if both[0]._direct is not None:
                shortcuts["delta" if stores[-1].base else "compressed" if stores[-1].frame else "plain"] += 1
    assert set(shortcuts) == {"plain", "compressed", "delta"}
