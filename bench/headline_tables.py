"""Selects the figures of the manual's tables from one run of a benchmark. `headline` combines the runs."""

import collections
import functools
import itertools
import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from bench import measures, saved
from bench.chain import table as chain_table
from bench.kv import python_client
from bench.lines import run as lines_run
from bench.propagation.report import results
from bench.runs import Cell, Figure, Table
from tiercast import errors
from tiercast_cli.console.output import printing

PRODUCT, MINIMAL, FULL, BRANCHES = "product-1KiB", "propagation-1KiB", "full-1KiB", "branches"
TREE = "tree-python"
TRANSPORT_PEERS = {
    "etcd": "etcd",
    "zookeeper": "ZooKeeper",
    "nats": "NATS",
    "redis": "Redis",
    TREE: "Bare tree in Python",
    "tree-c": "Bare tree in C",
}
LEAVES = "nats-leaf"
PEERS = TRANSPORT_PEERS | {"salt": "Salt", LEAVES: "NATS with leaf nodes"}
FAIR_PEERS = ("etcd", "nats")
"""The peers that run with the same guarantees as Tiercast."""
HEADLINE_LINE = "80 ms"
HEADLINE_PEER = "nats"
"""The peer of the README's row for loopback, where it is faster than etcd."""
MEMORY = {
    "agent_bytes": "The server agent",
    "worker_bytes": "Each worker process",
    "worker_private_bytes": "The part of a worker process that is not shared",
    "early_program_bytes": "Each program, with its share of a fork server that is still running",
}
MEMORY_PHASES = {
    "empty": "Empty",
    "filled": "Filled",
    "filling_peak": "Peak while filling",
    "overwriting_peak": "Peak while overwriting",
    "restart_peak": "Peak during a restart",
}
CLUSTER_MEMORY_PHASES = {
    **{phase: MEMORY_PHASES[phase] for phase in ("empty", "filling_peak", "overwriting_peak")},
    "outage_peak": "Peak while overwriting, with one standby stopped",
    "return_peak": "Peak while that standby catches up",
}
CPU_TIMES = tuple(itertools.product(("put", "get"), {64: "64 clients", 1: "one client"}.items()))
FAULTS = ("killed", "frozen", "unplugged", "paused for 3 s")


class UnusableError(errors.TiercastError):
    """A figure is missing, or was measured on a loaded machine."""


def _with_unit(unit: str, digits: int = 0) -> Callable[[float], str]:
    return lambda value: f"{value:,.{digits}f} {unit}".strip()


_MS, _FINE_MS, _US, _S = _with_unit("ms"), _with_unit("ms", 2), _with_unit("µs"), _with_unit("s", 1)
_RATIO = _with_unit("", 2)


def _size(value: float) -> str:
    return printing.format_size(round(value))


def _ratio(ours: Figure | None, theirs: Figure | None) -> Figure | None:
    return Figure(ours.value / theirs.value, _RATIO) if ours and theirs and theirs.value else None


def _find(run: saved.Saved, case: str, figure: str, form: Callable[[float], str]) -> Figure | None:
    """Return a figure whose case matches the pattern `case`, in which `*` stands for any text. Raises `UnusableError`
    if the machine was loaded.
    """
    pattern = re.compile(".*".join(map(re.escape, case.split("*"))))
    for one in measures.medians(one for one in run.figures if one.figure == figure and pattern.fullmatch(one.case)):
        if one.loaded:
            raise UnusableError(f"{figure} of `{one.case}` was measured on a loaded machine")
        return Figure(one.value, form)
    return None


def _list_cases(run: saved.Saved, figure: str) -> list[str]:
    """Return the cases that have a figure. Raises `UnusableError` if there is none."""
    if cases := list(dict.fromkeys(one.case for one in run.figures if one.figure == figure)):
        return cases
    raise UnusableError(f"the figure {figure} is missing")


# --- propagation ------------------------------------------------------------------------------------------------------


def _delivery(run: saved.Saved, system: str = "tiercast", transport: str = "tls") -> results.Row:
    for row in results.rows(run.revisions):
        if (row.kind.system, row.kind.transport) == (system, transport):
            if row.loaded:
                raise UnusableError(f"{system} was measured on a loaded machine")
            return row
    raise UnusableError(f"there are no figures for {system} with the transport {transport}")


