"""Prefetches the document of the prepared revision in the background. A prepared revision is distributed in advance
but does not run yet. The earlier revisions that the target names for a site are fetched in the same manner.

This module never changes the accepted version. When the revision is activated later, its document is already on the
server, so only one small object has to be sent. The document is reported as `held` only after it has been validated
and stored.

A full disk is not fatal here, because nothing runs the revision yet. Any other failed write ends the process as
usual.

Invariants:

- Only the revisions of the newest target are pulled.
- A document that fails validation is neither stored nor pulled again. A document that did not fit on the disk is
  retried.
- `Prefetch.status` reports any problem until the document is stored.
"""

import enum
from collections.abc import Collection, Container, Iterable, Iterator, Mapping

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective, events, messages, objects
from tiercast_core.propagation.transfer import encoding

Refusal = events.Refusal
NO_ROOM = "no_room"
"""The error code for a prepared revision whose document could not be stored because the disk is full."""
DISK_FULL = "disk_full"
"""The error code for a new active revision that could not be stored because the disk is full."""
DIFFERS = "body_differs"
"""The code for a document that differs from the one that the parent announced. The document is requested again."""
AGAIN_BEATS = 30  # a minute of heartbeats before a write to a full disk is retried


def storage_refusal(problem: str, lacks: str = DISK_FULL) -> Refusal:
    """Return the reason for rejecting a revision that the server could not store. `lacks` is the error code of the
    exhausted resource: disk space, file descriptors or memory.
    """
    if lacks == DISK_FULL:
        return Refusal(DISK_FULL, f"the disk of this server is full ({problem})")
    return Refusal(lacks, f"this server cannot store the revision ({problem})")


class Problem(msgspec.Struct, frozen=True):
    """A problem that a server has found with a prepared revision. It concerns one role or, if `role` is empty, the
    whole document.
    """

    role: str
    code: str
    message: str


class PrepareStatus(msgspec.Struct, frozen=True):
    """The status of the prepared revision on one server or relay."""

    revision: int = 0
    digest: str = ""
    stage: str = ""
    """How far the download of the prepared document has come, as a value of `DownloadStage`."""
    troubles: tuple[Problem, ...] = ()
    progress: str = ""
    """How far the download of the revision's artifacts has come."""
    downloading: Mapping[str, str] = {}
    """The `progress` of each application that lacks an artifact. The roles of all other applications have
    been checked.
    """

    @property
    def problems(self) -> tuple[Problem, ...]:
        return self.troubles

    def with_problems(self, problems: Iterable[Problem]) -> PrepareStatus:
        return msgspec.structs.replace(self, troubles=tuple(problems))


class DownloadStage(enum.Enum):
    """The progress of a server or relay in downloading the document of the prepared revision."""

    NOTHING = "nothing"
    """No revision is prepared."""
    COMING = "coming"
    REFUSED = "refused"
    HELD = "held"
    """The document has been validated and stored durably."""


