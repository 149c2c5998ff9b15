"""Verifies, stores and accepts the signed objects and documents that a process receives. They come from the parent,
or from a child that has newer objects than this process.

Every object is verified first. Its serial number then decides what happens to it, and clocks play no part:

- A newer object is accepted, and an identical object is accepted again.
- An older object is rejected.
- An object with a known serial number but different bytes is rejected and reported.

A *target* is the signed object that says which revision is active. A target is accepted only together with its
revision record and its document. The document's size, digest and content are checked first.

Nothing takes effect before it is durable. Only one disk write (`Store`) is in progress at a time. Objects that
arrive during a write wait for the next write.

Every child runs this code for every revision, so the common case must be cheap. A test of a single attribute skips
each rarely used feature. The usual offer contains the whole next revision and takes a fast path, which produces the
same outputs as the general path.

Invariants:

- The accepted version never decreases (I3). A worker process runs the version that its server agent selects.
- A document that has failed is not pulled twice in a row.
"""

from collections.abc import Callable, Sequence

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.child import next_target, prepared_body, refusal_log
from tiercast_core.propagation.protocol import effective, events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

Refusal = prepared_body.Refusal


class Refused(msgspec.Struct, frozen=True):
    """Tells the caller that a configuration version was rejected. The caller must report the rejection in the
    server's ack.
    """

    version: names.Version
    digest: names.Digest
    refusal: Refusal


class ContentStored(msgspec.Struct, frozen=True):
    """Tells the caller that newer signed objects or documents have been stored durably. The objects are now in
    `Verifier.content`, and the documents are in the document cache.
    """


_CHANGED = ContentStored()

Output = events.Send | events.Store | events.Validate | events.Accepted | events.LogEntry | Refused | ContentStored

Check = Callable[[bytes], Refusal | None]
"""A callback that validates a received document. It applies the same limits as the validation of an uploaded
document, and has no side effects.
"""

_NO_FRAME = (names.Digest(""), "", b"")
ROOM_BEATS = 3  # heartbeats until a full disk is tried again
AT_ONCE_BYTES = (
    limits.CHUNK_BYTES
)  # a larger body that is not to run yet is checked in another thread: expanding 32 MiB takes seconds


def _always() -> bool:
    return True


