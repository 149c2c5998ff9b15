"""Collects the revisions that children offer to a coordinator which lacks them, and downloads the documents of the
newest ones. The module does no I/O.

Invariants:

- Only targets and records that the coordinator has signed are kept, and only documents with a signed digest.
- One document is downloaded at a time. A download that stalls or fails moves to another child.
"""

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

DOCUMENTS = 4  # the operator chooses among the newest revisions, and each document may have 32 MiB
STALLED_S = 30.0  # for one chunk on a slow line


class OfferedRevision(msgspec.Struct):
    """The revision that one child has."""

    server: names.ServerName
    content: mirror.Content
    link: names.LinkId | None
    """The child's connection, or None if the child has disconnected."""
    raws: tuple[bytes, ...]
    failures: int = 0


class _Download(msgspec.Struct):
    source: OfferedRevision
    assembly: encoding.Assembly
    requested_at: float | None = None


class Offers:
    """The newest revision of each child that has offered one."""

    def __init__(self) -> None:
        self.by_child: dict[tuple[names.ServerId, messages.ChildKind], OfferedRevision] = {}
        self.bodies: dict[names.Digest, bytes] = {}
        self.adoptable = ("", "")
        """The digest of an offered document, and the digest that the document has when it is adopted."""
        self._download: _Download | None = None

    @property
    def newest(self) -> OfferedRevision | None:
        return max(self.by_child.values(), key=lambda one: one.content.numbers.target, default=None)

    def offer_adopted_by_document(self, digest: str) -> OfferedRevision | None:
        """Return the newest offer if the document with this digest is its adoption."""
        newest = self.newest
        return newest if newest and self.adoptable == (newest.content.digest, digest) else None

    def record_offer(self, child: children.Child, offer: messages.Offer, keyring: signing.Keyring) -> None:
        """Verify and record a child's offer. An offer without a valid target and record is ignored."""
        key = child.peer, child.hello.kind
        if (known := self.by_child.get(key)) is not None and known.raws == offer.objects:
            known.link = child.link
            return
        content = mirror.Content(mirror.SignedTrust(b"", keyring.body))
        for signed in mirror.valid_objects(offer.objects, keyring):
            content = content.with_object(signed)
        target, record = content.target, content.record
        if (
            target
            and record
            and record.content.describes_active_revision(target.content)
            and record.content.digest == content.digest
        ):
            self.by_child[key] = OfferedRevision(child.admit.server, content, child.link, offer.objects)

    def on_disconnect(self, link: names.LinkId) -> None:
        for offered in self.by_child.values():
            if offered.link == link:
                offered.link = None

    def add_chunk(self, link: names.LinkId, chunk: messages.Chunk) -> None:
        """Add a chunk to the download in progress. A chunk that was not requested is dropped."""
        download = self._download
        if download is None or download.source.link != link:
            return
        offset = download.assembly.offset
        try:
            body = download.assembly.add(chunk, None)
        except errors.ProtocolError:
            return  # the download counts as stalled
        if body is not None:
            self.bodies[download.assembly.digest], self._download = body, None
        elif download.assembly.offset > offset:
            download.requested_at = None

    def due_chunk_requests(self, now: float) -> tuple[events.Send, ...]:
        """Return the request for the next chunk, if one is due."""
        download = self._download
        if download is not None and download.requested_at is not None:
            if download.source.link is not None and now - download.requested_at < STALLED_S:
                return ()
            download.source.failures += 1
            download = None
        self._download = download = download or self._next_download()
        if download is None:
            return ()
        download.requested_at, link = now, download.source.link
        pull = messages.Pull(download.assembly.digest, "", download.assembly.offset)
        return () if link is None else (events.Send((link,), pull),)

    @property
    def is_downloading(self) -> bool:
        return self._download is not None

    def _next_download(self) -> _Download | None:
        ordered = sorted(self.by_child.values(), key=lambda one: one.content.numbers.target, reverse=True)
        wanted = list(dict.fromkeys(one.content.digest for one in ordered))[:DOCUMENTS]
        self.bodies = {digest: body for digest, body in self.bodies.items() if digest in wanted}
        sources = [
            one
            for one in ordered
            if one.link is not None and one.content.digest in wanted and one.content.digest not in self.bodies
        ]
        source = min(sources, key=lambda one: one.failures, default=None)
        if source is None or source.content.record is None:
            return None
        size_bytes = min(source.content.record.content.size_bytes, limits.DOCUMENT_BYTES)
        return _Download(source, encoding.Assembly(source.content.digest, size_bytes))