class Prefetch:
    """Tracks the document of the prepared revision, which a server or relay downloads before that revision is
    activated.
    """

    def __init__(self) -> None:
        self.pointer: objects.RevisionPointer | None = None
        self.stage = DownloadStage.NOTHING
        self.refusal: Refusal | None = None
        self._assembly: encoding.Assembly | None = None
        self._full = False
        self._requested: int | None = None
        self._nudged: int | None = None
        self._beats = 0
        self.frame = (names.Digest(""), b"")
        """The digest and zstd frame of the last document received. The frame is empty unless the document arrived
        as one frame.
        """
        self._came: encoding.Assembly | None = None

    @property
    def digest(self) -> names.Digest:
        """Return the digest of the prepared document, or an empty digest if no revision is prepared."""
        return names.Digest("") if self.pointer is None else self.pointer.digest

    def set_revision(self, pointer: objects.RevisionPointer | None, *, held: bool) -> None:
        """Start prefetching the document of the prepared revision `pointer`. If `pointer` is None, stop
        prefetching.

        Set `held` if the document is already stored durably and needs no download.
        """
        if pointer == self.pointer and (self.stage is not DownloadStage.NOTHING or pointer is None):
            return
        self.pointer, self.stage, self.refusal = pointer, DownloadStage.NOTHING, None
        self._assembly, self._full = None, False
        self._requested = self._nudged = None
        if pointer is None:
            return
        if pointer.size_bytes > limits.DOCUMENT_BYTES:
            self.mark_refused(
                Refusal(
                    "too_large",
                    f"the document is too large: {pointer.size_bytes} bytes (limit {limits.DOCUMENT_BYTES})",
                )
            )
            return
        self.stage = DownloadStage.HELD if held else DownloadStage.COMING
        if not held:
            self._assembly = encoding.Assembly(pointer.digest, pointer.size_bytes)

    def next_pull(self, base: str) -> messages.Pull | None:
        """Return the request for the next chunk of the prepared document, or None if that chunk has already been
        requested. `base` is the digest of the current document, against which the parent may send a delta.
        """
        if self._assembly is None or self._requested == self._assembly.offset:
            return None
        self._requested = self._assembly.offset
        return messages.Pull(self._assembly.digest, "" if self._full else base, self._assembly.offset)

    def retry_stalled(self) -> None:
        """Retry a stalled download of the prepared document. The caller must call this method at every heartbeat.

        If no chunk has arrived since the previous heartbeat, the missing chunk may be requested again. A document
        that did not fit on the disk is retried periodically.
        """
        if self.stage is DownloadStage.REFUSED and self.refusal is not None and self.refusal.code == NO_ROOM:
            self._beats += 1
            if self._beats >= AGAIN_BEATS:
                self.allow_refetch()
        if self._assembly is None:
            return
        if self._nudged == self._assembly.offset:
            self._requested = None
        self._nudged = self._assembly.offset

    def allow_refetch(self) -> None:
        """Retry a rejected document. The earlier rejection is still reported until the document is stored."""
        if self.stage is DownloadStage.REFUSED and self.pointer is not None:
            if self.pointer.size_bytes > limits.DOCUMENT_BYTES:
                return
            self.stage, self._full = DownloadStage.COMING, False
            self._assembly = encoding.Assembly(self.pointer.digest, self.pointer.size_bytes)
            self._requested = self._nudged = None

    def on_disconnect(self) -> None:
        """Restart the transfer from the beginning, because the parent has disconnected."""
        if self._assembly is not None and self.pointer is not None:
            self._assembly = encoding.Assembly(self.pointer.digest, self.pointer.size_bytes)
            self._requested = self._nudged = None

    def add_chunk(self, chunk: messages.Chunk, base: bytes | None) -> bytes | None:
        """Add a chunk of the prepared document. Return the document once it is complete, and None until then.

        If a delta cannot be applied, the full document is requested immediately. If the full document is invalid
        too, it is requested again only after further heartbeats.
        """
        if self._assembly is None or chunk.digest != self._assembly.digest:
            return None
        try:
            body = self._assembly.add(chunk, base)
        except errors.ProtocolError as problem:
            was_full, self._full = self._full, True
            if was_full:
                self.refusal = Refusal(DIFFERS, problem.message)
            self.on_disconnect()
            self._requested = 0 if was_full else None
            return None
        if body is not None:
            self._came, self._assembly = None if self._full else self._assembly, None
            self.frame = (chunk.digest, self._came.frame if self._came is not None else b"")
        return body

    def cache_encoding(self, shelf: encoding.BodyCache, own: names.Digest) -> None:
        """Cache the prepared document in the encoding in which it arrived, so that a relay can forward it without
        encoding it again. `own` is the digest of the active document.
        """
        if self._came is not None:
            shelf.cache_encoding(self._came, own)
            self._came = None

    def mark_refused(self, refusal: Refusal) -> None:
        """Record that the document of the prepared revision was rejected."""
        self.stage, self.refusal, self._beats = DownloadStage.REFUSED, refusal, 0

    def mark_stored(self) -> None:
        """Record that the document of the prepared revision has been stored durably."""
        self.stage, self.refusal = DownloadStage.HELD, None

    def status(self) -> PrepareStatus:
        """Return the download status of the prepared revision. The caller may add problems that it finds on the
        local machine.
        """
        refusal = self.refusal
        result = () if refusal is None else (Problem("", refusal.code, refusal.detail),)
        revision = 0 if self.pointer is None else self.pointer.revision
        return PrepareStatus(revision, self.digest, self.stage.value, result)


class Prefetches:
    """The downloads of the prepared revision and of a site's earlier revisions. A parent serves one request of a
    connection at a time, so they take place in that order.
    """

    def __init__(self, server: names.ServerId | None) -> None:
        self.server = server
        """The server whose site decides which earlier revisions are fetched."""
        self.prepared = Prefetch()
        self.earlier: dict[names.Digest, Prefetch] = {}
        self.unvalidated: dict[names.Digest, tuple[bytes, bytes]] = {}
        """The complete documents that are being validated, each with its zstd frame if that is known."""
        self.unstored: dict[names.Digest, tuple[bytes, bytes]] = {}
        """The same for the valid documents that wait to be stored."""

    @property
    def is_in_use(self) -> bool:
        return self.prepared.pointer is not None or bool(self.earlier)

    def __iter__(self) -> Iterator[Prefetch]:
        return iter((self.prepared, *self.earlier.values()))

    @property
    def digests(self) -> tuple[names.Digest, ...]:
        return tuple(one.digest for one in self if one.pointer is not None)

    def in_progress(self) -> list[Prefetch]:
        """Return the downloads whose documents have not been stored yet."""
        return [one for one in self if one.stage is DownloadStage.COMING]

    def follow_target(
        self, content: mirror.Content, stored: Container[str], reverting: Collection[names.Digest]
    ) -> None:
        """Fetch the documents that the target names for the site, except for the `stored` ones. `reverting` are further
        documents that may be waiting to be stored.
        """
        if content.target is None:
            return
        target, own = content.target.content, self.server and content.admissions.get(self.server)
        pointer, site = target.prepared, own.content.site if own else names.SiteName("")
        self.prepared.set_revision(pointer, held=pointer is not None and pointer.digest in stored)
        pointers = {one.digest: one for one in effective.earlier_revisions(target, site)}
        self.earlier = {digest: self.earlier.get(digest) or Prefetch() for digest in pointers}
        for digest, download in self.earlier.items():
            download.set_revision(pointers[digest], held=digest in stored)
        for waiting in filter(None, (self.unvalidated, self.unstored)):
            for digest in waiting.keys() - {*self.digests, *reverting}:
                del waiting[digest]

    def record_validation(self, digest: names.Digest, refusal: Refusal | None) -> None:
        """Queue a validated document for storing, or record why it was rejected."""
        document = self.unvalidated.pop(digest)
        if refusal is None:
            self.unstored[digest] = document
            return
        for download in (one for one in self if one.digest == digest):
            download.mark_refused(refusal)

    def record_storing(self, digest: names.Digest, problem: str) -> None:
        """Record that a document has been stored, or the `problem` that has prevented it."""
        for download in (one for one in self if one.digest == digest):
            if problem:
                download.mark_refused(Refusal(NO_ROOM, problem))
            else:
                download.mark_stored()
