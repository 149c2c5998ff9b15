"""Keeps the keys of a revision while it is being read in pages, however soon the history drops that revision.
This module does no I/O.

A kept revision shares its memory with the current keys until they are overwritten. It still counts with its whole size,
so the limit holds for any writes.
"""

from typing import Final

import msgspec

from coordinator.store import mvcc, port, tree

IDLE_S: Final = 300.0  # between two pages; a full page takes about three minutes at 256 kbit/s
KEPT_BYTES: Final = 256 * 1024 * 1024  # of all revisions, although a single one may be larger
KEY_BYTES: Final = 500  # of memory for each key, besides its name and value


class _Revision(msgspec.Struct):
    keys: tree.Tree[port.KeyValue]
    size_bytes: int
    readers: int = 1
    expires_at: float | None = None
    """None until the first change after a page, because only changes come with the time."""


class PagedReads:
    """The revisions of one member that are being read. At the limit, the earlier reads keep theirs, so they finish."""

    def __init__(self) -> None:
        self._revisions: dict[int, _Revision] = {}

    def keys_at(self, revision: int) -> tree.Tree[port.KeyValue] | None:
        kept = self._revisions.get(revision)
        return None if kept is None else kept.keys

    def keep(self, revision: int, keys: tree.Tree[port.KeyValue], state: mvcc.State, *, is_first: bool) -> None:
        """Keep the keys of a revision for a read's next page. Their size is estimated from the current `state`."""
        if (kept := self._revisions.get(revision)) is not None:
            kept.readers, kept.expires_at = kept.readers + is_first, None
            return
        size_bytes = state.size_bytes + KEY_BYTES * len(keys)
        if not self._revisions or size_bytes + sum(one.size_bytes for one in self._revisions.values()) <= KEPT_BYTES:
            self._revisions[revision] = _Revision(keys, size_bytes)

    def release(self, revision: int) -> None:
        """Note that a read has received its last page."""
        if (kept := self._revisions.get(revision)) is not None:
            kept.readers -= 1
            if not kept.readers:
                del self._revisions[revision]

    def expire(self, now: float) -> None:
        """Drop the revisions whose readers have given up. `now` is the monotonic time in seconds."""
        for revision, kept in list(self._revisions.items()) if self._revisions else ():
            if kept.expires_at is None:
                kept.expires_at = now + IDLE_S
            elif now > kept.expires_at:
                del self._revisions[revision]
