"""Compares each system with the minimal relay trees of the same run. Those trees do only the essential work, and so
show the best achievable time.
"""

from collections.abc import Mapping, Sequence

import msgspec

from bench.propagation.report import results

TREES: Mapping[str, str] = {"tree-c": "of the C tree", "tree-python": "of the Python tree"}
"""For each minimal tree, the title of the column that shows the ratio to that tree."""


def times(row: results.Row, rows: Sequence[results.Row]) -> Sequence[str]:
    """Return how many times slower a system is than each minimal relay tree under the same workload, as table
    cells. A cell is empty if that tree did not run.
    """
    by_system = {other.kind.system: other for other in rows if _same_work(row.kind, other.kind)}
    return [f"{row.convergence_ms / by_system[tree].convergence_ms:.1f}" if tree in by_system else "" for tree in TREES]


def sentences(rows: Sequence[results.Row]) -> Sequence[str]:
    """Return lines of text that compare Tiercast's time with that of each minimal relay tree, as a ratio. The lines
    are shown with tables that have no ratio columns.
    """
    lines = []
    for row in rows:
        if row.kind.system == "tiercast":
            ratios = [f"{ratio} times {tree}" for tree, ratio in zip(TREES, times(row, rows), strict=True) if ratio]
            if ratios:
                size = results.size(row.kind.document_bytes)
                lines.append(f"{row.name}, {row.kind.change} change of {size}: {', '.join(ratios)}")
    return [*lines, *tls_sentences(rows)]


def tls_sentences(rows: Sequence[results.Row]) -> Sequence[str]:
    """Describe how many times longer the same system takes with mutual TLS than without."""
    return [
        f"{row.kind.system}, mutual TLS, {row.kind.change} change of {results.size(row.kind.document_bytes)}:"
        f" {row.convergence_ms / plain.convergence_ms:.2f} times plain"
        for row in rows
        if row.kind.transport == "tls"
        for plain in rows
        if plain.kind == msgspec.structs.replace(row.kind, transport="plain")
    ]


def _same_work(one: results.Kind, other: results.Kind) -> bool:
    return (one.mode, one.sites, one.agents, one.document_bytes, one.change) == (
        other.mode,
        other.sites,
        other.agents,
        other.document_bytes,
        other.change,
    )
