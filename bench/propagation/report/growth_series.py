"""Finds the series in the results in which only the number of servers, the number of sites or the document size
varies.

A series needs at least three points. Its ratios compare the first point with the last.
"""

import enum
from collections.abc import Iterable, Sequence

import msgspec

from bench.propagation import running_system
from bench.propagation.report import results

POINTS_MIN = 3
OURS = "tiercast"
MIC_HOP, LAST_HOP = "mic-ic", "ic-agent"


class Axis(enum.StrEnum):
    """The parameter that varies within a growth series."""

    SERVERS = "servers"
    SITES = "sites"
    DOCUMENT = "document"


class Curve(msgspec.Struct, frozen=True):
    """A series of results, ordered by the parameter that grows."""

    axis: Axis
    rows: tuple[results.Row, ...]

    def value_of(self, row: results.Row) -> int:
        """Return the value of the varying parameter for one result."""
        return _value(self.axis, row.kind)

    def label(self, row: results.Row) -> str:
        return results.size(self.value_of(row)) if self.axis is Axis.DOCUMENT else f"{self.value_of(row):,}"

    @property
    def title(self) -> str:
        kind = self.rows[0].kind
        fixed = {
            Axis.SERVERS: f"{kind.agents:,} servers",
            Axis.SITES: f"{kind.sites} sites",
            Axis.DOCUMENT: results.size(kind.document_bytes),
        }
        fixed_text = ", ".join(words for axis, words in fixed.items() if axis is not self.axis)
        return f"growth with {self.axis}: {fixed_text}, {kind.change} change, mode {kind.mode}, {kind.transport}"

    @property
    def head(self) -> Sequence[str]:
        return (
            str(self.axis), "converged ms", "worst ms", "MIC ms", "commits", "server us/agent", "client us/agent",
            "B/site", "msgs/site", "B/agent", "msgs/agent", "machine",
        )  # fmt: skip

    def cells(self, row: results.Row) -> Sequence[str]:
        """Format one result as a row of the growth table. Bytes and messages are shown for both directions, as
        `down + up`.
        """
        return (
            self.label(row), f"{row.convergence_ms:.1f}", f"{row.worst_ms:.1f}", _words(_mic_ms(row), 1),
            _words(row.commits, 0), f"{row.server_us_per_agent:.0f}", f"{row.agents_us_per_agent:.0f}",
            *_flow(row, MIC_HOP, row.kind.sites), *_flow(row, LAST_HOP, row.kind.agents),
            "loaded" if row.loaded else "quiet",
        )  # fmt: skip

    @property
    def sentence(self) -> str:
        """A one-line summary of the series. For each figure, the line gives the ratio of the last value to the
        first.
        """
        first, last = self.rows[0], self.rows[-1]
        grown = {
            "converged": (first.convergence_ms, last.convergence_ms),
            "MIC's CPU": (_mic_ms(first), _mic_ms(last)),
            "commits": (first.commits, last.commits),
            "CPU of all servers": (_servers_ms(first), _servers_ms(last)),
            "bytes to a site": (_down(first, MIC_HOP), _down(last, MIC_HOP)),
            "bytes to an agent": (_down(first, LAST_HOP), _down(last, LAST_HOP)),
        }
        factors = [f"{name} x{b / a:.2g}" for name, (a, b) in grown.items() if a and b is not None]
        loaded = " (loaded)" if first.loaded or last.loaded else ""
        times = self.value_of(last) / self.value_of(first)
        return f"{self.axis} x{times:,.4g}: {', '.join(factors)}{loaded}"

    def series(self) -> Sequence[tuple[str, Sequence[float | None]]]:
        """Return the lines to plot. Each line has a name, and the milliseconds per revision at each point of the
        series.
        """
        return (
            ("converged", [row.convergence_ms for row in self.rows]),
            ("CPU of all servers", [_servers_ms(row) for row in self.rows]),
            ("CPU of MIC", [_mic_ms(row) for row in self.rows]),
        )


def series_of(rows: Iterable[results.Row]) -> Sequence[Curve]:
    """Group Tiercast's results into series in which only one parameter varies. Series that vary the number of
    servers come first.
    """
    own = [row for row in rows if row.kind.system == OURS]
    curves = []
    for axis in Axis:
        groups: dict[results.Kind, list[results.Row]] = {}
        for row in own:
            groups.setdefault(_without(axis, row.kind), []).append(row)
        curves += [_curve(axis, some) for some in groups.values() if len(some) >= POINTS_MIN]
    return curves


def hold(grown: Sequence[Curve], rows: Iterable[results.Row]) -> bool:
    """Return whether every one of `rows` already appears in one of the growth series."""
    return all(any(row in curve.rows for curve in grown) for row in rows)


def bar_chart_rows(grown: Sequence[Curve], rows: Sequence[results.Row]) -> Sequence[results.Row]:
    """Return the results to show in the bar chart. Results are grouped by workload, and a group is omitted if the
    growth plots already show all of its results.
    """
    work: dict[tuple[str, int, int, int], list[results.Row]] = {}
    for row in rows:
        kind = row.kind
        work.setdefault((kind.mode, kind.document_bytes, kind.agents, kind.sites), []).append(row)
    return [row for some in work.values() if not hold(grown, some) for row in some]


def _curve(axis: Axis, rows: Iterable[results.Row]) -> Curve:
    return Curve(axis, tuple(sorted(rows, key=lambda row: _value(axis, row.kind))))


def _value(axis: Axis, kind: results.Kind) -> int:
    match axis:
        case Axis.SERVERS:
            return kind.agents
        case Axis.SITES:
            return kind.sites
        case Axis.DOCUMENT:
            return kind.document_bytes


def _without(axis: Axis, kind: results.Kind) -> results.Kind:
    """Return a run's parameters with the varying parameter set to 0, as a key for grouping results into series."""
    match axis:
        case Axis.SERVERS:
            return msgspec.structs.replace(kind, agents=0)
        case Axis.SITES:
            return msgspec.structs.replace(kind, sites=0)
        case Axis.DOCUMENT:
            return msgspec.structs.replace(kind, document_bytes=0)


def _mic_ms(row: results.Row) -> float | None:
    """Return the coordinator's CPU time for one revision in milliseconds, or None if it was not measured. The time
    includes storing the result of the rollout.
    """
    return None if row.mic_us is None else (row.mic_us + (row.mic_after_us or 0.0)) / 1000


def _servers_ms(row: results.Row) -> float:
    return row.server_us_per_agent * row.kind.agents / 1000


def _down(row: results.Row, hop: str) -> float | None:
    flow, children = row.hops.get(hop), row.kind.sites if hop == MIC_HOP else row.kind.agents
    return None if flow is None else flow.bytes_down / children


def _flow(row: results.Row, hop: str, children: int) -> tuple[str, str]:
    flow: running_system.Flow | None = row.hops.get(hop)
    if flow is None:
        return "", ""
    moved = f"{flow.bytes_down / children:.0f}+{flow.bytes_up / children:.0f}"
    return moved, f"{flow.messages_down / children:.3g}+{flow.messages_up / children:.3g}"


def _words(value: float | None, digits: int) -> str:
    return "" if value is None else f"{value:.{digits}f}"
