"""Implements the local configuration cache, which is a durable copy of the newest signed objects, the latest
documents and a boot counter.

The cache stores opaque bytes, and the caller must verify everything that it loads. The cache interprets only the
version in the signed target, which never decreases, and the retired keys, which are never forgotten.

Two files hold the state. The file `head` contains everything. The file `newest` belongs to one version of `head`,
and overrides the target and the revision record in `head`. The target and the record change with every revision,
whereas the other objects (thousands of membership records on a site relay) rarely change.

A document is stored inside `newest` if it is small or arrived as a small delta. Every other document has its own
file. A small revision, or a small change to a large document, therefore costs one durable write of the changed
data.

Storing deltas avoids compressing and writing a large document for every small change. The drawback is that one
corrupt file can invalidate a whole chain of documents, which must then be downloaded again.

The process that owns the cache overwrites `newest` in place, with one disk sync (see `slot_file`). Any other writer
replaces it like the other files, and every reader accepts both forms.

Invariants:

- After a crash at any point, `load` returns either the objects that were stored last or the objects that were being
  stored. It never returns a mixture, or less than was acknowledged. This holds because a large document is made
  durable first, and a single file write then commits the rest.
- Data that fails its checksum is never returned. Unless `newest` has an intact copy of that data, the file is renamed
  with the suffix `.damaged` and reported.
- If `newest` is damaged, the older target in `head` is not used in its place.
"""

import contextlib
import hashlib
import re
import zlib
from collections.abc import Collection, Mapping, Sequence
from compression import zstd

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import effects, names
from tiercast_core.hop import slot_file
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective, objects
from tiercast_core.propagation.transfer import encoding as encodings
from tiercast_core.support import format_number
from tiercast_core.trust import signing

HEAD = "head"
NEWEST = "newest"
OFTEN = (NEWEST,)
"""The files that are overwritten with every revision. The process that owns the cache passes these names to
`DirectoryDisk` in its `often` argument.
"""
BOOT = "boot"
UNCONFIRMED = "trial"
KEPT = "kept"
RETIREMENTS = "retirements"
BODIES = "bodies/"
_BODY_SUFFIX = ".zst"
_DAMAGED_SUFFIX = ".damaged"
_MAGIC = b"TCL1"
_MARK = re.compile(rb"TCL([0-9])")
_CRC_BYTES = 4
_LEVEL = 1  # children wait for the compression, and a higher level takes twice as long to save one percent
_FASTEST, _ = zstd.CompressionParameter.compression_level.bounds()  # the fastest level, which barely compresses
_CHAIN = 4  # the longest chain of deltas; it limits the start-up time and the effect of one damaged file
_COMPRESSOR = zstd.ZstdCompressor(level=_LEVEL)
"""A shared compressor for small inputs, for which setting up a new one would take most of the time."""
_TINY_BYTES = 2048
"""A document up to this size is not compressed, because that would save less than a disk block."""
_RAW_FRAME = b"\x28\xb5\x2f\xfd\xa0"
"""The start of a zstd frame with a single segment, whose size follows in four bytes (RFC 8878, section 3.1.1.1)."""
_PER_REVISION_KEYS = frozenset({mirror.TARGET_KEY, mirror.RECORD_KEY})
_BODY_NAME = re.compile(r"bodies/([0-9a-f]{64})\.zst")


_LOG = logs.Log("ledger")


class Contents(msgspec.Struct, frozen=True):
    """The content of the local configuration cache, except for the documents themselves."""

    objects: Mapping[str, bytes]
    """The signed objects by key, exactly as they were received. They have not been verified."""
    bodies: tuple[names.Digest, ...]
    """The digests of the documents that appear to be present, newest last. `ConfigCache.body` verifies each one."""
    accepted: names.Version
    boot: int
    """The boot counter, or 0 if it was never written or has been lost."""
    damaged: tuple[str, ...]
    """The files that were found damaged and moved aside since this process opened the cache."""


class _StateFile(msgspec.Struct, frozen=True, array_like=True):
    """The content of one of the cache's two state files. The file `head` holds the whole state, and the file
    `newest` holds the part that changes often.
    """

    accepted: names.Version
    objects: Mapping[str, bytes]
    bodies: tuple[names.Digest, ...]
    """The digests of all stored documents, newest last."""
    number: int = 0
    """A counter that increases with every write of the file `head`. The file `newest` carries the number of the
    `head` that it belongs to.
    """
    small: Mapping[names.Digest, bytes] = {}
    """The compressed documents that are stored inside the state file. This field is used only in the file `newest`.
    """
    deltas: Mapping[names.Digest, _Delta] = {}
    """The documents that are stored inside the state file as deltas against another stored document. This field is
    used only in the file `newest`.
    """


