"""An immutable ordered map with byte keys, implemented as a copy-on-write B+ tree.

Every change returns a new tree and leaves the old one unchanged, so keeping a reference is a free snapshot.

Invariants:

- `put` and `remove` copy only one path of nodes.
- The lists of a node never change. They are lists because a changed copy of a list is cheaper than that of a tuple.
- Iteration is in byte order, and a tree never changes during an iteration.
"""

import itertools
import operator
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, final

import msgspec

FAN_OUT: Final = 32  # copying two lists of 32 pointers costs about as much as one more level
DEFERRED_KEYS: Final = 16  # fewer keys are removed from a branch at once, which limits the nesting of `_Pruned`


@final
class _Leaf[V](msgspec.Struct, frozen=True):
    """A leaf of the B+ tree. Frequent operations test for it with `type`, because `isinstance` is slow for a struct."""

    keys: list[bytes]
    values: list[V]


class _Branch[V](msgspec.Struct, frozen=True):
    """An inner node of the B+ tree. `bounds[i]` separates two children: it is greater than every key in
    `children[i]`, and not greater than any key in `children[i + 1]`.
    """

    bounds: list[bytes]
    children: list[_Node[V]]


class _Pruned[V]:
    """A branch of leaves without some of its keys. The leaves are copied on first use, so the cost of removing many
    scattered keys is spread over later operations. No reader can see the removed keys.
    """

    __slots__ = ("_content", "size")

    def __init__(self, source: _Branch[V] | _Pruned[V], removed: tuple[bytes, ...], size: int) -> None:
        self._content: tuple[_Branch[V] | _Pruned[V], tuple[bytes, ...]] = source, removed
        """One attribute, because a thread that writes a snapshot may read the node at the same time."""
        self.size = size

    @property
    def bounds(self) -> list[bytes]:
        return self._resolve().bounds

    @property
    def children(self) -> list[_Node[V]]:
        return self._resolve().children

    def _resolve(self) -> _Branch[V] | _Pruned[V]:
        source, removed = self._content
        if not removed:
            return source
        branch = _remove_from_children(source, removed)
        assert branch is not None, "a pruned branch is never empty"
        self._content = branch, ()
        return branch


type _Node[V] = _Leaf[V] | _Branch[V] | _Pruned[V]


class Tree[V]:
    """An immutable ordered map. Its length is stored, so `len` takes constant time."""

    __slots__ = ("_root", "_size")

    def __init__(self, root: _Node[V] | None = None, size: int = 0) -> None:
        self._root: _Node[V] = _Leaf([], []) if root is None else root
        self._size = size

    def __len__(self) -> int:
        return self._size

    def get(self, key: bytes) -> V | None:
        node = self._root
        while type(node) is not _Leaf:
            node = node.children[bisect_right(node.bounds, key)]
        position = bisect_right(node.keys, key) - 1
        return node.values[position] if position >= 0 and node.keys[position] == key else None

    def put(self, key: bytes, value: V) -> Tree[V]:
        return self.insert(key, value) if self.get(key) is None else self.replace(key, value)

    def replace(self, key: bytes, value: V) -> Tree[V]:
        """Return a tree in which a key that exists has a new value."""
        return Tree(_replace(self._root, key, value), self._size)

    def insert(self, key: bytes, value: V) -> Tree[V]:
        """Return a tree with a key that does not exist yet."""
        root = _insert(self._root, key, value)
        return Tree(_Branch([_first(root[1])], root) if isinstance(root, list) else root, self._size + 1)

    def remove(self, key: bytes) -> Tree[V]:
        """Return a tree without the key. If the key does not exist, return this tree."""
        return self if self.get(key) is None else self.remove_existing(key)

    def remove_existing(self, key: bytes) -> Tree[V]:
        root = _remove(self._root, key)
        while isinstance(root, _Branch) and len(root.children) == 1:
            root = root.children[0]
        return Tree(root, self._size - 1)

    def remove_all(self, keys: Sequence[bytes]) -> Tree[V]:
        """Return a tree without the keys, which must all exist and be in ascending order. This is far faster than
        removing the keys one by one.
        """
        if not keys:
            return self
        root = _remove_all(self._root, tuple(keys))
        while isinstance(root, _Branch) and len(root.children) == 1:
            root = root.children[0]
        return Tree(root, self._size - len(keys))

    def between(self, start: bytes, end: bytes) -> tuple[list[bytes], list[V]]:
        """Return the keys with start <= key < end, in order, and their values."""
        keys: list[bytes] = []
        values: list[V] = []
        for leaf, first in _leaves(self._root, start):
            last = len(leaf.keys) if leaf.keys and leaf.keys[-1] < end else bisect_left(leaf.keys, end)
            keys += leaf.keys[first:last]
            values += leaf.values[first:last]
            if last < len(leaf.keys):
                break
        return keys, values

    def pairs(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, V]]:
        """Yield the pairs with start <= key < end, in order. Without `end`, continue to the last key."""
        for leaf, first in _leaves(self._root, start):
            last = len(leaf.keys) if end is None else bisect_left(leaf.keys, end)
            yield from zip(leaf.keys[first:last], leaf.values[first:last], strict=True)
            if last < len(leaf.keys):
                return

    def count(self, start: bytes, end: bytes) -> int:
        """Return the number of keys with start <= key < end, without visiting each key."""
        return _count(self._root, start, end) if start < end else 0


def build[V](pairs: Iterable[tuple[bytes, V]]) -> Tree[V]:
    """Build a tree from pairs whose keys are in strictly ascending order. Raises `ValueError` if the keys are not
    in that order.
    """
    listed = list(pairs)
    return from_lists([key for key, _value in listed], [value for _key, value in listed])


