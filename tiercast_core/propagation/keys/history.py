"""Keeps the recent snapshots of a site's published keys, so that a site relay can serve etcd clients that paginate
or that resume a watch.
"""

import collections

from tiercast.common import limits
from tiercast_core.propagation.keys import hash_tree, snapshot

SNAPSHOTS_KEPT = 1024
REPLACED_BYTES_KEPT = limits.PUBLISHED_BYTES


def replaced_size(old: snapshot.Snapshot, changes: list[snapshot.Change]) -> int:
    """Return how many bytes of the snapshot `old` the changes replace or delete."""
    return sum(hash_tree.size_of(entry) for key, _ in changes if (entry := old.get(key)) is not None)


def may_hide_transient_keys(old: snapshot.Snapshot, new: snapshot.Snapshot) -> bool:
    """Return whether a key may have been both created and deleted between two snapshots. The difference between the
    snapshots does not show such a key, although a client may have seen the key elsewhere.
    """
    return new.head.deleted_until is None or new.head.deleted_until > old.revision


class History:
    """The recent snapshots of a site's published keys, all from the same generation of the store. The snapshots
    share the memory of their unchanged keys.
    """

    def __init__(self) -> None:
        self._recent: collections.deque[tuple[snapshot.Snapshot, int]] = collections.deque()
        """The recent snapshots, each with the size in bytes of the entries that it replaced in the previous
        snapshot.
        """
        self._replaced_bytes = 0

    def add(self, new: snapshot.Snapshot | None, replaced_bytes: int | None = None) -> None:
        """Add the next snapshot to the history, or clear the history if `new` is None.

        `replaced_bytes` is the size of the entries that `new` replaces. If the caller omits the size, this method
        computes it.
        """
        last = self._recent[-1][0] if self._recent else None
        if new is None or last is None or new.generation != last.generation:
            self._recent, self._replaced_bytes = collections.deque([] if new is None else [(new, 0)]), 0
            return
        if new.revision == last.revision and new.head.digests == last.head.digests:
            return
        if replaced_bytes is None:
            replaced_bytes = replaced_size(last, snapshot.changes(last.trees, new.trees))
        self._recent.append((new, replaced_bytes))
        self._replaced_bytes += self._recent[-1][1]
        while len(self._recent) > 1 and (
            len(self._recent) > SNAPSHOTS_KEPT or self._replaced_bytes > REPLACED_BYTES_KEPT
        ):
            self._recent.popleft()
            self._replaced_bytes -= self._recent[0][1]

    def at_or_before(self, revision: int) -> snapshot.Snapshot | None:
        return next((candidate for candidate, _ in reversed(self._recent) if candidate.revision <= revision), None)

    def at_or_after(self, revision: int) -> snapshot.Snapshot | None:
        return next((candidate for candidate, _ in self._recent if candidate.revision >= revision), None)

    @property
    def oldest(self) -> int:
        """Return the oldest store revision from which a client can start a watch, given the snapshots that are
        still kept.
        """
        return self._recent[0][0].revision + 1 if self._recent else 1
