"""Formats saved results as one Markdown page. Every figure and comparison on the page is computed from the result
files.
"""

from collections.abc import Iterable, Mapping, Sequence

from bench import machine, measures, saved
from bench.propagation import roster
from bench.propagation.report import floors, growth_series, results

HEAD = (
    "system", "converged ms", "slowest ms", *floors.TREES.values(), "server us/agent", "client us/agent", "B/agent",
    "machine",
)  # fmt: skip


def page(result: saved.Saved, name: str, lacks: Mapping[str, str]) -> str:
    """Render saved results as a Markdown page. `lacks` lists, for each system, the features that it does not
    provide.
    """
    rows = results.rows(result.revisions)
    grown = growth_series.series_of(rows)
    parts = [f"# {name}", *_head(result), *_groups(rows, grown)]
    for curve in grown:
        parts += [
            f"## {curve.title[0].upper()}{curve.title[1:]}",
            table(curve.head, map(curve.cells, curve.rows)),
            curve.sentence + ".",
        ]
    benches = dict.fromkeys(measure.bench for measure in result.figures)
    for bench in benches:
        some = measures.medians(measure for measure in result.figures if measure.bench == bench)
        parts += [f"## bench {bench}", table(measures.HEAD, (measure.cells for measure in some))]
    parts.append(_notes(rows, result, lacks))
    return "\n\n".join(parts) + "\n"


def _head(result: saved.Saved) -> Sequence[str]:
    lines = ["Made by `bench report --markdown` of the files beside it; [how to read it](../../../docs/bench.md)."]
    if (
        len({(one.machine, one.tiercast, one.day, one.python, *one.versions.values()) for _, one in result.machines})
        > 1
    ):
        rows = ((name, machine.words(one), "; ".join(one.versions.values())) for name, one in result.machines)
        lines.append(table(("File", "Machine", "Installed programs"), rows))
    elif result.where is not None:
        lines += [machine.words(result.where) + ".", "; ".join(result.where.versions.values()) + "."]
    return [*lines, *(f"**{words}**" for words in result.partial)]


def _groups(rows: Sequence[results.Row], grown: Sequence[growth_series.Curve]) -> Iterable[str]:
    """Group the results, so that all systems with the same documents and agents share one table."""
    groups: dict[tuple[str, int, int, int, str], list[results.Row]] = {}
    for row in rows:
        kind = row.kind
        key = kind.mode, kind.agents, kind.sites, kind.document_bytes, kind.change
        groups.setdefault(key, []).append(row)
    for (mode, agents, sites, size_bytes, change), some in sorted(groups.items(), key=_place):
        if growth_series.hold(grown, some):
            continue
        size = results.size(size_bytes)
        yield f"## {size}, {change} change, to {agents:,} agents below {sites} sites, mode {mode}"
        yield table(HEAD, (_cells(row, some) for row in some))
        yield from floors.tls_sentences(some)


def _place(group: tuple[tuple[str, int, int, int, str], object]) -> tuple[object, ...]:
    """Return the sort key of a group of results. The modes in which other systems are compared come first."""
    mode, *rest = group[0]
    return roster.MODES.index(mode), *rest


def _cells(row: results.Row, rows: Sequence[results.Row]) -> Sequence[str]:
    moved = "" if row.bytes_per_agent is None else f"{row.bytes_per_agent:,.0f}"
    return (
        row.name, f"{row.convergence_ms:,.1f}", f"{row.worst_ms:,.1f}", *floors.times(row, rows),
        f"{row.server_us_per_agent:.0f}",
        f"{row.agents_us_per_agent:.0f}", moved, "loaded" if row.loaded else "quiet",
    )  # fmt: skip


def _notes(rows: Sequence[results.Row], result: saved.Saved, lacks: Mapping[str, str]) -> str:
    names = dict.fromkeys(row.kind.system for row in rows)
    lines = [f"- {name}: {lacks[name]}" for name in names if lacks.get(name)]
    lines += dict.fromkeys(f"- {missing.system}: {missing.missing}" for missing in result.missing)
    return "\n".join(["## What each does not do", "", *lines, f"- {results.LOADED_WORDS}"])


def table(head: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    cells = list(head)
    lines = [cells, ["---"] * len(cells), *(list(row) for row in rows)]
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)
