"""Plots the results as a PNG image. Requires the extra `tiercast[bench]`."""

import importlib
import importlib.util
import pathlib
from collections.abc import Sequence
from typing import Any

from bench.propagation.report import growth_series, results
from tiercast import errors

OURS, THEIRS = "#0b6e4f", "#7d8ca3"


def check() -> None:
    """Raise `UsageError` if matplotlib is not installed."""
    if importlib.util.find_spec("matplotlib") is None:
        raise errors.UsageError("writing a PNG file requires matplotlib", hint="install tiercast[bench], or use --html")


def save(rows: Sequence[results.Row], path: pathlib.Path, partial: Sequence[str] = ()) -> None:
    """Write a PNG image with bar charts of convergence time and CPU time, and the growth plots below them. Raises
    `UsageError` if matplotlib is not installed.
    """
    check()
    importlib.import_module("matplotlib").use("Agg")
    drawing = importlib.import_module("matplotlib.pyplot")
    grown = growth_series.series_of(rows)
    single = growth_series.bar_chart_rows(grown, rows)
    heights = ([1 + 0.32 * len(single)] if single else []) + [4.0] * ((len(grown) + 1) // 2)
    figure = drawing.figure(figsize=(15, sum(heights) + 0.5), layout="constrained")
    if partial:
        figure.suptitle("\n".join(partial), color="tab:red")
    grid = figure.add_gridspec(len(heights), 2, height_ratios=heights)
    first = 1 if single else 0
    if single:
        left = figure.add_subplot(grid[0, 0])
        _latency(left, single)
        _cpu(figure.add_subplot(grid[0, 1], sharey=left), single)
    for number, curve in enumerate(grown):
        _curve(figure.add_subplot(grid[first + number // 2, number % 2]), curve)
    figure.savefig(path, dpi=110)
    drawing.close(figure)


def _labels(rows: Sequence[results.Row]) -> Sequence[str]:
    """Return a distinct label for each row, because bars with the same label would be drawn on top of each other."""
    return [
        f"{row.name} {row.kind.change} {results.size(row.kind.document_bytes)}, {row.kind.agents}/{row.kind.sites}"
        f" ({row.kind.mode})" + (" *" if row.loaded else "")
        for row in rows
    ]


def _latency(axes: Any, rows: Sequence[results.Row]) -> None:  # noqa: ANN401 matplotlib is not there when this is checked
    late = [row.worst_ms - row.convergence_ms for row in rows]
    colours = [OURS if row.kind.system == growth_series.OURS else THEIRS for row in rows]
    spans = [row.convergence_ms for row in rows]
    axes.barh(_labels(rows), spans, xerr=[[0.0] * len(rows), late], color=colours)
    axes.invert_yaxis()
    axes.set_xscale("log")
    marked = "; *: loaded, read the CPU" if any(row.loaded for row in rows) else ""
    axes.set_xlabel(f"converged, ms (median; whisker: the slowest{marked})")


def _cpu(axes: Any, rows: Sequence[results.Row]) -> None:  # noqa: ANN401 as above
    servers = [row.server_us_per_agent for row in rows]
    labels = _labels(rows)
    axes.barh(labels, servers, label="servers")
    axes.barh(labels, [row.agents_us_per_agent for row in rows], left=servers, label="clients")
    axes.tick_params(labelleft=False)
    axes.set_xlabel("CPU, us per agent and revision")
    axes.legend()


def _curve(axes: Any, curve: growth_series.Curve) -> None:  # noqa: ANN401 as above
    position = [curve.value_of(row) for row in curve.rows]
    for name, values in curve.series():
        axes.plot(position, values, marker="o", label=name)
    first = curve.rows[0].convergence_ms
    axes.plot(
        position,
        [first * item / position[0] for item in position],
        "--",
        color="lightgray",
        label="exactly with its axis",
    )
    axes.set_xscale("log")
    axes.set_yscale("log")
    axes.set_xticks(position, [curve.label(row) + ("*" if row.loaded else "") for row in curve.rows])
    axes.minorticks_off()
    axes.set_ylabel("ms")
    axes.set_title(curve.title, fontsize=8)
    axes.legend(fontsize=8)
