"""Tracks the newest target until its record and its document have arrived, and decides what to request and when
to retry.

Invariants: only one chunk is requested at a time. A delta that cannot be applied leads to one pull of the full
document, never to a loop. An unconfirmed revision is accepted only after the document of the previous revision
has been stored.
"""

from collections.abc import Sequence

import msgspec

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.protocol import messages, objects
from coordinator.propagation.transfer import encoding

OUTDATED = "the target is older than the accepted version"


class Wanted(msgspec.Struct):
    """A verified target that waits for its record or its document."""

    link: names.LinkId
    target: mirror.SignedTarget
    record: mirror.SignedRecord | None = None
    assembly: encoding.Assembly | None = None
    full: bool = False
    """Whether a delta failed, so that the full document is being pulled. This fallback is tried once."""
    requested: int | None = None
    """Offset of the last requested chunk."""
    nudged: int | None = None
    """The offset of the chunk that was outstanding at the last heartbeat."""
    runs: objects.Pointer | None = None
    """In a worker process: the revision that its server runs, if that is not the target's active revision."""
    previous: objects.Pointer | None = None
    """The rollback revision, while its document is missing. That document is fetched first."""

    @property
    def digest(self) -> names.Digest:
        """Return the digest of the document that takes effect with this target."""
        return self.target.content.active.digest if self.runs is None else self.runs.digest

    def awaits(self, record: mirror.SignedRecord) -> None:
        """Attach the target's record and start to assemble the next document that is needed."""
        self.record = record
        pointer = self.previous or self.runs
        if pointer is None:
            self.assembly = encoding.Assembly(record.content.digest, record.content.size_bytes)
        else:
            self.assembly = encoding.Assembly(pointer.digest, pointer.size_bytes)

    def has_previous(self) -> mirror.SignedRecord:
        """Note that the document of the rollback revision has been stored, and start fetching the target's own
        document. Return the target's revision record.
        """
        assert self.record is not None
        self.previous, self.full, self.requested, self.nudged = None, False, None, None
        self.awaits(self.record)
        return self.record

    def next_pull(self, base: str) -> messages.Pull | None:
        """Return the next pull request, or None if it was already sent. `base` is the digest of the current
        document.
        """
        if self.assembly is None or self.requested == self.assembly.offset:
            return None
        self.requested = self.assembly.offset
        return messages.Pull(self.assembly.digest, "" if self.full else base, self.requested)

    def nudge(self) -> None:
        """Repeat a request that has been unanswered since the previous heartbeat. Call this at every heartbeat."""
        if self.assembly is None:
            return
        if self.nudged == self.assembly.offset:
            self.requested = None
        self.nudged = self.assembly.offset

    def is_stuck(self, link: names.LinkId, raw: bytes) -> bool:
        """Return whether this target's document was requested on another connection, which has stopped
        responding.
        """
        if self.assembly is None or self.link == link:
            return False
        return self.target.raw == raw and self.nudged == self.assembly.offset

    def start_again(self) -> bool:
        """Fall back to pulling the full document after invalid data. Return False if the full document has
        already been tried.
        """
        if self.full:
            return False
        assert self.record is not None
        self.full, self.requested = True, None
        self.awaits(self.record)
        return True


def previous(*targets: mirror.SignedTarget | None) -> tuple[names.Digest, ...]:
    """Return the digests of the documents that these targets roll back to if they are not confirmed."""
    unconfirmed = [signed.content.unconfirmed for signed in targets if signed is not None]
    return tuple(one.previous.digest for one in unconfirmed if one is not None)


def record_of(target: objects.Target, records: Sequence[mirror.SignedRecord]) -> mirror.SignedRecord | None:
    """Return the record of the target's active revision, or None if it is not among `records`."""
    for record in records:
        if record.content.is_of(target):
            return record
    return None


def is_plain_successor(new: objects.Target, record: objects.Record, held: objects.Target) -> bool:
    """Return whether the target `new` simply follows the current target `held`: it activates a later revision,
    needs no other document, and matches the revision record `record`.
    """
    return (
        new.prepared is None
        and new.unconfirmed is None
        and record.digest == new.active.digest
        and record.is_of(new)
        and new.follows(held)
    )


def out_of_order(new: mirror.SignedTarget, held: mirror.SignedTarget) -> tuple[str, str] | None:
    """Return why a target is not accepted, as a log message and a detail, or None if the target is newer.

    Both strings are empty if the target is merely one that is already known or superseded.
    """
    serial, known = new.content.serial, held.content.serial
    if serial <= known:
        conflict = serial == known and new.raw != held.raw
        return (
            ("two different targets have the same serial number", f"seq {serial.seq}")
            if conflict
            else ("", "")
        )
    version, before = new.content.version, held.content.version
    if version < before:
        return OUTDATED, f"offered {version}, accepted {before}"
    if version == before and new.content.active.digest != held.content.active.digest:
        return "the same revision has two different digests", str(version)
    return None