def _delivery_head(run: saved.Saved, ratio: str) -> Sequence[Cell]:
    kind = _delivery(run).kind
    task = f"Delivering a {results.size(kind.document_bytes)} change to {kind.agents:,} servers at {kind.sites} sites"
    return task, "Time", ratio, "Server CPU per agent", "CPU of each agent"


def _delivery_cells(title: str, row: results.Row, ratio: float) -> Sequence[Cell]:
    cpu = Figure(row.server_us_per_agent, _US), Figure(row.agents_us_per_agent, _US)
    return title, Figure(row.convergence_ms, _MS), Figure(ratio, _RATIO), *cpu


def _full(run: saved.Saved) -> Table:
    ours = _delivery(run)
    rows = {"Tiercast": ours} | {PEERS[system]: _delivery(run, system) for system in FAIR_PEERS}
    cells = (_delivery_cells(title, row, ours.convergence_ms / row.convergence_ms) for title, row in rows.items())
    return [_delivery_head(run, "Tiercast's ratio"), *cells]


def _transport(agents: str) -> Callable[[saved.Saved], Table]:
    def extract(run: saved.Saved) -> Table:
        measured = {(result.system, result.transport) for result in run.revisions}
        titles, floor_ms = {"tiercast": agents} | TRANSPORT_PEERS, _delivery(run, TREE, "plain").convergence_ms
        table = [_delivery_head(run, "Times the Python tree")]
        for system, transport in filter(measured.__contains__, itertools.product(titles, ("tls", "plain"))):
            row = _delivery(run, system, transport)
            title = f"{titles[system]}, {'mutual TLS' if transport == 'tls' else 'no TLS'}"
            table.append(_delivery_cells(title, row, row.convergence_ms / floor_ms))
        return table

    return extract


def _line_figure(run: saved.Saved, system: str, line: str, figure: str = "converged_ms") -> Figure | None:
    return _find(run, f"{system}, {lines_run.GUARANTEED}, *; {line}", figure, _MS)


def _list_lines(run: saved.Saved) -> list[str]:
    """Return the measured lines. Raises `UnusableError` unless all systems ran with the same guarantees."""
    cases = _list_cases(run, "converged_ms")
    for system in ("tiercast", LEAVES):
        if not any(case.startswith(f"{system}, {lines_run.GUARANTEED}") for case in cases):
            raise UnusableError(f"there are no figures for {system} with TLS, signatures and disk writes")
    return list(dict.fromkeys(case.partition("; ")[2] for case in cases))


def _lines(run: saved.Saved) -> Table:
    table: list[Sequence[Cell]] = [("Line", "Tiercast", PEERS[LEAVES], "Ratio", "etcd", "Tiercast after an outage")]
    for line in _list_lines(run):
        ours, leaves, etcd = (_line_figure(run, system, line) for system in ("tiercast", LEAVES, "etcd"))
        catch_up = _line_figure(run, "tiercast", line, "reconnect_current_ms")
        table.append((line.capitalize(), ours, leaves, _ratio(ours, leaves), etcd, catch_up))
    return table


def _list_figure(head: tuple[str, str], figure: str, form: Callable[[float], str], title: str = "(.*)") -> Extract:
    """Return a table with one row for each case of a figure. The pattern `title` selects a case's title."""

    def extract(run: saved.Saved) -> Table:
        cases = _list_cases(run, figure)
        return [head, *((re.sub(f"^{title}$", r"\1", case), _find(run, case, figure, form)) for case in cases)]

    return extract


# --- chains -----------------------------------------------------------------------------------------------------------


def _chain_figure(run: saved.Saved, case: str, name: str) -> Figure | None:
    def form(value: float) -> str:
        return chain_table.format_figure(measures.Measure(bench=chain_table.BENCH, case=case, figure=name, value=value))

    return _find(run, case, name, form)


def _chain(run: saved.Saved) -> Table:
    cases = list(dict.fromkeys(one.case for one in run.figures))
    titles = {name: title for name, title in chain_table.TITLES.items() if name != "changed_server_memory_bytes"}
    rows = [(title, *(_chain_figure(run, case, name) for case in cases)) for name, title in titles.items()]
    return [("One changed variable", *cases), *rows]


