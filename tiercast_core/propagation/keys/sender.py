"""Implements the parent's end of a connection for published keys. The sender computes the updates that bring one
child up to date.

The sender keeps only a reference to the last snapshot that it sent. A slow child therefore needs no queue, because
its next update simply skips the intermediate snapshots.
"""

from collections.abc import Iterator, Mapping

from tiercast.common import limits
from tiercast_core.propagation.keys import hash_tree, messages, snapshot

_Step = hash_tree.Entry | bytes | int
"""An entry to put, a key to delete, or a bucket to clear."""


class UpdateCache:
    """A cache of the updates that bring children to the newest snapshot of the published keys. Children that have
    the same keys reuse the same update. Only changes that fit into a single message are cached.
    """

    def __init__(self) -> None:
        self._target: snapshot.Snapshot | None = None
        self._updates: dict[messages.Position, messages.Update] = {}

    def updates_to(self, target: snapshot.Snapshot) -> dict[messages.Position, messages.Update]:
        """Return the cached updates that bring a child to the snapshot `target`. The result is keyed by the version
        (`Position`) of the snapshot from which each update starts.
        """
        if target is not self._target:
            self._target, self._updates = target, {}
        return self._updates


class Sender:
    """Tracks which keys one child has, and builds the child's updates."""

    def __init__(self, hello: messages.Hello) -> None:
        self.position = hello.position
        """The version of the snapshot that the child will have once it has received all updates sent so far."""
        self._summary = hello.summary
        self._trees: snapshot.Trees = {}

    def is_behind(self, target: snapshot.Snapshot) -> bool:
        return self.position < target.head.position

    def record_cached_update(self, target: snapshot.Snapshot) -> bool:
        """Record that a cached update (see `UpdateCache`) is bringing the child to the snapshot `target`, and return
        True.

        A child that has only just connected cannot use a cached update, because its keys are not known exactly. In
        that case, record nothing and return False.
        """
        # A child that has just connected may have a draft, so its position does not determine its keys.
        if not self._trees:
            return False
        self.position, self._trees = target.head.position, target.trees
        return True

    def updates(
        self,
        target: snapshot.Snapshot,
        part_bytes: int = limits.PUBLISHED_PART_BYTES,
        shared: UpdateCache | None = None,
    ) -> Iterator[messages.Update]:
        """Yield the updates that bring the child to the snapshot `target`.

        The last update carries the coordinator's signature. The caller must set that update's field `age_s` to the
        age of the keys.
        """
        cached_updates = shared.updates_to(target) if shared is not None and self._trees else {}
        start = self.position
        if start in cached_updates and self.record_cached_update(target):
            yield cached_updates[start]
            return
        patches: dict[bytes, messages.Patch] = {}
        size_bytes = 0
        for prefix, tree in target.trees.items():
            for step in self._patch_operations(prefix, tree):
                if size_bytes >= part_bytes:
                    yield messages.Update(tuple(patches.values()))
                    patches, size_bytes, cached_updates = {}, 0, {}
                if prefix not in patches:
                    patches[prefix] = messages.Patch(prefix, [], [], [])
                size_bytes += _add_to_patch(patches[prefix], step)
        self.position, self._trees, self._summary = target.head.position, target.trees, {}
        cached_updates[start] = messages.Update(tuple(patches.values()), target.signed)
        yield cached_updates[start]

    def _patch_operations(self, prefix: bytes, tree: hash_tree.Node) -> Iterator[_Step]:
        if prefix in self._summary:
            return _replaced_buckets(self._summary[prefix], tree)
        changes = hash_tree.difference(self._trees.get(prefix, hash_tree.EMPTY), tree)
        return (key if entry is None else entry for key, entry in changes)


def _replaced_buckets(marks: Mapping[int, bytes], tree: hash_tree.Node) -> Iterator[_Step]:
    leaves = {bucket: leaf for bucket, _, leaf in hash_tree.differing_leaves(hash_tree.EMPTY, tree)}
    yield from sorted(marks.keys() - leaves.keys())
    for bucket, leaf in leaves.items():
        if marks.get(bucket) != leaf.digest[: messages.MARK_BYTES]:
            yield bucket
            yield from leaf.entries.values()


def _add_to_patch(patch: messages.Patch, step: _Step) -> int:
    """Add one operation (a put, a delete, or the clearing of a bucket) to a patch, and return the operation's
    approximate size in bytes.
    """
    if isinstance(step, hash_tree.Entry):
        patch.puts.append(step)
        return hash_tree.size_of(step)
    if isinstance(step, bytes):
        patch.deletes.append(step)
        return len(step) + hash_tree.ENTRY_BYTES
    patch.cleared.append(step)
    return messages.MARK_BYTES
