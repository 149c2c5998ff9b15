"""Defines the common format of all benchmark figures: one self-contained JSON object per line.

Two figures are comparable only if their benchmark, case and name match. The mode, transport and size are part of
the case.
"""

import statistics
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from bench.propagation.report import results
from tiercast_cli.console.output import printing

LOADED = results.LOADED
_WHOLE = 1000.0
HEAD = ("case", "figure", "value", "machine")


class Measure(msgspec.Struct, frozen=True, kw_only=True):
    """One measured figure. A lower value is always better."""

    bench: str
    case: str
    """All parameters of the measurement, in words."""
    figure: str
    """The name of the figure, which ends with its unit."""
    value: float
    foreign: float = 0.0
    """The share of all cores that other programs used during the measurement."""

    @property
    def loaded(self) -> bool:
        return self.foreign > LOADED

    @property
    def timed(self) -> bool:
        """Return whether this figure is an elapsed time, which the load of other programs can distort. Such load
        does not affect CPU time or byte counts.
        """
        return self.figure.endswith("_ms") or self.figure.endswith("_s")

    @property
    def format_value(self) -> str:
        """Format the value for display, without the unit, which is part of the name."""
        if "bytes" in self.figure:
            return printing.format_size(round(self.value))
        return f"{self.value:,.0f}" if self.value >= _WHOLE else f"{self.value:.4g}"

    @property
    def cells(self) -> Sequence[str]:
        """The figure as a table row, with the columns in `HEAD`."""
        return self.case, self.figure, self.format_value, "loaded" if self.loaded else "quiet"

    @property
    def key(self) -> tuple[str, str, str]:
        return self.bench, self.case, self.figure


def line(measure: Measure) -> str:
    """Return the figure in the format of saved results."""
    return msgspec.json.encode(measure).decode()


def comparable(figures: Iterable[Measure], revisions: Iterable[results.Result]) -> Sequence[Measure]:
    """Return the medians for `bench compare`. The medians of `figures` come first, in order of first appearance.
    The medians of the propagation results in `revisions` follow.
    """
    return [*medians(figures), *_of_rows(results.rows(revisions))]


def medians(figures: Iterable[Measure]) -> Sequence[Measure]:
    """Combine repeated measurements of the same figure into their median."""
    result: dict[tuple[str, str, str], list[Measure]] = {}
    for figure in figures:
        result.setdefault(figure.key, []).append(figure)
    return [_median(some) for some in result.values()]


def _median(some: Sequence[Measure]) -> Measure:
    value = statistics.median(measure.value for measure in some)
    return msgspec.structs.replace(some[0], value=value, foreign=max(measure.foreign for measure in some))


def _of_rows(rows: Iterable[results.Row]) -> list[Measure]:
    result = []
    for row in rows:
        figures: Mapping[str, float | None] = {
            "convergence_ms": row.convergence_ms,
            "server_us_per_agent": row.server_us_per_agent,
            "client_us_per_agent": row.agents_us_per_agent,
            "bytes_per_agent": row.bytes_per_agent,
        }
        result += [
            Measure(bench="propagation", case=row.case, figure=name, value=value, foreign=row.foreign)
            for name, value in figures.items()
            if value is not None
        ]
    return result