class _Delta(msgspec.Struct, frozen=True, array_like=True):
    """A document that is stored as a delta against the document `base`, in the format of
    `propagation.transfer.encoding`.
    """

    base: names.Digest
    size_bytes: int
    """Size of the document."""
    data: bytes


_EMPTY = _StateFile(names.NO_VERSION, {}, ())


class ConfigCache:
    """The configuration cache in one directory, which no other process may write. Disk errors are raised as
    `OSError` and never retried.
    """

    def __init__(self, disk: effects.Disk, *, small_bytes: int = limits.INLINE_BYTES) -> None:
        """Open the configuration cache. If a document compresses to at most `small_bytes`, it is stored inside the
        cache's state file instead of in its own file.

        Raises `NewerError`, without changing any file, if a newer version of Tiercast wrote the cache. Starting
        with an empty cache instead would destroy the newer version's data.
        """
        self._disk = disk
        self._small_bytes = small_bytes
        self._damaged: list[str] = []
        self._slots = open_slots(disk)
        self._reject_newer_format()
        matches = map(_BODY_NAME.fullmatch, disk.names(BODIES))
        self._files = {names.Digest(match[1]) for match in matches if match}
        """The documents that have their own file. The set stays accurate because no other process writes to the
        directory.
        """
        head = self._read(HEAD, _StateFile)
        self._set_head(self._with_newest(_EMPTY if head is None else head))
        self._number = self._head.number
        """The highest write counter (`_StateFile.number`) that the file `head` may have on disk. Failed writes are
        counted too, because a write that reported an error may still have reached the disk.
        """
        boot = self._read(BOOT, int)
        self._boot = 0 if boot is None else boot

    def _set_head(self, whole: _StateFile) -> None:
        """Replace the in-memory state of the cache. The objects that rarely change are kept in a separate
        dictionary, so that storing a revision does not have to copy them.
        """
        self._stable_objects = dict(whole.objects)
        per_revision = {key: self._stable_objects.pop(key) for key in whole.objects if key in _PER_REVISION_KEYS}
        self._head = msgspec.structs.replace(whole, objects=per_revision)

    def _reject_newer_format(self) -> None:
        """Raise `NewerError` if a newer version of Tiercast wrote the cache's files.

        A single corrupted byte could look like a newer format marker. To rule that out, the files count as newer
        only in these cases:

        - All files have the same newer format marker.
        - One file has both a valid checksum and a newer format number.
        """
        files = {name: self._disk.read(name) for name in (HEAD, NEWEST, BOOT)}
        existing = {name: data for name, data in files.items() if data}
        marks = [_MARK.match(data) for data in existing.values()]
        numbers = {0 if mark is None else int(mark[1]) for mark in marks}
        if len(existing) > 1 and len(numbers) == 1:
            format_number.check_supported("the local configuration cache", numbers.pop())
        for name, data in existing.items():
            format_number.check_supported(f"ledger/{name}", format_number.read_version(_strip_checksum(data) or b""))

    def _with_newest(self, head: _StateFile) -> _StateFile:
        newest = self._read_newest()
        if newest is not None and head.number and newest.number == head.number:
            return msgspec.structs.replace(newest, objects={**head.objects, **newest.objects})
        if NEWEST in self._damaged:
            stable = {key: raw for key, raw in head.objects.items() if key not in _PER_REVISION_KEYS}
            return msgspec.structs.replace(head, objects=stable)
        return head

    def _read_newest(self) -> _StateFile | None:
        """Read the file `newest`. The owner of the cache also repairs a torn write or a damaged copy, so that the
        state is durable before it is acknowledged.
        """
        data = self._disk.read(NEWEST)
        if data is None:
            return None
        try:
            parsed = slot_file.parse(data)
        except errors.DamagedError:
            self._quarantine_damaged_file(NEWEST, data)
            return None
        if parsed is None:
            return self._decode(NEWEST, data, _strip_checksum(data), _StateFile)
        newest = self._decode(NEWEST, data, parsed.payload, _StateFile)
        if self._slots is not None and parsed.is_whole and _strip_checksum(data) is not None:
            self._slots.resume(parsed)
        elif self._slots is not None:
            _LOG.warning("repairing an interrupted write or a damaged copy in the configuration cache", file=NEWEST)
            try:
                self._slots.repair(parsed.payload)
            except OSError as error:
                if not errors.lacking(error):
                    raise
                _LOG.warning("the repair must wait for the next revision", file=NEWEST, reason=redaction.reason(error))
        return newest

    def load(self) -> Contents:
        """Return the content of the configuration cache, except for the documents, which `body` returns."""
        raw_objects, bodies = {**self._stable_objects, **self._head.objects}, tuple(self._stored_bodies())
        if retirements := self._read(RETIREMENTS, bytes):
            raw_objects[mirror.RETIREMENTS_KEY] = retirements
        return Contents(raw_objects, bodies, self._head.accepted, self._boot, tuple(self._damaged))

    def body(self, digest: names.Digest) -> bytes | None:
        """Return the cached document that has this digest, or None if the document is missing or damaged. The
        digest is verified, and a damaged file is moved aside.
        """
        small = self._head.small.get(digest)
        if small is not None:
            return _decompress(small)
        delta = self._head.deltas.get(digest)
        if delta is not None and digest not in self._files:
            return self._apply_delta(digest, delta)
        name = _body_name(digest)
        data = self._disk.read(name)
        if data is None:
            return None
        body = _decompress(data)
        if body is None or hashlib.sha256(body).hexdigest() != digest:
            self._quarantine_damaged_file(name, data)
            self._files.discard(digest)
            return None
        return body

    def _apply_delta(self, digest: names.Digest, delta: _Delta) -> bytes | None:
        base = self.body(delta.base)
        if base is None:
            return None
        try:
            body = encodings.decode(delta.data, base, delta.size_bytes)
        except errors.ProtocolError:
            return None
        return body if hashlib.sha256(body).hexdigest() == digest else None

    def store(
        self,
        changed: Mapping[str, bytes],
        body: tuple[names.Digest, bytes] | None = None,
        keep: Collection[names.Digest] = (),
        frame: bytes = b"",
        base: str = "",
    ) -> None:
        """Atomically replace the signed objects in `changed`, and add the document `body`. The caller must have
        verified the document's digest.

        `frame` is optional and contains the document already compressed with zstd. If `base` is given too, `frame`
        is a delta against the document with that digest.

        The cache keeps the last `BODIES_KEPT_BY_MIRROR` documents, the documents listed in `keep`, and every
        document that is the base of a stored delta.
        """
        self._archive_retiring_trust(changed.get(mirror.TRUST_KEY))
        digests = [digest for digest in self._stored_bodies() if body is None or digest != body[0]]
        small, deltas = dict(self._head.small), dict(self._head.deltas)
        moving = self._number == self._head.number > 0 and _PER_REVISION_KEYS.issuperset(changed)
        if body is not None:
            digest, data = body
            small.pop(digest, None)
            deltas.pop(digest, None)
            if moving and base and self._can_store_delta(base, frame, digest):
                deltas[digest] = _Delta(names.Digest(base), len(data), frame)
            else:
                packed = frame if frame and not base else _compress(data)
                if moving and len(packed) <= self._small_bytes:
                    small[digest] = packed
                else:
                    self._write_body(digest, packed)
            digests.append(digest)
        retained = _digests_to_keep(digests, keep, deltas if moving else {})
        accepted = _accepted_version(changed, self._head.accepted)
        assert accepted >= self._head.accepted, (
            f"the accepted version would decrease from {self._head.accepted} to {accepted}"
        )
        small = {digest: packed for digest, packed in small.items() if digest in retained}
        deltas = {digest: delta for digest, delta in deltas.items() if digest in retained}
        after = _StateFile(accepted, {**self._head.objects, **changed}, retained, self._head.number, small, deltas)
        try:
            self._write(after, moving=moving)
        except OSError:
            if body is not None and body[0] in self._files and body[0] not in self._head.bodies:
                self._drop(body[0])  # free the space, in case the disk is full
            raise
        for digest in self._files.difference(retained):
            self._drop(digest)

    def add_body(self, digest: names.Digest, body: bytes) -> None:
        """Durably store a document that no stored target names. The method may run concurrently with `store`, because
        it changes no state: `body` finds the file, and the next process that opens the cache takes it over.
        """
        self._disk.write(_body_name(digest), zstd.compress(body, level=_LEVEL))

    def _archive_retiring_trust(self, new_trust: bytes | None) -> None:
        """Keep the stored trust bundle in a file of its own if `new_trust` lists a key that the stored one
        has retired.
        """
        stored = self._stable_objects.get(mirror.TRUST_KEY)
        if new_trust and stored:
            with contextlib.suppress(errors.SignatureError):
                body = signing.decode_unverified(new_trust)
                if signing.with_retirements(body, signing.decode_unverified(stored)) != body:
                    self._disk.write(RETIREMENTS, _add_checksum(msgspec.msgpack.encode(stored)))

    def _can_store_delta(self, base: str, delta: bytes, digest: names.Digest) -> bool:
        """Return whether a document can be stored as a delta. The delta must be small, its base document must be
        stored, and the resulting chain of deltas must be short and free of cycles.
        """
        ancestor, depth = names.Digest(base), 1
        while ancestor != digest and (base_delta := self._head.deltas.get(ancestor)) is not None:
            ancestor, depth = base_delta.base, depth + 1
        has_base = ancestor != digest and (ancestor in self._files or ancestor in self._head.small)
        return has_base and depth <= _CHAIN and len(delta) <= self._small_bytes

    def _drop(self, digest: names.Digest) -> None:
        self._disk.remove(_body_name(digest))
        self._files.discard(digest)

    def _write(self, head: _StateFile, *, moving: bool) -> None:
        """Commit all changes to the cache by writing one of its two state files:

        - If `moving` is set, write the file `newest`, which holds the state that changes with every revision.
        - Otherwise write the file `head`, which holds the whole state.

        The file `head` contains no documents, so damage to a document does not affect `head`, and vice versa.
        """
        if moving:
            self._put(NEWEST, head)
            self._head = head
            return
        for digest, packed in head.small.items():
            self._write_body(digest, packed)
        for digest in head.deltas:
            body = self.body(digest)
            if body is not None and digest not in self._files:
                self._write_body(digest, zstd.compress(body, level=_LEVEL))
        self._number += 1
        whole = _StateFile(head.accepted, {**self._stable_objects, **head.objects}, head.bodies, self._number)
        self._put(HEAD, whole)
        self._set_head(whole)

    def _write_body(self, digest: names.Digest, packed: bytes) -> None:
        self._disk.write(_body_name(digest), packed)
        self._files.add(digest)

    def _put(self, name: str, head: _StateFile) -> None:
        payload = msgspec.msgpack.encode(head)
        if name == NEWEST and self._slots is not None:
            self._slots.write(payload)
        else:
            self._disk.write(name, _add_checksum(payload))

    def increment_boot_counter(self) -> int:
        """Increment the boot counter durably and return it."""
        return self.raise_boot_counter(self._boot + 1)

    def raise_boot_counter(self, least: int) -> int:
        """Durably raise the boot counter to at least `least`, and return the counter. This is needed if a parent
        knows a higher boot counter for this server.
        """
        if least > self._boot:
            self._disk.write(BOOT, _add_checksum(msgspec.msgpack.encode(least)))
            self._boot = least
        return self._boot

    def unconfirmed_accepted_at(self) -> effective.ConfirmationStart | None:
        """Return the stored time at which this server accepted its latest unconfirmed revision. Return None if the
        server has never accepted such a revision, or if the file has been lost.
        """
        return self._read(UNCONFIRMED, effective.ConfirmationStart)

    def record_unconfirmed(self, began: effective.ConfirmationStart) -> None:
        """Durably record when an unconfirmed revision was accepted."""
        self._disk.write(UNCONFIRMED, _add_checksum(msgspec.msgpack.encode(began)))

    def running_revision(self) -> effective.KeptRevision | None:
        """Return which revision the server runs while it waits for a maintenance window. Return None if `keep` has
        not stored such a record.
        """
        return self._read(KEPT, effective.KeptRevision)

    def record_running(self, kept: effective.KeptRevision) -> None:
        """Durably record which revision the server runs while its updates are restricted to a maintenance window."""
        self._disk.write(KEPT, _add_checksum(msgspec.msgpack.encode(kept)))

    def _stored_bodies(self) -> Sequence[names.Digest]:
        """Return the digests of the stored documents, oldest first.

        After a crash or the loss of the state file, there may be document files that the state file does not list.
        Those documents count as the oldest.
        """
        existing = self._files.union(self._head.small, self._head.deltas)
        known = [digest for digest in self._head.bodies if digest in existing]
        return [*sorted(existing.difference(known)), *known]

    def _read[T](self, name: str, kind: type[T]) -> T | None:
        data = self._disk.read(name)
        return None if data is None else self._decode(name, data, _strip_checksum(data), kind)

    def _decode[T](self, name: str, data: bytes, payload: bytes | None, kind: type[T]) -> T | None:
        """Decode the payload of a file. If the file has no intact payload, move it aside and return None."""
        if payload is not None:
            try:
                return msgspec.msgpack.decode(payload, type=kind)
            except msgspec.DecodeError:
                format_number.check_supported(
                    f"ledger/{name}", format_number.FIRST + 1
                )  # the checksum is valid, so this is not damage
        self._quarantine_damaged_file(name, data)
        return None

    def _quarantine_damaged_file(self, name: str, data: bytes) -> None:
        """Move a damaged file aside for analysis. Only the latest damaged copy of each file is kept."""
        _LOG.error("a file in the local configuration cache is damaged", file=name, size=len(data))
        self._damaged.append(name)
        self._disk.write(name + _DAMAGED_SUFFIX, data)
        self._disk.remove(name)


