"""Implements an immutable Merkle tree of published keys. Each key belongs to one of 4,096 buckets, which are the
leaves of the tree.

Invariants:

- Trees with equal contents have equal digests, whatever the order of the changes.
- A change copies only one path, and a comparison skips equal subtrees. Both operations therefore cost about the
  same in a large tree as in a small tree.
"""

import hashlib
import itertools
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

FAN_OUT = 16
BUCKETS = FAN_OUT**3


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with its value and its revisions in the store."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Node(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A node of the Merkle tree of published keys. An inner node has `children`, and a leaf has `entries` with
    their `hashes`.
    """

    digest: bytes
    size_bytes: int
    children: tuple[Node, ...] = ()
    entries: Mapping[bytes, Entry] = {}
    hashes: Mapping[bytes, bytes] = {}


EMPTY = Node(bytes(32), 0)
_NO_CHILDREN = (EMPTY,) * FAN_OUT
_ENCODE = msgspec.msgpack.Encoder().encode
ENTRY_BYTES = 32  # what the encoding adds to a key and its value

Changes = Mapping[bytes, Entry | None]
"""The new entry of each key, or None for a deletion."""


def bucket_of(key: bytes) -> int:
    return zlib.crc32(key) % BUCKETS


def size_of(entry: Entry) -> int:
    return len(entry.key) + len(entry.value) + ENTRY_BYTES


def leaf(root: Node, bucket: int) -> Node:
    """Return the leaf of the Merkle tree that holds the keys of this bucket."""
    node, width = root, BUCKETS
    while node.children:
        width //= FAN_OUT
        node = node.children[bucket // width % FAN_OUT]
    return node


def get(root: Node, key: bytes) -> Entry | None:
    return leaf(root, bucket_of(key)).entries.get(key)


def apply_changes(root: Node, changes: Changes) -> Node:
    """Return a new Merkle tree in which these changes have been applied to the tree `root`."""
    return _apply_to_node(root, _by_bucket(changes), BUCKETS) if changes else root


def _by_bucket(changes: Changes) -> Mapping[int, Changes]:
    by_bucket: dict[int, dict[bytes, Entry | None]] = {}
    for key, entry in changes.items():
        by_bucket.setdefault(bucket_of(key), {})[key] = entry
    return by_bucket


def _by_child(by_bucket: Mapping[int, Changes], width: int) -> Mapping[int, Mapping[int, Changes]]:
    by_child: dict[int, dict[int, Changes]] = {}
    for bucket, changes in by_bucket.items():
        by_child.setdefault(bucket // width % FAN_OUT, {})[bucket] = changes
    return by_child


def _apply_to_node(node: Node, by_bucket: Mapping[int, Changes], width: int) -> Node:
    if width == 1:
        (changes,) = by_bucket.values()
        return _changed_leaf(node, changes)
    width //= FAN_OUT
    children, size_bytes = list(node.children or _NO_CHILDREN), node.size_bytes
    for index, below in _by_child(by_bucket, width).items():
        size_bytes -= children[index].size_bytes
        children[index] = _apply_to_node(children[index], below, width)
        size_bytes += children[index].size_bytes
    return _inner_node(children, size_bytes)


def _inner_node(children: list[Node], size_bytes: int) -> Node:
    if not size_bytes:
        return EMPTY
    digest = hashlib.sha256(b"".join([child.digest for child in children])).digest()
    return Node(digest, size_bytes, tuple(children))


class SharedChanges:
    """Applies the same changes to many trees. A subtree that several of them contain is changed only once."""

    def __init__(self, changes: Changes, width: int = BUCKETS) -> None:
        self._changes, self._is_leaf = changes, width == 1
        self._results: dict[bytes, Node] = {}
        by_child = {} if self._is_leaf else _by_child(_by_bucket(changes), width // FAN_OUT)
        self._below = [
            (index, SharedChanges({key: new for own in below.values() for key, new in own.items()}, width // FAN_OUT))
            for index, below in by_child.items()
        ]

    def apply(self, node: Node) -> Node:
        if (result := self._results.get(node.digest)) is not None:
            return result
        if self._is_leaf:
            result = _changed_leaf(node, self._changes)
        else:
            children, size_bytes = list(node.children or _NO_CHILDREN), node.size_bytes
            for index, below in self._below:
                size_bytes -= children[index].size_bytes
                children[index] = below.apply(children[index])
                size_bytes += children[index].size_bytes
            result = _inner_node(children, size_bytes)
        self._results[node.digest] = result
        return result


def share(node: Node, similar: Sequence[Node], known: dict[bytes, Node]) -> Node:
    """Return an equal tree that reuses the subtrees of the `similar` trees, and of earlier results with `known`."""
    for other in similar:
        if other.digest == node.digest:
            return other
    if (result := known.get(node.digest)) is None:
        below = zip(node.children, *(one.children or _NO_CHILDREN for one in similar), strict=False)
        children = tuple([child if child is EMPTY else share(child, others, known) for child, *others in below])
        result = known[node.digest] = msgspec.structs.replace(node, children=children)
    return result


def _changed_leaf(node: Node, changes: Changes) -> Node:
    entries, hashes, size_bytes = dict(node.entries), dict(node.hashes), node.size_bytes
    for key, entry in changes.items():
        if key in entries:
            size_bytes -= size_of(entries.pop(key))
            del hashes[key]
        if entry is not None:
            entries[key], hashes[key] = entry, hashlib.sha256(_ENCODE(entry)).digest()
            size_bytes += size_of(entry)
    if not entries:
        return EMPTY
    return Node(hashlib.sha256(b"".join(sorted(hashes.values()))).digest(), size_bytes, (), entries, hashes)


def differing_leaves(old: Node, new: Node) -> list[tuple[int, Node, Node]]:
    """Compare two Merkle trees. Return (bucket number, old leaf, new leaf) for each bucket whose content differs,
    in ascending order.
    """
    level, width = [(0, old, new)] if old.digest != new.digest else [], 1
    while level and width < BUCKETS:
        level = [
            (number, before, after)
            for parent, left, right in level
            for number, before, after in zip(
                itertools.count(parent * FAN_OUT),
                left.children or _NO_CHILDREN,
                right.children or _NO_CHILDREN,
            )
            if before is not after and before.digest != after.digest
        ]
        width *= FAN_OUT
    return level


def difference(old: Node, new: Node) -> Iterator[tuple[bytes, Entry | None]]:
    """Yield the changes that turn the tree `old` into the tree `new`. Each change is a key with its new entry, or
    with None if the key was deleted.
    """
    for _, before, after in differing_leaves(old, new):
        known = before.hashes
        for key, digest in after.hashes.items():  # a difference of two sets of pairs takes longer
            if known.get(key) != digest:
                yield key, after.entries[key]
        for key in known:
            if key not in after.hashes:
                yield key, None


def build(entries: Iterable[Entry]) -> Node:
    return apply_changes(EMPTY, {entry.key: entry for entry in entries})
