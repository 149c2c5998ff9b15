"""The published keys of one site at one store revision, as an immutable value."""

import heapq
import itertools
from collections.abc import Iterable, Mapping

import msgspec

from tiercast_core.propagation.keys import hash_tree, messages

Trees = Mapping[bytes, hash_tree.Node]
"""The Merkle tree of the published keys under each prefix. The prefixes do not overlap."""
Change = tuple[bytes, hash_tree.Entry | None]
_SORT_RUN = 10_000


class Snapshot(msgspec.Struct, frozen=True, eq=False):
    """The published keys of a site at one store revision, together with their digests and the coordinator's
    signature.
    """

    head: messages.SiteKeyDigests
    signed: bytes
    trees: Trees
    confirmed: float
    """The monotonic time at which the coordinator last confirmed these keys."""

    @property
    def generation(self) -> int:
        return self.head.position[0]

    @property
    def revision(self) -> int:
        return self.head.position[1]

    @property
    def stored(self) -> messages.Stored:
        return self.head.position[:2]

    def age_s(self, now: float) -> float:
        return max(0.0, now - self.confirmed)

    def get(self, key: bytes) -> hash_tree.Entry | None:
        return _get(self.trees, key)


def size_bytes(trees: Trees) -> int:
    return sum(tree.size_bytes for tree in trees.values())


def matching_trees(trees: Trees, head: messages.SiteKeyDigests) -> Trees | None:
    """Check key trees against the digests that the coordinator signed (`head`). Return the trees of the prefixes
    that `head` lists, or None if any digest differs.
    """
    listed = {prefix: trees.get(prefix, hash_tree.EMPTY) for prefix in head.digests}
    return listed if all(tree.digest == head.digests[prefix] for prefix, tree in listed.items()) else None


def apply_patches(trees: Trees, patches: Iterable[messages.Patch]) -> Trees:
    """Return a copy of the key trees in which these patches have been applied."""
    result = dict(trees)
    for patch in patches:
        tree = result.pop(patch.prefix, hash_tree.EMPTY)
        changes: dict[bytes, hash_tree.Entry | None] = dict.fromkeys(patch.deletes)
        for bucket in set(patch.cleared):
            changes.update(dict.fromkeys(hash_tree.leaf(tree, bucket).entries))
        changes.update((entry.key, entry) for entry in patch.puts)
        if (tree := hash_tree.apply_changes(tree, changes)) is not hash_tree.EMPTY:
            result[patch.prefix] = tree
    return result


def changes(old: Trees, new: Trees) -> list[Change]:
    """Compare two versions of the published keys. Return every key that differs, in sorted order, with its new
    entry or with None if the key was deleted.
    """
    differences: dict[bytes, hash_tree.Entry | None] = {}
    for prefix in old.keys() - new.keys():
        differences.update(hash_tree.difference(old[prefix], hash_tree.EMPTY))
    for prefix, tree in new.items():
        for key, entry in hash_tree.difference(old.get(prefix, hash_tree.EMPTY), tree):
            if key in differences and entry == _get(old, key):  # the key has only moved to another prefix
                del differences[key]
            else:
                differences[key] = entry
    return [(key, differences[key]) for key in _sort_in_slices(list(differences))]


def _sort_in_slices(keys: list[bytes]) -> Iterable[bytes]:
    """Sort keys without blocking other threads for long. One call of `sorted` holds the interpreter lock
    throughout, so a long list is sorted in short pieces that are then merged.
    """
    if len(keys) <= _SORT_RUN:
        return sorted(keys)
    return heapq.merge(*map(sorted, itertools.batched(keys, _SORT_RUN, strict=False)))


def _get(trees: Trees, key: bytes) -> hash_tree.Entry | None:
    for prefix, tree in trees.items():
        if key.startswith(prefix):
            return hash_tree.get(tree, key)
    return None


def summary(trees: Trees) -> messages.Summary:
    """Return a short digest of each bucket of the local published keys. A child sends this summary to its parent,
    which then sends only the buckets that differ.
    """
    return {
        prefix: {
            bucket: leaf.digest[: messages.MARK_BYTES]
            for bucket, _, leaf in hash_tree.differing_leaves(hash_tree.EMPTY, tree)
        }
        for prefix, tree in trees.items()
    }