def open_slots(disk: effects.Disk) -> slot_file.SlotFile | None:
    """Return a writer that overwrites the file `newest` in place, or None if this process does not own the file."""
    if isinstance(disk, effects.InPlaceDisk) and disk.allows_in_place(NEWEST):
        return slot_file.SlotFile(disk, NEWEST, _add_checksum)
    return None


def _digests_to_keep(
    digests: Sequence[names.Digest], keep: Collection[names.Digest], deltas: Mapping[names.Digest, _Delta]
) -> tuple[names.Digest, ...]:
    """Return the digests of the documents to keep, newest last."""
    retained = {*keep, *digests[-limits.BODIES_KEPT_BY_MIRROR :]}
    bases = [delta.base for digest, delta in deltas.items() if digest in retained]
    while bases:
        digest = bases.pop()
        retained.add(digest)
        if digest in deltas:
            bases.append(deltas[digest].base)
    return tuple(filter(retained.__contains__, digests))


def _accepted_version(changed: Mapping[str, bytes], before: names.Version) -> names.Version:
    """Return the configuration version of the new signed target in `changed`. If there is no new target, return
    `before`.
    """
    raw = changed.get(mirror.TARGET_KEY)
    return before if raw is None else objects.decode_target(signing.decode_envelope(raw).payload).version