def _without_loaded_samples(run: saved.Saved) -> saved.Saved:
    """Drop the loaded samples of each figure for which they are a minority."""
    taken = collections.Counter(one.key for one in run.figures)
    loaded = collections.Counter(one.key for one in run.figures if one.loaded)
    kept = [one for one in run.figures if not one.loaded or 2 * loaded[one.key] >= taken[one.key]]
    return msgspec.structs.replace(run, figures=kept)


def _branch_figures(run: saved.Saved, name: str) -> tuple[Figure | None, Figure | None, Figure | None]:
    quiet = _without_loaded_samples(run)
    ours, salt = (_chain_figure(quiet, f"{system}, *", name) for system in (chain_table.TIERCAST, chain_table.SALT))
    return ours, salt, _ratio(ours, salt)


def _branches(run: saved.Saved) -> Table:
    rows = [(title, *_branch_figures(run, name)) for name, title in chain_table.DAY_TITLES.items()]
    head = f"With {run.figures[0].case.partition(', ')[2]}", "Tiercast", "Salt", "Ratio"
    return [head, *(row for row in rows if any(row[1:]))]


def _memory(run: saved.Saved) -> Table:
    (case,) = _list_cases(run, "agent_bytes")
    return [
        (case, "Proportional memory (PSS)"),
        *((title, _find(run, case, name, _size)) for name, title in MEMORY.items()),
    ]


def _applications(run: saved.Saved) -> Table:
    titles = {"change_cpu_ratio": "CPU time of the change", "branch_memory_ratio": "Memory of a branch"}
    rows = [(title, _find(run, "*", name, _RATIO)) for name, title in titles.items()]
    return [("With an application for each program", "Ratio"), *rows]


# --- keys -------------------------------------------------------------------------------------------------------------


def _slow_leader_figures(run: saved.Saved, client: str) -> tuple[Figure | None, Figure | None, Figure | None]:
    """Convert the counts into times, so that a lower ratio is better here too."""

    def format_time(value_ms: float) -> str:
        return _FINE_MS(value_ms) if math.isfinite(value_ms) else "no put completed"

    our_puts, their_puts = (
        _find(run, f"{system}, 3 members, leader with syncs of 0.5 s", "puts_in_a_minute", str)
        for system in (client, "etcd")
    )
    ours, theirs = (
        puts and Figure(60_000 / puts.value if puts.value else math.inf, format_time) for puts in (our_puts, their_puts)
    )
    return ours, theirs, _ratio(their_puts, our_puts)


def _kv(run: saved.Saved) -> Table:
    def row(title: str, client: str, case: str, figure: str, form: Callable[[float], str]) -> Sequence[Cell]:
        ours, theirs = (_find(run, f"{system}, {case}", figure, form) for system in (client, "etcd"))
        return title, ours, theirs, _ratio(ours, theirs)

    grpc = "tiercast etcd listener"
    rows = [
        row(f"CPU time per {call}, one member, {words}", grpc, f"{call}s of 100 bytes, {clients} clients",
            f"server_cpu_us_per_{call}", _US)
        for call, (clients, words) in CPU_TIMES
    ]  # fmt: skip
    rows += [
        row(f"Write outage{whose}, leader {fault}", client, f"3 members, leader {fault}", "writes_stopped_s", _S)
        for client, whose in ((grpc, ""), ("tiercast Python client", " of the default Python client"))
        for fault in FAULTS
    ]
    rows.append(("Mean time per put, leader with a slow disk", *_slow_leader_figures(run, grpc)))
    return [("Measurement", "Tiercast", "etcd", "Ratio"), *(row for row in rows if row[1] is not None)]


def _kv_restart(run: saved.Saved) -> Table:
    title = _list_cases(run, "first_get_s")[0].partition(", ")[2].capitalize()
    table: list[Sequence[Cell]] = [(title, "Tiercast", "etcd", "Ratio")]
    for call in ("get", "put"):
        ours, theirs = (_find(run, f"{system}*", f"first_{call}_s", _S) for system in ("tiercast", "etcd"))
        table.append((f"Until the first {call}", ours, theirs, _ratio(ours, theirs)))
    return table


