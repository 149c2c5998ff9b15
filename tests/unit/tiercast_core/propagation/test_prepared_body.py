"""The document of a prepared revision at one tier. A document that counts as held is in memory and on disk, whichever
other events intervene."""

import random

import msgspec

from tests.security import cluster
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.child import object_verifier, prepared_body
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding

PARENT = names.LinkId(1)
MADE = cluster.Cluster()


def body(text: str) -> bytes:
    """Return a document that needs more than one chunk."""
    return random.Random(text).randbytes(limits.CHUNK_BYTES + 1)


class Tier:
    """A tier that accepts offers, and serves its own pulls from its parent's documents. `disk` is the content of a
    configuration cache that keeps only what it is instructed to keep."""

    def __init__(self) -> None:
        bodies = encoding.BodyCache()
        bodies.add(MADE.digest, MADE.body)
        self.disk = {MADE.digest}
        self.room = True
        self.stores: list[events.Store] = []
        self.validations: list[events.Validate] | None = None
        """The pending validation requests, for a test that responds to them itself."""
        self.parent = encoding.BodyCache()
        self.verifier = object_verifier.Verifier(MADE.content, bodies, cluster.CLUSTER, lambda _body: None)
        self.verifier.enable_prefetch()
        assert MADE.content.target is not None
        self.target = MADE.content.target.content

    def moves(self, **changed: object) -> messages.Offer:
        """Offer the next target."""
        self.target = msgspec.structs.replace(self.target, seq=self.target.seq + 1, **changed)
        return self.offer(MADE.sign(objects.Kind.TARGET, self.target))

    def offer(self, *raws: bytes) -> messages.Offer:
        assert self.verifier.content.record is not None
        return messages.Offer((self.verifier.content.record.raw, *raws), None)

    def pointer(self, text: str, revision: int) -> objects.RevisionPointer:
        data = body(text)
        self.parent.add(encoding.digest_of(data), data)
        return objects.RevisionPointer(revision, encoding.digest_of(data), len(data))

    def activates(self, pointer: objects.RevisionPointer) -> messages.Offer:
        record = objects.Record(1, pointer.revision, "", pointer.digest, pointer.size_bytes, "a", "", 0.0)
        self.target = msgspec.structs.replace(self.target, seq=self.target.seq + 1, active=pointer, prepared=None)
        signed = MADE.sign(objects.Kind.RECORD, record), MADE.sign(objects.Kind.TARGET, self.target)
        return messages.Offer(signed, None)

    def settle(self, outputs: tuple[object_verifier.Output, ...]) -> None:
        """Process all resulting outputs until none is left."""
        todo = list(outputs)
        while todo:
            match todo.pop(0):
                case events.Store(ticket, spare=True) as store if not self.room:
                    self.stores.append(store)
                    todo += self.verifier.on_stored(ticket, "no space left")
                case events.Validate() as validation if self.validations is not None:
                    self.validations.append(validation)
                case events.Validate(digest, found, check):
                    todo += self.verifier.on_validated(digest, check(found))
                case events.Store(ticket, _raws, stored, keep) as store:
                    self.stores.append(store)
                    self.disk = {one for one in self.disk if one in keep}
                    self.disk |= set() if stored is None else {stored[0]}
                    todo += self.verifier.on_stored(ticket)
                case events.Send(_links, messages.Pull() as pull):
                    chunk = self.parent.chunk(names.Digest(pull.digest), "", pull.offset)
                    todo += () if chunk is None else self.verifier.on_chunk(PARENT, chunk)
                case _:
                    pass

    def takes(self, offer: messages.Offer) -> None:
        self.settle(self.verifier.on_offer(PARENT, offer))


def test_a_late_body_is_not_mistaken_for_that_of_a_newer_prepared_revision() -> None:
    tier = Tier()
    first, second = tier.pointer("first", 2), tier.pointer("second", 3)
    outputs = tier.verifier.on_offer(PARENT, tier.moves(prepared=first))
    (store,) = [one for one in outputs if isinstance(one, events.Store)]
    outputs = tier.verifier.on_stored(store.ticket)
    assert [type(one.frame) for one in outputs if isinstance(one, events.Send)] == [messages.Pull]
    outputs = tier.verifier.on_offer(PARENT, tier.moves(prepared=second))
    for offset in (0, limits.CHUNK_BYTES):
        chunk = tier.parent.chunk(first.digest, "", offset)
        assert chunk is not None
        tier.verifier.on_chunk(PARENT, chunk)
    tier.settle(outputs)
    assert (tier.verifier.holding.digest, tier.verifier.holding.stage) == (
        second.digest,
        prepared_body.DownloadStage.HELD,
    )
    assert second.digest in tier.verifier.bodies
    assert second.digest in tier.disk


