"""Arranges the figures of `bench chain` as a table with one column for each system and size."""

from collections.abc import Iterable, Sequence

from bench import measures
from tiercast_cli.console.output import printing

BENCH, TIERCAST, ETCD, SALT = "chain", "Tiercast", "etcd", "Salt"
TITLES = {
    "servers_count": "Servers in the document",
    "document_bytes": "Size of the compiled document",
    "apply_ms": "From the start of `apply` to the last acknowledgement",
    "rollout_ms": "From the activation to the last acknowledgement",
    "command_cpu_us": "Command line: CPU time",
    "office_cpu_us": "Head office: CPU time",
    "office_memory_bytes": "Head office: memory",
    "relay_cpu_us": "Relay's server at another site: CPU time",
    "relay_memory_bytes": "Relay's server at another site: memory",
    "server_cpu_us": "Branch server at another site: CPU time",
    "server_memory_bytes": "Branch server at another site: memory",
    "changed_server_cpu_us": "Branch server at the changed site: CPU time",
    "changed_server_memory_bytes": "Branch server at the changed site: memory",
    "site_bytes": "Traffic of another site",
    "changed_site_bytes": "Traffic of the changed site",
}
COMPARED = frozenset(("office_memory_bytes", "relay_memory_bytes", "server_cpu_us", "server_memory_bytes"))
"""The figures that are also shown as a multiple of the figure for the smallest document."""
STEPS = {
    "one": "A change at one branch",
    "all": "A change everywhere",
    "settings": "A change of settings, with all acknowledgements",
    "release": "A release of 2 MB",
}
_COSTS = {"ms": "time", "cpu_us": "CPU time of all machines", "office_cpu_us": "CPU time of the head office"}
DAY_TITLES = {
    **{f"{step}_{name}": f"{title}: {cost}" for step, title in STEPS.items() for name, cost in _COSTS.items()},
    "release_needed_ms": "A release of 2 MB: time that the uplink needs for the payload",
    "idle_office_cpu_us": "Idle: CPU time of the head office per second",
    "idle_branch_cpu_us": "Idle: CPU time of a branch per second",
    "idle_office_memory_bytes": "Idle: memory of the head office",
    "idle_branch_memory_bytes": "Idle: memory of a branch",
}
"""The rows for a chain in which every branch runs."""


def case(system: str, sites: int) -> str:
    return f"{system}, {sites:,} sites"


def arranged(figures: Sequence[measures.Measure]) -> list[list[str]]:
    """Return the head and the rows of the table of medians."""
    medians = {(measure.case, measure.figure): measure for measure in measures.medians(figures)}
    cases = list(dict.fromkeys(measure.case for measure in figures))

    def cell(column: str, name: str) -> str:
        measure, first = medians.get((column, name)), medians.get((cases[0], name))
        if measure is None:
            return "-"
        if name in COMPARED and column.startswith(TIERCAST) and first and first is not measure:
            return f"{format_figure(measure)} ({measure.value / first.value:.2f} times)"
        return format_figure(measure)

    rows = [[TITLES[name], *(cell(column, name) for column in cases)] for name in TITLES]
    return [["One changed variable", *cases], *rows]


def of_day(figures: Sequence[measures.Measure], names: Iterable[str] = DAY_TITLES) -> list[list[str]]:
    """Return the head and the rows for real branches, with the ratio of the first system to each other system. A
    figure that was measured several times is shown as its median and its range.
    """
    medians = {(measure.case, measure.figure): measure for measure in measures.medians(figures)}
    ours, *peers = dict.fromkeys(measure.case for measure in figures)
    rows = [["Measurement", ours, *(title for peer in peers for title in (peer, "Ratio"))]]
    for name in filter({measure.figure for measure in figures}.__contains__, names):
        own = medians.get((ours, name))
        rows.append([DAY_TITLES[name], _with_range(own, figures)])
        for other in (medians.get((peer, name)) for peer in peers):
            ratio = f"{own.value / other.value:.2f}" if own and other and other.value else "-"
            rows[-1] += [_with_range(other, figures), ratio]
    return rows


def _with_range(median: measures.Measure | None, figures: Sequence[measures.Measure]) -> str:
    if median is None:
        return "-"
    samples = sorted((one for one in figures if one.key == median.key), key=lambda one: one.value)
    return format_figure(median) + (
        f" ({format_figure(samples[0])} to {format_figure(samples[-1])})" if len(samples) > 1 else ""
    )


def format_figure(measure: measures.Measure) -> str:
    if measure.figure.endswith("_bytes"):
        return printing.format_size(round(measure.value))
    if measure.figure.endswith("_count"):
        return f"{measure.value:,.0f}"
    value_ms = measure.value / 1000 if measure.figure.endswith("_us") else measure.value
    if value_ms >= 1000:
        return f"{value_ms / 1000:,.1f} s"
    return f"{value_ms:,.{int(value_ms < 10)}f} ms"