def _kv_large(run: saved.Saved) -> Table:
    table: list[Sequence[Cell]] = [("Work", "Tiercast", "etcd", "Ratio")]
    for work in dict.fromkeys(case.partition(", ")[2] for case in _list_cases(run, "elapsed_s")):
        ours, theirs = (
            _find(run, f"{name}, {work}", "elapsed_s", _with_unit("s", 2)) for name in ("tiercast*", "etcd")
        )
        table.append((work[:1].upper() + work[1:], ours, theirs, _ratio(ours, theirs)))
    memory = _find(run, "relay *", "rss_bytes", _size)
    return [*table, ("Memory of a relay with an etcd port", memory, None, None)] if memory else table


def _with_baselines(form: Callable[[float], str]) -> Extract:
    """Return a table for cases that name some work and, after a semicolon, its baseline."""

    def extract(run: saved.Saved) -> Table:
        table: list[Sequence[Cell]] = [("Work", "Time", "Baseline", "Its time", "Ratio")]
        for case in _list_cases(run, "work_ms"):
            work, _, baseline = case.partition("; ")
            ours, theirs = (_find(run, case, figure, form) for figure in ("work_ms", "baseline_ms"))
            table.append((work, ours, baseline, theirs, _ratio(ours, theirs)))
        return table

    return extract


def _kv_memory(run: saved.Saved) -> Table:
    table: list[Sequence[Cell]] = [("Values", "Memory", "Tiercast", "etcd", "Ratio")]
    loads = dict.fromkeys(case.partition(", ")[2] for case in _list_cases(run, "memory_filled_mib"))
    for values, (figure, title) in itertools.product(loads, MEMORY_PHASES.items()):
        ours, theirs = (
            _find(run, f"{system}*, {values}", f"memory_{figure}_mib", _with_unit("MiB"))
            for system in ("tiercast", "etcd")
        )
        table.append((values, title, ours, theirs, _ratio(ours, theirs)))
    return table


def _kv_cluster_memory(run: saved.Saved) -> Table:
    cases = _list_cases(run, "memory_return_peak_mib")
    table: list[Sequence[Cell]] = [("Memory", *(case.partition(", ")[2].capitalize() for case in cases))]
    for phase, title in CLUSTER_MEMORY_PHASES.items():
        table.append((title, *(_find(run, case, f"memory_{phase}_mib", _with_unit("MiB")) for case in cases)))
    return table


def _client_time(run: saved.Saved, client: str, members: int, row: str, store: str = "") -> Figure | None:
    return _find(run, python_client.describe_case(client, members) + store, f"{row}_p50_ms", _FINE_MS)


def _python_clients(run: saved.Saved, store: str = "") -> Table:
    """Return the table for the store that the end of a case names. The built-in store has no such ending."""
    rows = []
    for members, (name, row) in itertools.product((1, 3), python_client.ROWS.items()):
        clients = python_client.OURS, row.peers[0], python_client.FASTEST
        ours, usual, fastest = (_client_time(run, client, members, name, store) for client in clients)
        if ours is not None:
            rows.append((row.title, str(members), ours, usual, _ratio(ours, usual), fastest, _ratio(ours, fastest)))
    if not rows:
        raise UnusableError(f"there are no figures for the Python client{store}")
    peers = "`etcd3`" if store else "`etcd3` or `aetcd`", "Ratio", f"`{python_client.FASTEST}`", "Ratio"
    return [("Median time", "Members", "Tiercast", *peers), *rows]


def _outbox_send(run: saved.Saved) -> Table:
    table: list[Sequence[Cell]] = [("CPU time per entry", "Tiercast", "NATS", "Ratio")]
    for part, title in (("branch", "At the branch"), ("total", "In total")):
        ours, theirs = (_find(run, f"{name}, *", f"{part}_cpu_us_per_entry", _US) for name in ("tiercast", "nats"))
        table.append((title, ours, theirs, _ratio(ours, theirs)))
    return table