def test_a_cached_body_is_on_the_disk() -> None:
    tier = Tier()
    first = tier.pointer("first", 2)
    tier.takes(tier.moves(prepared=first))
    tier.takes(tier.activates(first))
    tier.takes(tier.moves(rollout=names.RolloutId("again")))
    tier.takes(tier.activates(objects.RevisionPointer(3, MADE.digest, len(MADE.body))))
    assert tier.verifier.content.digest == MADE.digest
    assert MADE.digest in tier.disk


def test_a_chunk_that_never_fits_is_requested_by_the_heartbeat_and_not_at_once() -> None:
    tier = Tier()
    first = tier.pointer("first", 2)
    outputs = tier.verifier.on_offer(PARENT, tier.moves(prepared=first))
    (store,) = [one for one in outputs if isinstance(one, events.Store)]
    tier.verifier.on_stored(store.ticket)
    bad = messages.Chunk(first.digest, "", 0, 10, first.size_bytes + 1, b"0123456789")
    pulls = [len(tier.verifier.on_chunk(PARENT, bad)) for _ in range(5)]
    assert pulls == [1, 0, 0, 0, 0]
    assert tier.verifier.retry_stalled(PARENT) == ()
    tier.settle(tier.verifier.retry_stalled(PARENT))
    assert tier.verifier.holding.stage is prepared_body.DownloadStage.HELD


def holding_status(tier: Tier) -> tuple[str, list[str]]:
    status = tier.verifier.holding.status()
    return status.stage, [problem.code for problem in status.troubles]


def beats(tier: Tier, count: int) -> None:
    for _ in range(count):
        tier.settle(tier.verifier.retry_stalled(PARENT))


def test_a_body_that_does_not_fit_on_disk_is_rejected_with_a_reason_and_accepted_once_space_is_free() -> None:
    tier = Tier()
    first = tier.pointer("first", 2)
    tier.room = False
    tier.takes(tier.moves(prepared=first))
    assert holding_status(tier) == ("refused", [prepared_body.NO_ROOM])
    assert first.digest not in tier.verifier.bodies, "what is on the shelf is on the disk"
    assert [(bool(one.objects), one.spare) for one in tier.stores] == [(True, False), (False, True)]
    beats(tier, prepared_body.AGAIN_BEATS)
    assert holding_status(tier) == ("refused", [prepared_body.NO_ROOM])
    tier.room = True
    beats(tier, prepared_body.AGAIN_BEATS - 2)
    assert len(tier.stores) == 3, "not asked for with every heartbeat"
    beats(tier, 4)
    assert holding_status(tier) == ("held", [])
    assert first.digest in tier.verifier.bodies


def test_a_body_that_did_not_fit_on_disk_is_pulled_again_when_its_revision_becomes_active() -> None:
    tier = Tier()
    first = tier.pointer("first", 2)
    tier.room = False
    tier.takes(tier.moves(prepared=first))
    tier.takes(tier.activates(first))
    assert tier.verifier.content.digest == first.digest
    assert first.digest in tier.disk


def test_a_large_body_is_validated_in_a_thread_and_a_late_verdict_is_ignored() -> None:
    tier = Tier()
    tier.validations = []
    first, second = tier.pointer("first", 2), tier.pointer("second", 3)
    tier.takes(tier.moves(prepared=first))
    assert (holding_status(tier), len(tier.validations)) == (("coming", []), 1)
    tier.takes(tier.moves(prepared=second))
    tier.settle(tier.verifier.on_validated(first.digest, prepared_body.Refusal("invalid_document", "not here")))
    assert holding_status(tier) == ("coming", [])
    tier.settle(tier.verifier.on_validated(second.digest, None))
    assert holding_status(tier) == ("held", [])
    tier.settle(tier.verifier.on_validated(second.digest, prepared_body.Refusal("invalid_document", "said twice")))
    assert holding_status(tier) == ("held", [])


