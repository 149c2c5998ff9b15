"""Defines the site table, which says how each site's copy of an owned folder differs from the folder's own keys (the
*base*). This module does no I/O, and all names of keys are relative to the folder.

Invariants:

- What a site sees depends only on the table and on the base, never on the document. It therefore changes only with a
  new store revision.
- A cell never changes. It keeps its number unless the table would be too large with those numbers.

A table is written before its revision is known. The revisions of its new cells are therefore stored as 0, and `decode`
replaces them with the revision of the table's store key.
"""

import collections
import dataclasses
import enum
import functools
import itertools
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.keys import hash_tree

EVERYTHING: Final = b""
"""In `Row.removed`, the whole folder."""
_OVERHEAD_BYTES: Final = 64  # a cell's six numbers of up to nine bytes, and its headers


class Cell(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One key as some sites see it."""

    name: bytes
    value: bytes | None
    """None in an *inherit* cell, which only gives the value of the base other revisions. Without such a cell, the
    `mod_revision` of a key would decrease when its override ends, and a resumed watch would miss that change.
    """
    create_revision: int
    mod_revision: int
    version: int
    base_revision: int = 0
    """An inherit cell applies only while the base key has this `mod_revision`."""


class State(enum.IntEnum):
    CURRENT = 0
    KEPT = 1
    """The values that the site should get are invalid, so the site keeps its earlier values."""
    WITHHELD = 2
    """The values that the site should get are invalid, and the site has never had the folder."""
    STAGED = 3
    """The site has the values of a staged change, which the folder does not have yet."""

    @property
    def is_invalid(self) -> bool:
        return self in {State.KEPT, State.WITHHELD}


class Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How one site differs from the base."""

    cells: tuple[int, ...] = ()
    removed: tuple[bytes, ...] = ()
    """The site gets neither these keys of the base nor the keys below them, unless they have a cell."""
    selectors: tuple[str, ...] = ()
    """The sections for which the row was last computed."""
    state: State = State.CURRENT


PLAIN: Final = Row()
WITHHELD: Final = Row(removed=(EVERYTHING,), state=State.WITHHELD)


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of a `Table`."""

    rows: dict[names.SiteName, Row]
    cells: dict[int, Cell]
    first_new: int
    next_number: int
    is_closed: bool


_DECODER: Final = msgspec.msgpack.Decoder(Stored)


@dataclasses.dataclass(frozen=True, eq=False)
class Table:
    """The rows of one folder. Sites share the cells that they have in common."""

    rows: dict[names.SiteName, Row]
    cells: dict[int, Cell]
    first_new: int = 0
    """The cells from this number on were created or renumbered with this version of the table."""
    next_number: int = 0
    is_closed: bool = False
    """Whether a site without a row must wait for one. Otherwise, such a site gets the base."""
    size_bytes: int = 0
    """The size of a table that comes from the store."""

    def row(self, site: names.SiteName) -> Row:
        return self.rows.get(site, WITHHELD if self.is_closed else PLAIN)

    def cells_of(self, row: Row) -> dict[bytes, Cell]:
        return {cell.name: cell for cell in map(self.cells.__getitem__, row.cells)}

    def has_same_numbers(self, other: Table) -> bool:
        """Return whether equal rows of two tables have the same effect."""
        find = other.cells.get
        return all((own := find(number, cell)) is cell or own == cell for number, cell in self.cells.items())

    def mentions(self, name: bytes) -> bool:
        """Return whether any row affects a key."""
        return name in self._names or is_removed(name, self._removed)

    def has_own_values(self, site: names.SiteName, prefix: bytes = b"") -> bool:
        """Return whether a site overrides or lacks any key with a prefix."""
        return any(overlaps(name, prefix) for name in self.own_names(self.row(site)))

    def own_names(self, row: Row) -> Iterator[bytes]:
        """Yield the names that a row overrides or removes."""
        yield from row.removed
        yield from (cell.name for cell in map(self.cells.__getitem__, row.cells) if cell.value is not None)

    def overriding_sites(self, name: bytes, *, is_prefix: bool = False) -> set[names.SiteName]:
        """Return the sites that override or remove a key, or any key with a prefix."""
        if is_prefix and not name:
            return set(self._differing_sites)
        found = [own for own in self.sites_by_name if overlaps(own, name)] if is_prefix else [name, *parents(name)]
        return set().union(*(self.sites_by_name.get(own, ()) for own in found))

    @functools.cached_property
    def sites_by_name(self) -> Mapping[bytes, list[names.SiteName]]:
        """The sites that override or remove each name, among the sites that have the folder."""
        found = collections.defaultdict(list)
        for site, row in self.rows.items():
            for name in () if row.state is State.WITHHELD else self.own_names(row):
                found[name].append(site)
        return dict(found)

    @functools.cached_property
    def _differing_sites(self) -> set[names.SiteName]:
        """All sites of `sites_by_name`, which costs several times as much."""
        found, cells = set(), self.cells
        for site, row in self.rows.items():
            for number in row.cells:
                if cells[number].value is not None:
                    found.add(site)
                    break
        found.update(site for site, row in self.rows.items() if row.removed)
        return found - {site for site in self.invalid_sites if self.rows[site].state is State.WITHHELD}

    @functools.cached_property
    def current_selectors(self) -> Mapping[names.SiteName, tuple[str, ...]]:
        """The selectors of each site that has the values of its sections."""
        return {site: row.selectors for site, row in self.rows.items() if not row.state}

    @functools.cached_property
    def invalid_sites(self) -> list[names.SiteName]:
        return sorted(site for site, row in self.rows.items() if row.state and row.state.is_invalid)

    @functools.cached_property
    def staged_sites(self) -> frozenset[names.SiteName]:
        return frozenset(site for site, row in self.rows.items() if row.state is State.STAGED)

    @functools.cached_property
    def _names(self) -> set[bytes]:
        return {cell.name for cell in self.cells.values()}

    @functools.cached_property
    def _removed(self) -> frozenset[bytes]:
        return frozenset(itertools.chain.from_iterable(row.removed for row in self.rows.values() if row.removed))


EMPTY: Final = Table({}, {})
"""The table of a folder that has none."""


_last_encoded: Final[collections.deque[tuple[bytes, Stored]]] = collections.deque(maxlen=1)
"""The coordinator decodes each table that it writes, and then reuses the rows and cells instead of creating them."""


def encode(table: Table) -> bytes:
    """Whether the result fits its limit does not depend on how many numbers earlier versions have used up."""
    stored = Stored(table.rows, table.cells, table.first_new, table.next_number, table.is_closed)
    if len(data := msgspec.msgpack.encode(stored)) > limits.KV_SITE_TABLE_BYTES:
        data = msgspec.msgpack.encode(stored := _renumber(table))
    _last_encoded.append((data, stored))
    return data


def _renumber(table: Table) -> Stored:
    """Give the shortest numbers to the cells that most rows have."""
    uses = collections.Counter(itertools.chain.from_iterable(row.cells for row in table.rows.values()))
    numbers = {old: new for new, (old, _) in enumerate(uses.most_common())}
    rows = {
        site: msgspec.structs.replace(row, cells=tuple(map(numbers.__getitem__, row.cells)))
        for site, row in table.rows.items()
    }
    return Stored(rows, {new: table.cells[old] for old, new in numbers.items()}, 0, len(numbers), table.is_closed)


@functools.lru_cache(maxsize=2)  # the publisher and the count of keys each read a new table
def decode(data: bytes, revision: int) -> Table:
    """Decode the table that was stored at a revision."""
    if _last_encoded and (last := _last_encoded[0])[0] == data:
        stored = msgspec.structs.replace(last[1], cells=dict(last[1].cells))
    else:
        stored = _DECODER.decode(data)
    for number in range(stored.first_new, stored.next_number):
        cell = stored.cells[number]
        base_revision = 0 if cell.value is not None else cell.base_revision or revision
        created, modified = cell.create_revision or revision, cell.mod_revision or revision
        stored.cells[number] = Cell(cell.name, cell.value, created, modified, cell.version, base_revision)
    return Table(stored.rows, stored.cells, stored.first_new, stored.next_number, stored.is_closed, len(data))


def most_bytes(texts: Iterable[bytes]) -> int:
    """Return the most space that some names or values take in a stored table, with the numbers that belong to each."""
    return sum(len(text) + _OVERHEAD_BYTES for text in texts)


def parents(name: bytes) -> Iterator[bytes]:
    """Yield the folders that contain a key, from the innermost one, without their final slashes."""
    while name := name.rpartition(b"/")[0]:
        yield name


def is_removed(name: bytes, removed: tuple[bytes, ...] | frozenset[bytes] | set[bytes]) -> bool:
    if not removed:
        return False
    return name in removed or EVERYTHING in removed or any(parent in removed for parent in parents(name))


def overlaps(name: bytes, prefix: bytes) -> bool:
    """Return whether a key, or a key below it, can have a prefix."""
    return name.startswith(prefix) or prefix.startswith(name + b"/") or name == EVERYTHING


def visible(
    folder: bytes, name: bytes, row: Row, cell: Cell | None, base: hash_tree.Entry | None
) -> hash_tree.Entry | None:
    """Return the entry that a site has for a key, given the site's row, its cell and the entry of the base."""
    if cell is not None and cell.value is not None:
        return hash_tree.Entry(folder + name, cell.value, cell.create_revision, cell.mod_revision, cell.version)
    if base is None or is_removed(name, row.removed):
        return None
    if cell is None or cell.base_revision != base.mod_revision:
        return base
    return hash_tree.Entry(base.key, base.value, cell.create_revision, cell.mod_revision, cell.version, base.lease)