def _settings(run: saved.Saved) -> Table:
    ours = _find(run, "tiercast, one change *", "last_ack_ms", _MS)
    table: list[Sequence[Cell]] = [("From the write to the last acknowledgement", "Tiercast", "etcd", "Ratio")]
    for name, title in (("etcd", "etcd's watchers in threads"), ("aetcd", "etcd's watchers in shared event loops")):
        theirs = _find(run, f"{name}, one change *", "last_ack_ms", _MS)
        table.append((title, ours, theirs, _ratio(ours, theirs)))
    return table


def _idle_settings(run: saved.Saved) -> Table:
    figures = ("settings_cpu_percent", "watches_cpu_percent", "reports_cpu_percent")
    table: list[Sequence[Cell]] = [("Share of one core", "With reports", "Without reports", "Cost of the reports")]
    for case in _list_cases(run, figures[-1]):
        shares = (_find(run, case, figure, "{:.1f}%".format) for figure in figures)
        table.append((case.removeprefix("tiercast, "), *shares))
    return table


def _site_values(run: saved.Saved) -> Table:
    few, many = _list_cases(run, "one_site_cpu_ms")
    rows = (
        ("CPU time of a change at one site", "one_site_cpu_ms", "A tenth of the sites", few, "one_site_cpu_ms"),
        ("CPU time of a shared change", "shared_cpu_ms", "No sections", many, "shared_without_sections_cpu_ms"),
        ("Dry run with a new schema", "dry_run_ms", "A tenth of the sites", few, "dry_run_ms"),
    )
    table: list[Sequence[Cell]] = [(many.partition(", ")[2].capitalize(), "Time", "Baseline", "Its time", "Ratio")]
    for title, figure, baseline, case, other in rows:
        ours, theirs = _find(run, many, figure, _MS), _find(run, case, other, _MS)
        table.append((title, ours, baseline, theirs, _ratio(ours, theirs)))
    return [*table, ("Slowest read during the dry run", _find(run, many, "slowest_read_ms", _MS), None, None, None)]


Extract = Callable[[saved.Saved], Table]


class Source(NamedTuple):
    """Where a table's figures come from. `extract` returns the head and the rows for one run."""

    file: str
    extract: Extract
    peers: Sequence[str] = ()
    """The systems whose versions the caption gives."""


TABLES: Mapping[str, Source] = {
    "branches": Source(BRANCHES, _branches, ("salt",)),
    "chain": Source("chain", _chain, ("etcd",)),
    "full": Source(FULL, _full, FAIR_PEERS),
    "lines": Source("lines", _lines, FAIR_PEERS),
    "lines-idle": Source(
        "lines-idle",
        _list_figure(("An idle site", "Traffic per day"), "bytes_per_site_and_day", _size, ".*(heartbeat.*);.*"),
    ),
    "kv": Source("kv", _kv, ("etcd",)),
    "kv-restart": Source("kv-restart", _kv_restart, ("etcd",)),
    "kv-large": Source("kv-large", _kv_large, ("etcd",)),
    "kv-memory": Source("kv-memory", _kv_memory, ("etcd",)),
    "kv-memory-cluster": Source("kv-memory", _kv_cluster_memory),
    "kv-import": Source("kv-import", _list_figure(("Import", "Time"), "import_s", _S)),
    "kv-python": Source("kv-python", _python_clients, ("etcd",)),
    "kv-python-etcd": Source("kv-python", functools.partial(_python_clients, store=", store in etcd"), ("etcd",)),
    "kv-render": Source(
        "kv-render",
        _list_figure(("Watcher", "From a put to the reload"), "reload_p50_ms", _with_unit("ms", 1), "(.*), put to .*"),
        ("etcd",),
    ),
    "kv-settings": Source("kv-settings", _settings, ("etcd",)),
    "kv-settings-idle": Source("kv-settings-idle", _idle_settings, ("etcd",)),
    "kv-site-values": Source("kv-site-values", _site_values),
    "kv-staged": Source("kv-staged", _with_baselines(_with_unit("ms", 1)), ("etcd",)),
    "kv-waits": Source("kv-waits", _with_baselines(lambda ms: f"{ms / 1000:.1f} s")),
    "kv-folders": Source("kv-folders", _with_baselines(_with_unit("ms", 1))),
    "kv-folders-cpu": Source(
        "kv-folders", _list_figure(("Work", "CPU time of the server"), "cpu_ms", _with_unit("ms", 1))
    ),
    "kv-baseline": Source("kv-baseline", _with_baselines(_FINE_MS)),
    "startup": Source("startup", _list_figure(("Command", "Time"), "elapsed_ms", _MS)),
    "outbox-send": Source("outbox-send", _outbox_send, ("nats",)),
    "applications": Source("applications", _applications),
    "memory": Source("footprint", _memory),
    "agents": Source(PRODUCT, _transport("The product's agents"), FAIR_PEERS),
    "minimal-agents": Source(MINIMAL, _transport("Minimal agents")),
}
"""The table of each block in the pages."""


