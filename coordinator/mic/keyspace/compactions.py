"""Records the compactions that programs request for their own key prefixes.

The store's history is shared, and the store trims it automatically. A program's compaction therefore frees nothing: it
only makes older revisions of the program's own keys unavailable, as clients of etcd expect. The records last for one
leadership term, after which older revisions may be readable again.
"""

from collections.abc import Iterable


class Compactions:
    """Records the revision up to which each key prefix has been compacted."""

    def __init__(self) -> None:
        self._revisions: dict[bytes, int] = {}

    def compact(self, prefixes: Iterable[bytes], revision: int) -> bool:
        """Record that these key prefixes are compacted up to `revision`. Return False if all of them were already
        compacted that far.
        """
        behind = [prefix for prefix in prefixes if self.oldest(prefix) < revision]
        self._revisions.update(dict.fromkeys(behind, revision))
        return bool(behind)

    def oldest(self, prefix: bytes) -> int:
        """Return the oldest revision that may be read for a range under `prefix`.

        Compacting a prefix does not affect reads of a wider range that contains the prefix, so one program cannot
        cancel the watches of another.
        """
        return max(
            (
                revision
                for compacted_prefix, revision in self._revisions.items()
                if prefix.startswith(compacted_prefix)
            ),
            default=0,
        )