def from_lists[V](keys: list[bytes], values: list[V]) -> Tree[V]:
    """Like `build`, for the keys and their values in separate lists. No Python code runs for a single key."""
    if any(map(operator.ge, keys, itertools.islice(keys, 1, None), strict=False)):
        raise ValueError("cannot build the tree: the keys are not in strictly ascending order")
    size = len(keys)
    level: list[_Node[V]] = [
        _Leaf(keys[first : first + FAN_OUT], values[first : first + FAN_OUT]) for first in range(0, size, FAN_OUT)
    ]
    while len(level) > 1:
        groups = [level[position : position + FAN_OUT] for position in range(0, len(level), FAN_OUT)]
        level = [_Branch([_first(child) for child in group[1:]], group) for group in groups]
    return Tree(level[0], size) if level else Tree()


def _count[V](node: _Node[V], start: bytes, end: bytes) -> int:
    if isinstance(node, _Leaf):
        return bisect_left(node.keys, end) - bisect_left(node.keys, start)
    first, last = bisect_right(node.bounds, start), bisect_right(node.bounds, end)
    edges = sum(_count(node.children[position], start, end) for position in {first, last})
    return edges + sum(map(_size, node.children[first + 1 : last]))


def _size[V](node: _Node[V]) -> int:
    if isinstance(node, _Leaf):
        return len(node.keys)
    return node.size if isinstance(node, _Pruned) else sum(map(_size, node.children))


def _first[V](node: _Node[V]) -> bytes:
    while not isinstance(node, _Leaf):
        node = node.children[0]
    return node.keys[0]


def _replace[V](node: _Node[V], key: bytes, value: V) -> _Node[V]:
    if type(node) is _Leaf:
        values = node.values.copy()
        values[bisect_left(node.keys, key)] = value
        return _Leaf(node.keys, values)
    position, children = bisect_right(node.bounds, key), node.children.copy()
    children[position] = _replace(children[position], key, value)
    return _Branch(node.bounds, children)


def _insert[V](node: _Node[V], key: bytes, value: V) -> _Node[V] | list[_Node[V]]:
    """Return a copy of the subtree `node` with a new key, or the two halves of that copy if it had to be split."""
    if type(node) is _Leaf:
        keys, values = node.keys.copy(), node.values.copy()
        position = bisect_left(keys, key)
        keys.insert(position, key)
        values.insert(position, value)
        if len(keys) <= FAN_OUT:
            return _Leaf(keys, values)
        # Split unevenly, because an even split leaves half-empty leaves if keys only increase (numbered records).
        half = FAN_OUT if position == FAN_OUT else FAN_OUT // 2
        return [_Leaf(keys[:half], values[:half]), _Leaf(keys[half:], values[half:])]
    position, children = bisect_right(node.bounds, key), node.children.copy()
    child = _insert(children[position], key, value)
    if not isinstance(child, list):
        children[position] = child
        return _Branch(node.bounds, children)
    children[position : position + 1] = child
    bounds = [*node.bounds[:position], _first(child[1]), *node.bounds[position:]]
    if len(children) <= FAN_OUT:
        return _Branch(bounds, children)
    half = len(children) // 2
    return [_Branch(bounds[: half - 1], children[:half]), _Branch(bounds[half:], children[half:])]


def _remove[V](node: _Node[V], key: bytes) -> _Node[V] | None:
    """Return a copy of the node without the key, or None if the copy would be empty. Nodes with few keys are not
    merged.
    """
    if isinstance(node, _Leaf):
        keys, values = node.keys.copy(), node.values.copy()
        position = bisect_left(keys, key)
        del keys[position], values[position]
        return _Leaf(keys, values) if keys else None
    position, children = bisect_right(node.bounds, key), node.children.copy()
    if (child := _remove(children[position], key)) is not None:
        children[position] = child
        return _Branch(node.bounds, children)
    del children[position]
    cut = max(position - 1, 0)
    return _Branch([*node.bounds[:cut], *node.bounds[cut + 1 :]], children) if children else None


def _remove_all[V](node: _Node[V], keys: tuple[bytes, ...]) -> _Node[V] | None:
    """Like `_remove` for several sorted keys."""
    if isinstance(node, _Leaf):
        if len(keys) == len(node.keys):
            return None
        left, values = list(node.keys), list(node.values)
        for key in keys:
            position = bisect_left(left, key)
            del left[position], values[position]
        return _Leaf(left, values)
    if len(keys) >= DEFERRED_KEYS and (isinstance(node, _Pruned) or isinstance(node.children[0], _Leaf)):
        size = _size(node) - len(keys)
        return _Pruned(node, keys, size) if size else None
    return _remove_from_children(node, keys)


def _remove_from_children[V](node: _Branch[V] | _Pruned[V], keys: tuple[bytes, ...]) -> _Branch[V] | None:
    bounds, children = list(node.bounds), list(node.children)
    start = 0
    while start < len(keys):
        position = bisect_right(bounds, keys[start])
        end = bisect_left(keys, bounds[position], start) if position < len(bounds) else len(keys)
        if (child := _remove_all(children[position], keys[start:end])) is not None:
            children[position] = child
        elif bounds:
            del children[position], bounds[max(position - 1, 0)]
        else:
            return None
        start = end
    return _Branch(bounds, children)


def _leaves[V](node: _Node[V], start: bytes) -> Iterator[tuple[_Leaf[V], int]]:
    """Yield the leaves in order, starting with the one that may contain `start`. Each leaf comes with the
    position at which to start reading it.
    """
    if isinstance(node, _Leaf):
        yield node, bisect_left(node.keys, start)
        return
    position = bisect_right(node.bounds, start)
    yield from _leaves(node.children[position], start)
    for child in node.children[position + 1 :]:
        yield from _leaves(child, b"")
