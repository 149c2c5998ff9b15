"""Computes the next site table from what each site should have. It knows neither sections nor schemas.

Invariants:

- If a key has the same value at a site as before, its entry there is identical, so the site receives nothing.
- If the value differs, the key gets the revision of the transaction that stores the table.
"""

import functools
import itertools
from collections.abc import Callable, Mapping
from typing import NamedTuple

from coordinator.keyspace.sites import sections
from tiercast_core import names
from tiercast_core.propagation.keys import hash_tree, site_table


class Assignment(NamedTuple):
    """What one site should have."""

    earlier: site_table.Row
    """The row that the site has had until now, perhaps under a former name."""
    overrides: Callable[[], sections.Overrides]
    """Computes them on demand, because the results of all sites together would repeat the values of every label."""
    selectors: tuple[str, ...] = ()
    state: site_table.State = site_table.State.CURRENT


Assignments = Mapping[names.SiteName, Assignment | None]


def overrides_of(table: site_table.Table, row: site_table.Row) -> sections.Overrides:
    cells = map(table.cells.__getitem__, row.cells)
    return sections.Overrides({cell.name: cell.value for cell in cells if cell.value is not None}, row.removed)


def keep(table: site_table.Table, row: site_table.Row, before: sections.Base, after: sections.Base) -> Assignment:
    """Return the assignment with which a site keeps all its values, although the base changes."""
    if row.state is site_table.State.WITHHELD:
        return Assignment(row, functools.partial(overrides_of, table, row), state=row.state)

    def pin() -> sections.Overrides:
        own = overrides_of(table, row)
        pinned = sections.difference(own.over(before), after, own.values)
        return pinned._replace(removed=tuple(sorted({*row.removed, *pinned.removed})))

    return Assignment(row, pin, state=site_table.State.KEPT)


def resolve(
    table: site_table.Table,
    before: sections.Base,
    after: sections.Base,
    assignments: Assignments,
    *,
    is_closed: bool,
) -> site_table.Table:
    """Return the table to store with the transaction that turns the base `before` into `after`, or `table` itself if
    nothing needs to be stored. A site without an assignment keeps its row, and None removes a row.
    """
    builder, rows = _Builder(table, before, after), dict(table.rows)
    built: dict[int, site_table.Row] = {}
    for site, assignment in assignments.items():
        if assignment is not None and id(assignment) not in built:
            built[id(assignment)] = builder.row(assignment)
        if assignment is None or (built[id(assignment)] == site_table.PLAIN and not is_closed):
            rows.pop(site, None)
        else:
            rows[site] = built[id(assignment)]
    if is_closed == table.is_closed and all(rows.get(site) == table.rows.get(site) for site in assignments):
        return table
    cells = table.cells | {number: cell for cell, number in builder.numbers.items()}
    unused = {number for site in assignments if site in table.rows for number in table.rows[site].cells}
    unused.difference_update(itertools.chain.from_iterable([row.cells for row in rows.values()]))
    for number in unused:
        del cells[number]
    return site_table.Table(rows, cells, table.next_number, table.next_number + len(builder.numbers), is_closed)


class _Builder:
    def __init__(self, table: site_table.Table, before: sections.Base, after: sections.Base) -> None:
        self._table, self._before, self._after = table, before, after
        self.numbers: dict[site_table.Cell, int] = {}
        """The new cells."""

    def row(self, assignment: Assignment) -> site_table.Row:
        earlier, overrides, selectors, state = assignment
        values, removed, _ = overrides()
        had_folder, hidden = earlier.state is not site_table.State.WITHHELD, set(removed)
        old_numbers = {self._table.cells[number].name: number for number in earlier.cells}
        revealed = self._after.covered(earlier.removed if had_folder else ())
        numbers = []
        for name in sorted({*values, *old_numbers, *revealed}):
            if name not in values and site_table.is_removed(name, hidden):
                continue
            if not had_folder and (shared := self._by_value.get((name, values[name]))) is not None:
                numbers.append(shared)  # so that the table does not grow by a copy of the values for each new site
                continue
            old = self._table.cells[old_numbers[name]] if name in old_numbers else None
            seen = site_table.visible(self._before.folder, name, earlier, old, self._before.entries.get(name))
            if (cell := self._cell(name, values.get(name), seen)) is not None:
                numbers.append(old_numbers[name] if cell == old else self._number(cell))
        return site_table.Row(tuple(numbers), removed, selectors, state)

    def _cell(self, name: bytes, own: bytes | None, seen: hash_tree.Entry | None) -> site_table.Cell | None:
        """Return the cell for a key that the site has had as `seen`, and now has with its `own` value or inherits."""
        if own is not None:
            return site_table.Cell(name, own, *_revisions(seen, own))
        base = self._after.entries.get(name)
        if base is None or base == seen or (not base.mod_revision and (seen is None or seen.value != base.value)):
            return None
        return site_table.Cell(name, None, *_revisions(seen, base.value), base.mod_revision)

    def _number(self, cell: site_table.Cell) -> int:
        return self.numbers.setdefault(cell, self._table.next_number + len(self.numbers))

    @functools.cached_property
    def _by_value(self) -> Mapping[tuple[bytes, bytes | None], int]:
        return {(cell.name, cell.value): number for number, cell in self._table.cells.items()}


def _revisions(seen: hash_tree.Entry | None, value: bytes) -> tuple[int, int, int]:
    """Return the `create_revision`, the `mod_revision` and the `version` of a key that gets a value."""
    if seen is None:
        return 0, 0, 1
    if seen.value == value:
        return seen.create_revision, seen.mod_revision, seen.version
    return seen.create_revision, 0, seen.version + 1
