"""Keeps the last three runs of a benchmark in one result file, and combines their tables into medians and ranges.

Usage: `python -m bench.runs FILE NEW` adds the run in the file NEW to FILE. Each run begins with the line that
describes its machine.

Invariant: the runs of one file have the same machine, and the same versions of Tiercast, Python and the peers.
"""

import pathlib
import re
import statistics
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from bench import machine, saved
from tiercast.common import atomic_file, wording

KEPT = 3
_START = re.compile(r'^(?=\{"machine":)', re.MULTILINE)


class Figure(NamedTuple):
    """A number from one run, and the function that formats it with its unit."""

    value: float
    format: Callable[[float], str]


Cell = str | Figure | None
"""A label, a figure, or None for a figure that was not measured."""
Table = Sequence[Sequence[Cell]]


def _split(path: pathlib.Path) -> list[str]:
    return [run for run in _START.split(path.read_text(encoding="utf-8")) if run.strip()]


def _decode(run: str) -> saved.Saved:
    return saved.of(run.splitlines(), "")


def read(path: pathlib.Path) -> list[saved.Saved]:
    """Return the runs in a file, oldest first."""
    return list(map(_decode, _split(path)))


def _is_same_setup(one: machine.Machine | None, other: machine.Machine | None) -> bool:
    if one is None or other is None:
        return False
    has_same_peers = all(other.versions.get(name, version) == version for name, version in one.versions.items())
    return has_same_peers and all(
        getattr(one, field) == getattr(other, field) for field in ("tiercast", "machine", "cores", "python")
    )


def _count_loaded(run: str) -> int:
    results = _decode(run)
    return sum(one.loaded for one in results.figures) + sum(one.loaded for one in results.revisions)


def add(path: pathlib.Path, new: pathlib.Path) -> str:
    """Add a run to a file, and return a message that says what the file has now.

    The new run replaces all runs of another setup. If the file is full, the run with the most loaded figures is
    dropped, or else the oldest.
    """
    (run,), before = _split(new), _split(path) if path.exists() else []
    runs = [*(one for one in before if _is_same_setup(_decode(one).where, _decode(run).where)), run]
    notes = (
        [f"dropped {wording.count(others, 'run')} of another setup"] if (others := len(before) + 1 - len(runs)) else []
    )
    while len(runs) > KEPT:
        runs.remove(max(runs, key=_count_loaded))
    if loaded := _count_loaded(run):
        notes.append(f"the machine was loaded during {wording.count(loaded, 'figure')} of the new run")
    atomic_file.replace(path.parent, path.name, "".join(runs).encode(), durable=False, mode=0o644)
    return "; ".join([f"{path.name} has {len(runs)} of {KEPT} runs", *notes])


def format_spread(figures: Sequence[Figure]) -> str:
    """Return the median of one figure's runs, followed by their range unless that is too narrow to show."""
    values = sorted(figure.value for figure in figures)
    median, lowest, highest = map(figures[0].format, (statistics.median(values), values[0], values[-1]))
    if lowest == highest:
        return median
    if len({text.partition(" ")[2] for text in (median, lowest, highest)}) == 1:  # the unit is given once
        return f"{median} ({lowest.partition(' ')[0]}–{highest.partition(' ')[0]})"  # noqa: RUF001 a range
    return f"{median} ({lowest} to {highest})"


def combine(tables: Sequence[Table]) -> list[list[str]]:
    """Return one table for the tables of several runs. Rows with the same labels are combined."""
    rows: dict[tuple[str, ...], list[Sequence[Cell]]] = {}
    for row in (row for table in tables for row in table):
        rows.setdefault(tuple(cell for cell in row if isinstance(cell, str)), []).append(row)
    return [[_combine_cells(cells, len(tables)) for cells in zip(*same, strict=True)] for same in rows.values()]


def _combine_cells(cells: Sequence[Cell], runs: int) -> str:
    figures = [cell for cell in cells if isinstance(cell, Figure)]
    if not figures:
        return str(cells[0] or "-")
    return format_spread(figures) + (f" in {wording.count(len(figures), 'run')}" if len(figures) < runs else "")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python -m bench.runs FILE NEW")
    print(add(*map(pathlib.Path, sys.argv[1:])))