class Verifier:
    """The state machine with which a process verifies, stores and accepts the signed objects and documents that it
    receives.
    """

    keeps_target = False
    """Whether new targets are ignored for now. The heartbeats make the parent offer its target again later."""

    def __init__(
        self,
        content: mirror.Content,
        shelf: encoding.BodyCache,
        cluster: names.ClusterId,
        check: Check,
        *,
        floor: names.Version = names.NO_VERSION,
        own: names.ServerId | None = None,
    ) -> None:
        """Start from the signed objects in `content`, which were loaded from disk.

        `floor` is the oldest version to accept. It is set if the document of a previously accepted version was lost
        through disk damage. If `own` is given, only the membership record of that server is accepted. Otherwise the
        records of all servers are accepted.
        """
        self.relays = False
        """Whether this process forwards documents to children, in the compressed form in which they arrived."""
        self._floor = floor
        self._own = own
        self.content = content
        self.bodies = shelf
        self.keyring = signing.Keyring(cluster, content.trust.content)
        self._check = check
        self._prefetches = prepared_body.Prefetches(own)
        self.holding = self._prefetches.prepared
        self._holds = False
        self._entitled: Callable[[], bool] = _always
        self._storing_held: tuple[names.Digest, bytes] | None = None
        self._parent: names.LinkId | None = None
        """The connection on which chunks of the prepared revision's document are requested."""
        self._staged: dict[str, tuple[mirror.AnySigned, ...]] = {}
        self._staged_body: tuple[names.Digest, bytes] | None = None
        self._frame = _NO_FRAME
        """The digest, delta base and zstd frame of the most recently received document (see
        `Assembly.received_form`).
        """
        self._storing: tuple[mirror.AnySigned, ...] | None = None
        self._direct: tuple[mirror.SignedTarget, mirror.SignedRecord] | None = None
        """The target and revision record that are being stored by the fast path (`_store_directly`), if any."""
        self._ticket = 0
        self._pending_target: next_target.PendingTarget | None = None
        self._refused: names.Serial | None = None
        self._storing_body: names.Digest | None = None
        """Digest of the document that is being stored."""
        self.patient = False
        """Whether a full disk causes new targets to be rejected until space is free, instead of being fatal."""
        self._beats_without_room: int | None = None
        self._complaints = refusal_log.RejectionLog()
        self.led = False
        """True in a worker process. A worker process does not choose which of the target's revisions to run: the
        server agent tells it in `Offer.runs`.
        """
        self.excerpted: set[names.Digest] = set()
        """In a worker process, the digests of the documents for which the cache holds only an excerpt."""
        self._runs: objects.RevisionPointer | None = None
        self.in_use = frozenset[names.Digest]()
        """The digests of the documents that this process is running. They are kept even if no signed target refers to
        them any more.
        """

    def enable_prefetch(self, entitled: Callable[[], bool] = _always, server: names.ServerId | None = None) -> None:
        """Start prefetching the documents of the prepared revision and of the earlier revisions for the site of
        `server`, which defaults to `own`. Prefetching pauses while the callback `entitled` returns False.
        """
        self._holds, self._entitled, self._prefetches.server = True, entitled, server or self._own
        self._start_prefetch(self.content)

    def take_excerpt(self, digest: names.Digest, excerpt: bytes) -> None:
        """Let an excerpt from the server agent stand for the document with this digest, so that the document is not
        pulled.
        """
        if digest not in self.bodies:
            self.bodies.add(digest, excerpt)
            self.excerpted.add(digest)

    @property
    def last_rejection_reason(self) -> str:
        """Return the latest reason for rejecting a signed object from a connection that is still open, or an empty
        string if there is none.
        """
        return self._complaints.last

    @property
    def is_busy(self) -> bool:
        """Return whether a download or a disk write is still pending for a received object."""
        return self._storing is not None or bool(self._staged) or self._pending_target is not None

    @property
    def target_being_stored(self) -> objects.Target | None:
        """Return the signed target that is currently being written to disk, or None if no target is being written."""
        for signed in self._storing or ():
            if isinstance(signed, mirror.SignedTarget):
                return signed.content
        return None

    # --- objects ---------------------------------------------------------------------------------------------------

    def on_offer(self, link: names.LinkId, offer: messages.Offer, *, below: bool = False) -> tuple[Output, ...]:
        """Handle an offer of signed objects. The offer comes from the parent or, if `below` is set, from a child
        that has newer objects.

        Membership records are accepted only from the parent, which sends all of them in ascending order. This
        process tracks only the highest serial number that it has received. A single record from a child could raise
        that number, and the process would then never request the missing records with lower numbers.
        """
        if link and not below:
            self._parent = link
        pair = signed_revision.verify_offer(offer.objects, self.keyring)
        if pair is not None and offer.body is not None and self._is_idle():
            store = self._store_directly(pair[0], pair[1], offer.body)
            if store is not None:
                return (store,)
        if pair is None:
            outputs, records = self._process_objects(link, offer, below=below)
        else:
            outputs, records = list(self._consider_target(link, pair[1])), [pair[0]]
        if self.led:
            self._choose(link, offer)
        if self._pending_target is not None and self._pending_target.link == link:
            outputs += self._find_record_for_target(self._pending_target, records)
            if offer.body is not None:
                outputs += self._add_chunk(link, offer.body)
        return (*outputs, *self._next_outputs())

    def _process_objects(
        self, link: names.LinkId, offer: messages.Offer, *, below: bool
    ) -> tuple[list[Output], list[mirror.SignedRecord]]:
        """Verify and process the signed objects of an offer. Return the resulting outputs and the offer's revision
        records.

        The revision records are verified but not processed. The caller processes them once their target is known.
        """
        outputs: list[Output] = []
        records: list[mirror.SignedRecord] = []
        admissions: list[mirror.SignedAdmission] = []
        for raw in offer.objects:
            try:
                signed = mirror.verify(raw, self.keyring)
            except mirror.UnknownKindError:
                continue  # from a newer program; no fault of the parent
            except errors.SignatureError as problem:
                outputs += self._complaints.add("rejected an object", link, problem.message)
                continue
            match signed:
                case mirror.SignedTarget():
                    outputs += self._consider_target(link, signed)
                case mirror.SignedRecord():
                    records.append(signed)
                case mirror.SignedAdmission():
                    admissions.append(signed)
                case mirror.SignedTrust():
                    outputs += self._consider_trust(link, signed)
        if admissions and not below and offer.after <= self._highest_membership_serial():
            for admission in admissions:
                outputs += self._consider_admission(link, admission)
        return outputs, records

    def _next_outputs(self) -> list[Output]:
        """Return the outputs that can be started now: requests for the next chunks of documents, and the next disk
        write.
        """
        outputs: list[Output] = []
        if self._pending_target is not None:
            base = self.content.digest
            pull = self._pending_target.next_pull("" if base in self.excerpted else base)
            if pull is not None:
                outputs.append(events.Send((self._pending_target.link,), pull))
        if self._storing is None and (self._staged or self._prefetches.unstored):
            outputs.append(self._flush())
        if self._prefetches.is_in_use:
            outputs += self._pull_prepared()
        return outputs

    def _highest_membership_serial(self) -> names.Serial:
        """Return the highest serial number among the accepted membership records, including those not yet
        durable.
        """
        pending = [signed for group in self._staged.values() for signed in group] + list(self._storing or ())
        serials = [signed.content.serial for signed in pending if isinstance(signed, mirror.SignedAdmission)]
        return max([*serials, self.content.numbers.admission])

    def _consider_trust(self, link: names.LinkId, signed: mirror.SignedTrust) -> Sequence[Output]:
        current, new = self.content.trust, signed.content.serial
        if new == current.content.serial and current.raw and signed.raw != current.raw:
            return self._complaints.add(
                "two different trust bundles have the same serial number", link, f"seq {new.seq}"
            )
        if new > current.content.serial:
            self.keyring = signing.Keyring(self.keyring.cluster, signed.content)
            if signed.content != signing.decode_unverified(signed.raw):
                signed = msgspec.structs.replace(signed, retirements=current.retirements or current.raw)
            self._queue_for_storing(signed)
        return ()

    def _consider_admission(self, link: names.LinkId, signed: mirror.SignedAdmission) -> Sequence[Output]:
        if self._own is not None and signed.content.server_id != self._own:
            return ()
        current = self.content.admissions.get(signed.content.server_id)
        if current is not None and current.content.serial == signed.content.serial and current.raw != signed.raw:
            return self._complaints.add(
                "two different membership records have the same serial number", link, signed.content.server_id
            )
        if current is None or signed.content.serial > current.content.serial:
            self._queue_for_storing(signed)
        return ()

    def _consider_target(self, link: names.LinkId, signed: mirror.SignedTarget) -> Sequence[Output]:
        if self.keeps_target:
            return ()
        if self._pending_target is not None and self._pending_target.should_switch_link(link, signed.raw):
            self._pending_target = None
        new, current = signed.content, self._newest_target()
        if self._floor is not names.NO_VERSION and new.version < self._floor:
            return self._complaints.add(next_target.OUTDATED, link, f"offered {new.version}, accepted {self._floor}")
        # A worker process whose roles have moved to a waiting application gets that application's older target.
        may_move = self.led and current is not None and (new.applications or current.content.applications)
        is_moved = may_move and current is not None and new.serial < current.content.serial
        if current is not None and not is_moved and not new.follows(current.content):
            if not self.led and objects.is_unrecovered(current.content.serial, new.recovered):
                return ()
            complaint = next_target.check_target_is_newer(signed, current)
            if complaint is not None:
                phrase, detail = complaint
                return self._complaints.add(phrase, link, detail) if phrase else ()
        if self._refused is None or new.serial != self._refused:
            self._pending_target = next_target.PendingTarget(link, signed)
        return ()

    def _choose(self, link: names.LinkId, offer: messages.Offer) -> None:
        """Record which revision the server agent has selected for this worker process.

        A signed target can refer to several revisions. The agent may therefore send the same target again and
        select a different revision.
        """
        wanted, current = self._pending_target, self.content.target
        if wanted is None and current is not None:
            wanted = next_target.PendingTarget(link, current)
        if wanted is not None and wanted.target.raw in offer.objects:
            runs = effective.find_by_digest(wanted.target.content, offer.runs, offer.runs_revision)
            if runs != wanted.runs:
                wanted = next_target.PendingTarget(link, wanted.target, runs=runs)
            same = wanted.target is current and runs == self.content.runs
            self._pending_target = None if same else wanted

    def _newest_target(self) -> mirror.SignedTarget | None:
        if self._pending_target is not None:
            return self._pending_target.target
        if self._staged or self._storing:
            for batch in (self._staged.get(mirror.TARGET_KEY, ()), self._storing or ()):
                for signed in batch:
                    if isinstance(signed, mirror.SignedTarget):
                        return signed
        return self.content.target

    # --- the shortcut ----------------------------------------------------------------------------------------------

    def _is_idle(self) -> bool:
        """Return whether nothing is being received, stored or prepared, and no target has been rejected."""
        return (
            self._pending_target is None
            and self._storing is None
            and not self._staged
            and not self._prefetches.unstored
            and self._refused is None
            and not self._prefetches.is_in_use
        )

    def _store_directly(
        self, record: mirror.SignedRecord, signed: mirror.SignedTarget, chunk: messages.Chunk
    ) -> events.Store | None:
        """Try to store an offered revision on the fast path. Return the `Store` output, or None if the offer must
        take the general path.

        The fast path handles the usual offer, in which `chunk` is the complete, new and valid document of the next
        revision.
        """
        target, current, cache = signed.content, self.content.target, self.bodies
        digest, size_bytes = record.content.digest, record.content.size_bytes
        if (
            self.led
            or self.relays
            or current is None
            or not next_target.is_plain_successor(target, record.content, current.content)
            or (self._floor is not names.NO_VERSION and target.version < self._floor)
            or size_bytes > limits.DOCUMENT_BYTES
            or digest in cache
            or digest == current.content.active.digest
        ):
            return None
        body = cache.unpack(chunk, digest, size_bytes)
        if body is None or self._check(body) is not None:
            return None
        cache.add(digest, body)
        self._storing = self._direct = (signed, record)
        self._storing_body = digest
        self._ticket += 1
        raws = {mirror.TARGET_KEY: signed.raw, mirror.RECORD_KEY: record.raw}
        frame = b"" if body is chunk.data else chunk.data
        return events.Store(self._ticket, raws, (digest, body), cache.digests, frame, chunk.base, self.patient)

    def _accept_directly(self, signed: mirror.SignedTarget, record: mirror.SignedRecord) -> tuple[Output, ...]:
        """Accept the revision that the fast path (`_store_directly`) has stored."""
        before, digest = self.content, record.content.digest
        body = self.bodies.get(digest)
        assert before.target is not None
        assert body is not None
        self.content = mirror.Content(before.trust, signed, record, before.admissions)
        self.bodies.retain(frozenset((before.target.content.active.digest, digest, *self.in_use)))
        return (_CHANGED, events.Accepted(signed.content.version, digest, body))

    # --- the target's body -----------------------------------------------------------------------------------------

    def _find_record_for_target(
        self, wanted: next_target.PendingTarget, records: Sequence[mirror.SignedRecord]
    ) -> Sequence[Output]:
        """Find the revision record for a newly received target, and prepare to download that revision's document."""
        if wanted.record is not None:
            return ()
        target, digest = wanted.target.content, wanted.target.content.active.digest
        record, current_record = next_target.record_of(target, records), self.content.record
        if record is None and current_record is not None:
            record = next_target.record_of(target, (current_record,))
        if record is None or record.content.digest != digest:
            self._pending_target = None
            return self._complaints.add(
                "the target arrived without its revision record", wanted.link, str(target.version)
            )
        if record.content.size_bytes > limits.DOCUMENT_BYTES:
            return self._reject_target(
                wanted,
                Refusal(
                    "too_large",
                    f"the document is too large: {record.content.size_bytes} bytes (limit {limits.DOCUMENT_BYTES})",
                ),
            )
        unconfirmed = target.unconfirmed
        if unconfirmed is not None and self._holds and unconfirmed.previous.digest not in self.bodies:
            wanted.previous = unconfirmed.previous
        wanted.set_record(record)
        return self._accept_if_documents_cached(wanted, record)

    def _accept_if_documents_cached(
        self, wanted: next_target.PendingTarget, record: mirror.SignedRecord
    ) -> Sequence[Output]:
        """Accept the pending target if every document that it needs is already in the document cache."""
        body = self.bodies.get(wanted.digest)
        return () if body is None or wanted.previous is not None else self._take(wanted, record, body)

    def on_chunk(self, link: names.LinkId, chunk: messages.Chunk) -> tuple[Output, ...]:
        """Handle a chunk of a document. A chunk that was not requested is dropped."""
        prefetch_outputs = [
            output for one in self._prefetches.in_progress() for output in self._add_prefetched_chunk(one, chunk)
        ]
        return (*prefetch_outputs, *self._add_chunk(link, chunk), *self._next_outputs())

    def _add_chunk(self, link: names.LinkId, chunk: messages.Chunk) -> Sequence[Output]:
        wanted = self._pending_target
        if wanted is None or wanted.assembly is None or wanted.link != link:
            return ()
        assembly = wanted.assembly
        if chunk.digest != assembly.digest:
            return ()
        try:
            body = self.bodies.assemble(assembly, chunk)
        except errors.ProtocolError as problem:
            if not wanted.restart_download():
                self._pending_target = None
            return (refusal_log.warning("rejected a document", link, problem.message),)
        if body is None:
            return ()
        if wanted.previous is not None:
            return self._stage_previous_document(wanted, body)
        if self.relays and not wanted.full:
            self.bodies.cache_encoding(assembly, self.content.digest)
        self._frame = assembly.received_form
        assert wanted.record is not None
        return self._take(wanted, wanted.record, body)

    def _stage_previous_document(self, wanted: next_target.PendingTarget, body: bytes) -> Sequence[Output]:
        """Validate the previous revision's document, and queue it for writing to disk.

        If the new revision is not confirmed, the server reverts to this document. The new revision's document is
        fetched afterwards.
        """
        assert wanted.previous is not None
        refusal = self._check(body)
        if refusal is not None:
            return self._reject_target(wanted, refusal)
        wanted.assembly = None
        self._prefetches.unstored[wanted.previous.digest] = body, b""
        return ()

    def _take(self, wanted: next_target.PendingTarget, record: mirror.SignedRecord, body: bytes) -> Sequence[Output]:
        digest, self._runs = wanted.digest, wanted.runs
        if self.content.digest != digest:
            refusal = self._check(body)
            if refusal is not None:
                return self._reject_target(wanted, refusal)
        self._pending_target = None
        self._staged_body = None if digest in self.bodies else (digest, body)
        self._staged[mirror.TARGET_KEY] = (wanted.target, record)
        return ()

    def _reject_target(self, wanted: next_target.PendingTarget, refusal: Refusal) -> Sequence[Output]:
        self._pending_target, target = None, wanted.target.content
        self._refused = target.serial
        return (Refused(target.version, target.active.digest, refusal),)

    def retry_stalled(self, parent: names.LinkId) -> tuple[Output, ...]:
        """Repeat any request to the parent that has gone unanswered since the previous heartbeat. The caller must
        call this method at every heartbeat.
        """
        self._parent = parent
        for download in self._prefetches:
            download.retry_stalled()
        requests: tuple[Output, ...] = ()
        if self._beats_without_room is not None:
            self._beats_without_room += 1
            if self._beats_without_room >= ROOM_BEATS:
                self._refused = self._beats_without_room = None
                requests = (events.Send((parent,), messages.Newest(self.content.numbers)),)
        if self._pending_target is not None:
            self._pending_target.retry_stalled()
        return (*requests, *self._next_outputs())

    # --- the body of a prepared revision ---------------------------------------------------------------------------

    def _add_prefetched_chunk(self, download: prepared_body.Prefetch, chunk: messages.Chunk) -> Sequence[Output]:
        body = download.add_chunk(chunk, self.bodies.get(chunk.base) if chunk.base else None)
        if body is None:
            return ()
        if self.relays:
            download.cache_encoding(self.bodies, self.content.digest)
        self._prefetches.unvalidated[download.digest] = body, download.frame[1]
        if len(body) > AT_ONCE_BYTES:
            return (events.Validate(download.digest, body, self._check),)
        self._prefetches.record_validation(download.digest, self._check(body))
        return ()

    def on_validated(self, digest: names.Digest, refusal: Refusal | None) -> tuple[Output, ...]:
        """Handle the result of validating a large prefetched document in the background. The result is ignored if
        the target no longer names the document.
        """
        if digest not in self._prefetches.unvalidated:
            return ()
        self._prefetches.record_validation(digest, refusal)
        return tuple(self._next_outputs())

    def _pull_prepared(self) -> Sequence[Output]:
        if self._parent is None or self._pending_target is not None or not self._entitled():
            return ()
        download = next(iter(self._prefetches.in_progress()), None)
        pull = None if download is None else download.next_pull(self.content.digest)
        return () if pull is None else (events.Send((self._parent,), pull),)

    def _start_prefetch(self, content: mirror.Content) -> None:
        """Start prefetching the documents that the signed target names besides the active one."""
        reverting = next_target.digests_needed_for_revert(self._newest_target())
        self._prefetches.follow_target(content, self.bodies, reverting)

    # --- storing ---------------------------------------------------------------------------------------------------

    def _queue_for_storing(self, signed: mirror.AnySigned) -> None:
        self._staged[mirror.ledger_key(signed)] = (signed,)

    def _flush(self) -> events.Store:
        """Return a `Store` output that writes the objects waiting to be stored as one batch."""
        batch: list[mirror.AnySigned] = []
        for group in self._staged.values():
            batch += group
        body, self._staged_body, self._staged = self._staged_body, None, {}
        self._storing = tuple(batch)
        self._ticket += 1
        frame, self._frame = self._frame, _NO_FRAME
        is_prefetch = not batch  # a new target does not depend on space for a prepared body
        if is_prefetch:
            digest, (document, packed) = self._prefetches.unstored.popitem()
            body = self._storing_held = digest, document
            frame = digest, "", packed
        elif body is not None:
            self.bodies.add(*body)
        self._storing_body = None if is_prefetch or body is None else body[0]
        keep = self.bodies.digests  # bodies that exist are not stored again, so they stay on the disk
        keep += self._prefetches.digests
        raws: dict[str, bytes] = {}
        for signed in batch:
            raws[mirror.ledger_key(signed)] = signed.raw
            if isinstance(signed, mirror.SignedTarget) and signed.content.prepared is not None:
                keep += (signed.content.prepared.digest,)
        _, base, packed = frame if body is not None and body[0] == frame[0] else _NO_FRAME
        return events.Store(self._ticket, raws, body, keep, packed, base, is_prefetch or self.patient)

    def on_stored(self, ticket: int, problem: str = "", lacks: str = "disk_full") -> tuple[Output, ...]:
        """Handle the end of a disk write by putting the written objects into effect. If `problem` is set, the write
        failed, and the objects are discarded.
        """
        if self._storing is None or ticket != self._ticket:
            return ()
        batch, self._storing = self._storing, None
        direct, self._direct = self._direct, None
        if direct is not None and not problem and self._is_idle():
            return self._accept_directly(direct[0], direct[1])
        refusal = prepared_body.storage_refusal(problem, lacks) if problem else None
        if refusal is not None and batch:
            return self._discard_unstored_batch(batch, refusal)
        before = self.content
        after = self.content = before.with_objects(batch).with_running(self._runs)
        outputs: Sequence[Output] = ()
        if self._storing_held is not None:
            outputs = self._on_prefetch_stored(*self._storing_held, refusal, problem)
        old, new = before.target, after.target
        version, digest = after.version, after.digest
        moved = version != before.version or digest != before.digest
        if self._holds and (new is not old or after.admissions is not before.admissions):
            self._start_prefetch(after)
        if moved or self._prefetches.is_in_use:
            self._evict_unused(before.digest, digest)
        if not moved:
            return (_CHANGED, *outputs, *self._next_outputs())
        body = self.bodies.get(digest)
        assert body is not None
        return (_CHANGED, events.Accepted(version, digest, body), *self._next_outputs())

    def _discard_unstored_batch(self, batch: tuple[mirror.AnySigned, ...], refusal: Refusal) -> tuple[Output, ...]:
        """Discard a batch of objects that could not be written to disk. The objects are requested again later, when
        the disk may have free space.
        """
        # the body may also be the prepared one, which `_evict_unused` keeps in memory: it must be stored with the next
        # batch
        self.bodies.retain(frozenset(self.bodies.digests) - {self._storing_body})
        self._evict_unused(self.content.digest, self.content.digest)
        self._beats_without_room = 0
        for signed in batch:
            if isinstance(signed, mirror.SignedTarget):
                target = signed.content
                self._refused = target.serial
                return (Refused(target.version, target.active.digest, refusal),)
        return ()

    def _on_prefetch_stored(
        self, digest: names.Digest, body: bytes, refusal: Refusal | None, problem: str
    ) -> Sequence[Output]:
        self._storing_held = None
        if refusal is None:
            self.bodies.add(digest, body)
        self._prefetches.record_storing(digest, problem)
        wanted = self._pending_target
        if wanted is not None and wanted.previous is not None and wanted.previous.digest == digest:
            if refusal is not None:
                self._beats_without_room = 0
                return self._reject_target(wanted, refusal)
            return self._accept_if_documents_cached(wanted, wanted.begin_active_download())
        return ()

    def _evict_unused(self, before: names.Digest, after: names.Digest) -> None:
        """Evict the documents that are no longer needed. The previous document stays in memory as the base for
        deltas.
        """
        previous = next_target.digests_needed_for_revert(self.content.target, self._newest_target())
        self.bodies.retain(frozenset((before, after, *self._prefetches.digests, *self.in_use, *previous)))
        self.excerpted.intersection_update(self.bodies.digests)

    def has_rejected(self, serial: names.Serial) -> bool:
        """Return whether this process has already rejected the target with this serial number. If so, requesting
        the target again is pointless.
        """
        return self._refused == serial

    def on_disconnect(self, link: names.LinkId) -> None:
        """Abandon the transfers on a connection that has closed."""
        self._complaints.on_disconnect(link)
        if self._pending_target is not None and self._pending_target.link == link:
            self._pending_target = None
        if link == self._parent:
            self._parent = None
            for download in self._prefetches:
                download.on_disconnect()

    def allow_refetch(self) -> None:
        """Allow a rejected target or prepared document to be fetched again. This is called after a `retry` command
        or a change on this machine.
        """
        self._refused = None
        for download in self._prefetches:
            download.allow_refetch()