def _body_name(digest: names.Digest) -> str:
    return f"{BODIES}{digest}{_BODY_SUFFIX}"


def _compress(body: bytes) -> bytes:
    """Compress a document into a zstd frame. A large document is compressed at the fastest level if a sample of
    it shrinks by less than half.
    """
    if len(body) <= _TINY_BYTES:
        last_raw_block = (len(body) << 3 | 1).to_bytes(3, "little")
        return _RAW_FRAME + len(body).to_bytes(4, "little") + last_raw_block + body
    sample = _COMPRESSOR.compress(body[: limits.INLINE_BYTES], mode=zstd.ZstdCompressor.FLUSH_FRAME)
    if len(body) <= limits.INLINE_BYTES:
        return sample
    return zstd.compress(body, level=_LEVEL if len(sample) * 2 <= limits.INLINE_BYTES else _FASTEST)


def _decompress(data: bytes) -> bytes | None:
    try:
        body = zstd.ZstdDecompressor().decompress(data, max_length=limits.DOCUMENT_BYTES + 1)
    except zstd.ZstdError:
        return None
    return body if len(body) <= limits.DOCUMENT_BYTES else None


def _add_checksum(payload: bytes) -> bytes:
    return _MAGIC + zlib.crc32(payload).to_bytes(_CRC_BYTES, "big") + payload


def _strip_checksum(data: bytes) -> bytes | None:
    start = len(_MAGIC) + _CRC_BYTES
    payload = data[start:]
    intact = data[:start] == _MAGIC + zlib.crc32(payload).to_bytes(_CRC_BYTES, "big")
    return payload if intact else None
