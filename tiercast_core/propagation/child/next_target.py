"""Tracks a newly received target until its revision record and its document have arrived, and decides what to
request and when to retry. A target is the signed object that says which revision is active.

Invariants:

- Only one chunk is requested at a time.
- If a delta cannot be applied, the full document is pulled once, so the transfer never loops.
- An unconfirmed revision is accepted only after the document of the previous revision has been stored.
"""

from collections.abc import Sequence

import msgspec

from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.propagation.transfer import encoding

OUTDATED = "the target is older than the accepted version"


class PendingTarget(msgspec.Struct):
    """A verified target (the signed object that activates a revision) whose revision record or document has not
    arrived yet.
    """

    link: names.LinkId
    target: mirror.SignedTarget
    record: mirror.SignedRecord | None = None
    assembly: encoding.Assembly | None = None
    full: bool = False
    """Whether the full document is being downloaded because a delta could not be applied. This fallback is tried
    once.
    """
    requested: int | None = None
    """Offset of the last requested chunk."""
    nudged: int | None = None
    """The offset of the chunk that had been requested but not received at the last heartbeat."""
    runs: objects.RevisionPointer | None = None
    """In a worker process: the revision that its server runs, if that is not the target's active revision."""
    previous: objects.RevisionPointer | None = None
    """The revision to revert to if the new revision is not confirmed. It is set only while that revision's document
    is missing, and that document is fetched first.
    """

    @property
    def digest(self) -> names.Digest:
        """Return the digest of the document that takes effect with this target."""
        return self.target.content.active.digest if self.runs is None else self.runs.digest

    def set_record(self, record: mirror.SignedRecord) -> None:
        """Set the target's revision record, and prepare to receive the next document that the target needs."""
        self.record = record
        pointer = self.previous or self.runs
        if pointer is None:
            self.assembly = encoding.Assembly(record.content.digest, record.content.size_bytes)
        else:
            self.assembly = encoding.Assembly(pointer.digest, pointer.size_bytes)

    def begin_active_download(self) -> mirror.SignedRecord:
        """Start downloading the new revision's document, and return that revision's record.

        Call this method once the previous revision's document has been stored. The server needs that document for
        an automatic revert.
        """
        assert self.record is not None
        self.previous, self.full, self.requested, self.nudged = None, False, None, None
        self.set_record(self.record)
        return self.record

    def next_pull(self, base: str) -> messages.Pull | None:
        """Return the request for the next chunk of the document, or None if that chunk has already been requested.
        `base` is the digest of the current document, against which the parent may send a delta.
        """
        if self.assembly is None or self.requested == self.assembly.offset:
            return None
        self.requested = self.assembly.offset
        return messages.Pull(self.assembly.digest, "" if self.full else base, self.requested)

    def retry_stalled(self) -> None:
        """Let a stalled download repeat its chunk request. A download is stalled if no chunk has arrived since the
        previous heartbeat. The caller must call this method at every heartbeat.
        """
        if self.assembly is None:
            return
        if self.nudged == self.assembly.offset:
            self.requested = None
        self.nudged = self.assembly.offset

    def should_switch_link(self, link: names.LinkId, raw: bytes) -> bool:
        """Return whether the download of this target's document should move to the connection `link`. That is the
        case if the download has stalled on another connection, and `link` offers the same signed target (`raw`).
        """
        if self.assembly is None or self.link == link:
            return False
        return self.target.raw == raw and self.nudged == self.assembly.offset

    def restart_download(self) -> bool:
        """Restart a download that received invalid data, and request the full document instead of a delta. Return
        False if the full document has already been tried.
        """
        if self.full:
            return False
        assert self.record is not None
        self.full, self.requested = True, None
        self.set_record(self.record)
        return True


def digests_needed_for_revert(*targets: mirror.SignedTarget | None) -> tuple[names.Digest, ...]:
    """Return the digests of the documents that a server needs for an automatic revert. Each target with an
    unconfirmed revision contributes the digest of its previous revision.
    """
    unconfirmed = [signed.content.unconfirmed for signed in targets if signed is not None]
    return tuple(one.previous.digest for one in unconfirmed if one is not None)


def record_of(target: objects.Target, records: Sequence[mirror.SignedRecord]) -> mirror.SignedRecord | None:
    """Return the revision record that describes the active revision of `target`, or None if `records` does not
    contain it.
    """
    for record in records:
        if record.content.describes_active_revision(target):
            return record
    return None


def is_plain_successor(new: objects.Target, record: objects.Record, held: objects.Target) -> bool:
    """Return whether the target `new` is an ordinary successor of the current target `held`. It must activate a
    later revision, need no additional document, and match the revision record `record`.
    """
    return (
        new.prepared is None
        and new.unconfirmed is None
        and not new.earlier_revisions
        and record.digest == new.active.digest
        and record.describes_active_revision(new)
        and new.follows(held)
    )


def check_target_is_newer(new: mirror.SignedTarget, held: mirror.SignedTarget) -> tuple[str, str] | None:
    """Check that a received target is newer than the current target, `held`.

    Return None if the received target is newer. Otherwise return a (log message, detail) pair that explains the
    rejection. If the received target is simply a repeat or has been superseded, both strings are empty, and nothing
    should be logged.
    """
    serial, known = new.content.serial, held.content.serial
    if serial <= known:
        conflict = serial == known and new.raw != held.raw
        return ("two different targets have the same serial number", f"seq {serial.seq}") if conflict else ("", "")
    version, before = new.content.version, held.content.version
    if version < before:
        return OUTDATED, f"offered {version}, accepted {before}"
    if version == before and new.content.active.digest != held.content.active.digest:
        return "the same revision has two different digests", str(version)
    return None