def test_a_body_that_the_tier_rejected_is_accepted_after_a_retry() -> None:
    tier = Tier()
    tier.validations = []
    first = tier.pointer("first", 2)
    tier.takes(tier.moves(prepared=first))
    tier.settle(tier.verifier.on_validated(first.digest, prepared_body.Refusal("invalid_document", "not here")))
    beats(tier, 2 * prepared_body.AGAIN_BEATS)
    assert holding_status(tier) == ("refused", ["invalid_document"])
    tier.verifier.allow_refetch()
    beats(tier, 2)
    tier.settle(tier.verifier.on_validated(first.digest, None))
    assert holding_status(tier) == ("held", [])


def test_an_oversized_body_and_a_mismatching_body_are_reported() -> None:
    tier = Tier()
    tier.takes(tier.moves(prepared=objects.RevisionPointer(2, names.Digest("a" * 64), limits.DOCUMENT_BYTES + 1)))
    assert holding_status(tier) == ("refused", ["too_large"])
    tier.verifier.allow_refetch()
    assert holding_status(tier) == ("refused", ["too_large"])
    first = tier.pointer("first", 3)
    outputs = tier.verifier.on_offer(PARENT, tier.moves(prepared=first))
    (store,) = [one for one in outputs if isinstance(one, events.Store)]
    tier.verifier.on_stored(store.ticket)
    bad = messages.Chunk(first.digest, "", 0, 10, first.size_bytes + 1, b"0123456789")
    tier.verifier.on_chunk(PARENT, bad)
    assert holding_status(tier) == ("coming", [])
    tier.verifier.on_chunk(PARENT, bad)
    assert holding_status(tier) == ("coming", [prepared_body.DIFFERS])
    beats(tier, 2)
    assert holding_status(tier) == ("held", [])


def test_a_full_disk_rejects_the_active_revision_with_a_reason_and_accepts_it_once_space_is_free() -> None:
    """A server that exited because of a full disk would be offline, and could not report the reason."""
    tier = Tier()
    tier.verifier.patient = True
    tier.room = False
    offer = tier.activates(tier.pointer("first", 2))
    (store, *_) = [one for one in pulled(tier, offer) if isinstance(one, events.Store)]
    (refused,) = [
        one for one in tier.verifier.on_stored(store.ticket, "full") if isinstance(one, object_verifier.Refused)
    ]
    assert (refused.version.revision, refused.refusal.code) == (2, prepared_body.DISK_FULL)
    assert tier.verifier.content.version.revision == 1
    assert tier.target.active.digest not in tier.verifier.bodies, "what is on the shelf is on the disk"
    assert tier.verifier.has_rejected(tier.target.serial)
    beats(tier, object_verifier.ROOM_BEATS)
    assert not tier.verifier.has_rejected(tier.target.serial)
    tier.room = True
    tier.takes(offer)
    assert tier.verifier.content.version.revision == 2
    assert tier.target.active.digest in tier.disk


def pulled(tier: Tier, offer: messages.Offer) -> list[object]:
    """Return the outputs that follow once the whole document has arrived."""
    outputs: list[object] = list(tier.verifier.on_offer(PARENT, offer))
    for one in outputs:
        if isinstance(one, events.Send) and isinstance(one.frame, messages.Pull):
            chunk = tier.parent.chunk(names.Digest(one.frame.digest), "", one.frame.offset)
            assert chunk is not None
            outputs += tier.verifier.on_chunk(PARENT, chunk)
    return outputs


def test_a_server_stores_the_earlier_revisions_of_its_own_site_and_the_prepared_one() -> None:
    tier = Tier()
    tier.verifier.enable_prefetch(server=cluster.sid("n2"))
    prepared, own, other = (tier.pointer(text, 2) for text in ("prepared", "own", "other"))
    earlier = (
        objects.EarlierRevision(own, (names.SiteName("north"),)),
        objects.EarlierRevision(other, (names.SiteName("central"),)),
    )
    tier.takes(tier.moves(prepared=prepared, earlier_revisions=earlier))
    assert tier.disk == {MADE.digest, prepared.digest, own.digest}
    tier.takes(tier.activates(tier.pointer("next", 3)))
    assert own.digest in tier.disk
    assert own.digest in tier.verifier.bodies


def test_a_worker_process_tells_apart_two_revisions_with_the_same_document() -> None:
    tier = Tier()
    tier.verifier.led = True
    fix, prepared = tier.pointer("same", 2), tier.pointer("same", 4)
    offer = tier.moves(prepared=prepared, earlier_revisions=(objects.EarlierRevision(fix, ()),))
    tier.takes(msgspec.structs.replace(offer, runs=fix.digest, runs_revision=fix.revision))
    assert tier.verifier.content.runs == fix
