"""Lays the site tables over the Merkle tree of one published prefix. This module does no I/O.

Invariant: a site's tree shares its equal subtrees with the base, with its previous version, and with the trees that
change together with it.
"""

import functools
from collections.abc import Mapping, Sequence
from typing import Final

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.keys import hash_tree, site_table, snapshot

PREFIXES: Final = 3 * limits.PUBLISHED_PREFIXES  # of one head with its parts; below `receiver.DRAFT_PREFIXES`

Tables = Mapping[bytes, site_table.Table]
"""The site table of each folder that has one."""


def overlapping[T](by_prefix: Mapping[bytes, T], prefix: bytes) -> Mapping[bytes, T]:
    """Return the items whose prefixes contain a prefix or lie within it."""
    return {own: item for own, item in by_prefix.items() if own.startswith(prefix[: len(own)])}


class Overlay:
    """Computes the sites' trees for one prefix, after `changes` have turned the tree of the base into `base`."""

    def __init__(self, prefix: bytes, base: hash_tree.Node, tables: Tables, changes: hash_tree.Changes) -> None:
        self._prefix, self._base, self._tables, self._changes = prefix, base, tables, changes
        self._nodes: dict[bytes, hash_tree.Node] = {}
        self._mentioned = [
            (folder, key[len(folder) :])
            for folder, table in tables.items()
            for key in changes
            if key.startswith(folder) and table.mentions(key[len(folder) :])
        ]

    def follow(self, site: names.SiteName, tree: hash_tree.Node) -> hash_tree.Node:
        """Apply the changes of the base to the tree of a site whose rows are the same as before."""
        own: dict[bytes, hash_tree.Entry | None] = {}
        cells: dict[bytes, dict[bytes, site_table.Cell]] = {}
        for folder, name in self._mentioned:
            table, base = self._tables[folder], self._changes[folder + name]
            row = table.row(site)
            if folder not in cells:
                cells[folder] = table.cells_of(row)
            if (entry := site_table.visible(folder, name, row, cells[folder].get(name), base)) is not base:
                own[folder + name] = entry
        if not own:
            return self._shared.apply(tree)
        needed = {key: new for key, new in {**self._changes, **own}.items() if new != hash_tree.get(tree, key)}
        return hash_tree.share(hash_tree.apply_changes(tree, needed), (self._base, tree), self._nodes)

    def build(self, site: names.SiteName, earlier: hash_tree.Node) -> hash_tree.Node:
        """Return the tree of a site that has had the tree `earlier`."""
        changes: dict[bytes, hash_tree.Entry | None] = {}
        for folder, table in self._tables.items():
            row = table.row(site)
            for name in row.removed:
                changes.update(dict.fromkeys(self._keys_by_folder.get((folder + name).removesuffix(b"/"), ())))
            for name, cell in table.cells_of(row).items():
                # In nested folders, a cell that only keeps revisions must not hide a staged value.
                if (key := folder + name).startswith(self._prefix) and (cell.value is not None or key not in changes):
                    changes[key] = site_table.visible(folder, name, row, cell, hash_tree.get(self._base, key))
        return hash_tree.share(hash_tree.apply_changes(self._base, changes), (self._base, earlier), self._nodes)

    @functools.cached_property
    def _shared(self) -> hash_tree.SharedChanges:
        return hash_tree.SharedChanges(self._changes)

    @functools.cached_property
    def _keys_by_folder(self) -> dict[bytes, list[bytes]]:
        """The keys that a removed name stands for, by that name."""
        found: dict[bytes, list[bytes]] = {}
        folders = tuple(self._tables)
        for key, _ in hash_tree.difference(hash_tree.EMPTY, self._base):
            for name in (key, *site_table.parents(key)) if key.startswith(folders) else ():
                found.setdefault(name, []).append(key)
        return found


class Parts:
    """Splits a site's tree into the trees of longer prefixes, none of which overlaps a withheld folder. A reader of any
    version then waits for that folder, instead of finding it empty.
    """

    def __init__(self, withheld: Sequence[bytes]) -> None:
        self._withheld = withheld
        self._tree = hash_tree.EMPTY
        self._parts: snapshot.Trees = {}

    def split(self, tree: hash_tree.Node) -> snapshot.Trees:
        """Return the parts that have keys."""
        changes: dict[bytes, dict[bytes, hash_tree.Entry | None]] = {}
        for key, entry in hash_tree.difference(self._tree, tree):
            shared = max(_shared_length(key, folder) for folder in self._withheld)
            if shared < len(key):
                changes.setdefault(key[: shared + 1], {})[key] = entry
        changed = {
            part: hash_tree.apply_changes(self._parts.get(part, hash_tree.EMPTY), own) for part, own in changes.items()
        }
        self._tree = tree
        self._parts = {part: node for part, node in {**self._parts, **changed}.items() if node is not hash_tree.EMPTY}
        return self._parts


def _shared_length(first: bytes, second: bytes) -> int:
    differing = (index for index, (one, other) in enumerate(zip(first, second, strict=False)) if one != other)
    return next(differing, min(len(first), len(second)))
