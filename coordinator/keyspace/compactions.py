"""Records the compactions that programs request for their own key prefixes.

All programs share the store's history, and the store trims that history automatically. A program's compaction
therefore frees no space. The compaction only makes older revisions of the program's own keys unavailable, as
clients of etcd expect.

The records last for one leadership term. In the next term, older revisions may be readable again.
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

        A compaction affects only reads that lie entirely within the compacted prefix. One program therefore cannot
        cancel the watches of another program.
        """
        return max(
            (revision for compacted_prefix, revision in self._revisions.items() if prefix.startswith(compacted_prefix)),
            default=0,
        )