# --- the README -------------------------------------------------------------------------------------------------------


class Comparison(NamedTuple):
    """One row of the README, from one run."""

    task: str
    ours: Figure
    peer: str
    theirs: Figure

    @property
    def ratio(self) -> Figure:
        """The ratio of the rounded times, which is what a reader computes from the row."""
        return Figure(_printed_seconds(self.ours) / _printed_seconds(self.theirs), _RATIO)


def _printed_seconds(time: Figure) -> float:
    number, unit = time.format(time.value).split()
    return float(number.replace(",", "")) * {"µs": 1e-6, "ms": 1e-3, "s": 1}[unit]


def _compare(task: str, ours: Figure | None, peer: str, theirs: Figure | None) -> Comparison:
    """Raises `UnusableError` if a figure is missing, so that a comparison that Tiercast loses cannot disappear."""
    if ours is None or theirs is None:
        raise UnusableError(f"there is no figure for {peer if ours else 'tiercast'} in the row `{task}`")
    return Comparison(task, ours, peer, theirs)


def _compare_settings(run: saved.Saved) -> list[Comparison]:
    """Compare with the faster of etcd's two kinds of watcher."""
    programs = int(re.findall(r"(\d+) programs", _list_cases(run, "last_ack_ms")[0])[0])
    ours, theirs = (_find(run, f"{name}, one change *", "last_ack_ms", _MS) for name in ("tiercast", "aetcd"))
    return [_compare(f"A setting to {programs:,} programs", ours, "etcd", theirs)]


def _compare_on_loopback(run: saved.Saved) -> list[Comparison]:
    ours, theirs = _delivery(run), _delivery(run, HEADLINE_PEER)
    task = f"A change to {ours.kind.agents:,} servers on loopback"
    return [Comparison(task, Figure(ours.convergence_ms, _MS), HEADLINE_PEER, Figure(theirs.convergence_ms, _MS))]


def _compare_over_lines(run: saved.Saved) -> list[Comparison]:
    lines = [line for line in _list_lines(run) if line.startswith(HEADLINE_LINE)] or [HEADLINE_LINE]
    servers = int(re.findall(r"(\d+) agents", _list_cases(run, "converged_ms")[0])[0])
    return [
        _compare(f"A change to {servers:,} servers, {line.replace(' ms', ' ms round trip')}",
                 _line_figure(run, "tiercast", line), LEAVES, _line_figure(run, LEAVES, line))
        for line in lines
    ]  # fmt: skip


def _compare_python_clients(run: saved.Saved) -> list[Comparison]:
    def time(client: str, row: str) -> Figure | None:
        figure = _client_time(run, client, 3, row)
        return figure and Figure(figure.value * 1000, _US)  # in milliseconds, too few digits remain for the ratio

    return [
        _compare(f"{python_client.ROWS[row].title}, in Python", time(python_client.OURS, row), "etcd",
                 time(python_client.FASTEST, row))
        for row in ("put", "get")
    ]  # fmt: skip


def _compare_branches(run: saved.Saved) -> list[Comparison]:
    """Compare the CPU time, which, unlike the elapsed time, carries over to branches with their own processors."""
    ours, salt, _ = _branch_figures(run, "all_cpu_us")
    return [_compare(f"CPU time of a change to {run.figures[0].case.partition(', ')[2]}", ours, "salt", salt)]


COMPARISONS: Mapping[str, Callable[[saved.Saved], list[Comparison]]] = {
    "kv-settings": _compare_settings,
    FULL: _compare_on_loopback,
    "lines": _compare_over_lines,
    "kv-python": _compare_python_clients,
    BRANCHES: _compare_branches,
}
"""The README's rows from each result file."""
