"""Writes the headline figures of a results folder into README.md and docs/bench.md.

Usage: `python -m bench.headline FOLDER PAGE...`. In each page, the text between `<!-- figures: NAME -->` and
`<!-- end of figures -->` is replaced, and the README's chart is drawn again. Each ratio is computed from a single file,
and therefore from a single run. If the folder lacks a figure, or if the figure was measured on a loaded machine, the
text stays and the exit code is 1.
"""

import collections
import contextlib
import functools
import itertools
import pathlib
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from bench import markdown, measures, ratio_chart, saved
from bench.chain import table as chain_table
from bench.kv import python_client
from bench.lines import run as lines_run
from bench.propagation.report import results
from tiercast import errors
from tiercast.common import wording

_BLOCK = re.compile(r"(<!-- figures: ([a-z-]+) -->\n).*?(<!-- end of figures -->)", re.DOTALL)
_VERSION = re.compile(r"\d+\.\d+\.\d+")
PRODUCT, MINIMAL, FULL, FOOTPRINT = "product-1KiB", "propagation-1KiB", "full-1KiB", "footprint"
TREE = "tree-python"
PEERS = {
    "etcd": "etcd",
    "zookeeper": "ZooKeeper",
    "nats": "NATS",
    "redis": "Redis",
    TREE: "Bare tree in Python",
    "tree-c": "Bare tree in C",
}
FAIR_PEERS = ("etcd", "nats")
"""The peers that run with the same guarantees as Tiercast."""
HEADLINE_LINE = "80 ms"
BRANCHES = "branches"
HEADLINE = ("idle_branch_memory_bytes", "all_cpu_us", "idle_office_cpu_us")
"""The figures of the branches that the README shows. They carry over to branches with their own processors."""
CHART = "docs/images/performance.svg"
MEMORY = {
    "agent_bytes": "The server agent",
    "worker_bytes": "Each worker process",
    "worker_private_bytes": "The part of a worker process that is not shared",
    "program_bytes": "Each program",
    "early_program_bytes": "Each program, with its share of a fork server that is still running",
    "total_bytes": "The whole server",
}


KV = {
    "CPU time per put, one member, 64 clients": ("puts of 100 bytes, 64 clients", "server_cpu_us_per_put"),
    "CPU time per put, one member, one client": ("puts of 100 bytes, 1 clients", "server_cpu_us_per_put"),
    "CPU time per get, one member, 64 clients": ("gets of 100 bytes, 64 clients", "server_cpu_us_per_get"),
    "CPU time per get, one member, one client": ("gets of 100 bytes, 1 clients", "server_cpu_us_per_get"),
    "Write outage after the leader of three members is killed": ("leader killed", "writes_stopped_s"),
    "Write outage after the leader is frozen": ("leader frozen", "writes_stopped_s"),
    "Write outage when the leader is paused for 3 s": ("leader paused for 3 s", "writes_stopped_s"),
}
"""The end of the case and the name of the figure for each row."""
PYTHON = "tiercast Python client"
KV_PYTHON = {
    f"Write outage of the Python client after the leader is {fault}": (f"leader {fault}", "writes_stopped_s")
    for fault in ("killed", "frozen", "unplugged")
}


class UnusableError(errors.TiercastError):
    """A figure is missing, or was measured on a loaded machine."""


class Folder:
    """The saved results of one machine."""

    def __init__(self, path: pathlib.Path) -> None:
        self._path = path

    def read(self, name: str) -> saved.Saved:
        path = self._path / f"{name}.jsonl"
        if not path.exists():
            raise UnusableError(f"{path} does not exist")
        return saved.read([path])

    def row(self, name: str, system: str = "tiercast", *, tls: bool = False) -> results.Row:
        """Return the median results of one system from the result file `name`. Raises `UnusableError` if they are
        missing or were measured on a loaded machine.
        """
        transport = "tls" if tls else "plain"
        for row in results.rows(self.read(name).revisions):
            if (row.kind.system, row.kind.transport) == (system, transport):
                if row.loaded:
                    raise UnusableError(f"{name}.jsonl: {system} was measured on a loaded machine")
                return row
        raise UnusableError(f"{name}.jsonl has no figures for {system} with the transport {transport}")

    def figures(self, name: str) -> Sequence[measures.Measure]:
        """Return the figures in a result file. Raises `UnusableError` if they are missing or were measured on a
        loaded machine.
        """
        figures = self.read(name).figures
        if any(measure.loaded for measure in figures):
            raise UnusableError(f"{name}.jsonl was measured on a loaded machine")
        return figures

    def quiet_samples(self, name: str) -> Sequence[measures.Measure]:
        """Return the samples that other programs did not disturb. Raises `UnusableError` unless those are the majority
        of each figure's samples.
        """
        samples = self.read(name).figures
        quiet = [one for one in samples if not one.loaded]
        kept, taken = (collections.Counter(one.key for one in some) for some in (quiet, samples))
        if any(2 * kept[key] <= count for key, count in taken.items()):
            raise UnusableError(f"{name}.jsonl was measured on a loaded machine")
        return quiet


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _ms(row: results.Row) -> str:
    return f"{row.convergence_ms:,.0f} ms"


def _task(row: results.Row) -> str:
    kind = row.kind
    return f"a {results.size(kind.document_bytes)} change to {kind.agents:,} servers at {kind.sites} sites"


def _chain(folder: Folder) -> str:
    return _captioned(folder, chain_table.BENCH, chain_table.arranged(folder.figures(chain_table.BENCH)))


def _branches(folder: Folder) -> str:
    text = _captioned(folder, BRANCHES, chain_table.of_day(folder.quiet_samples(BRANCHES)))
    disturbed = (one for one in folder.read(BRANCHES).figures if one.loaded and one.figure.endswith("_ms"))
    for system, count in collections.Counter(one.case.partition(",")[0] for one in disturbed).items():
        text += f" The table omits {wording.count(count, 'sample')} of {system} during which the machine was loaded."
    return text


def _captioned(folder: Folder, name: str, table: list[list[str]]) -> str:
    (head, *rows), machine = table, folder.read(name).where
    caption = "" if machine is None else f"\n\nThe machine had {machine.cores} cores ({machine.machine})."
    return markdown.table(head, rows) + caption


def _agents(folder: Folder) -> str:
    cases = (
        ("The product's agents, mutual TLS", PRODUCT, True),
        ("The product's agents, no TLS", PRODUCT, False),
        ("Minimal agents, mutual TLS", MINIMAL, True),
        ("Minimal agents, no TLS", MINIMAL, False),
    )
    lines = []
    for title, name, tls in cases:
        row = folder.row(name, tls=tls)
        ratio = row.convergence_ms / folder.row(name, TREE).convergence_ms
        lines.append((title, _ms(row), f"{ratio:.1f}", *_cpu(row)))
    measured = {(result.system, result.transport) for result in folder.read(PRODUCT).revisions}
    for system, transport in itertools.product(PEERS, ("tls", "plain")):
        if (system, transport) in measured:  # a peer that is not installed has no row
            row = folder.row(PRODUCT, system, tls=transport == "tls")
            ratio = row.convergence_ms / folder.row(PRODUCT, TREE).convergence_ms
            title = f"{PEERS[system]}, {'mutual TLS' if transport == 'tls' else 'no TLS'}"
            lines.append((title, _ms(row), f"{ratio:.1f}", *_cpu(row)))
    task = _task(folder.row(PRODUCT, tls=True))
    head = (
        f"Delivering {task}",
        "Time",
        "Times the Python tree",
        "Server CPU per agent",
        "CPU of each agent",
    )
    machine = folder.read(PRODUCT).where
    caption = "" if machine is None else f"\n\nThese figures were measured with Python {machine.python}."
    return markdown.table(head, lines) + caption


def _cpu(row: results.Row) -> tuple[str, str]:
    return f"{row.server_us_per_agent:,.0f} µs", f"{row.agents_us_per_agent:,.0f} µs"


def _full(folder: Folder) -> str:
    ours = folder.row(FULL, tls=True)
    rows = {"Tiercast": ours} | {PEERS[system]: folder.row(FULL, system, tls=True) for system in FAIR_PEERS}
    lines = [
        (title, _ms(row), f"{ours.convergence_ms / row.convergence_ms:.2f}", *_cpu(row)) for title, row in rows.items()
    ]
    head = (f"Delivering {_task(ours)}", "Time", "Tiercast's ratio", "Server CPU per agent", "CPU of each agent")
    return markdown.table(head, lines) + _provenance(folder, FULL)


def _provenance(folder: Folder, name: str) -> str:
    """Return a paragraph with the day of a run and the versions that it used."""
    machine = folder.read(name).where
    if machine is None:
        return ""
    numbers = {system: _VERSION.search(machine.versions.get(system, "")) for system in FAIR_PEERS}
    peers = "".join(f", {PEERS[system]} {number[0]}" for system, number in numbers.items() if number)
    return f"\n\nMeasured on {machine.day} with Python {machine.python}{peers}."


def _memory(folder: Folder) -> str:
    figures = measures.medians(folder.read(FOOTPRINT).figures)
    lines = [(MEMORY[measure.figure], measure.format_value) for measure in figures]
    return markdown.table((figures[0].case, "Proportional memory (PSS)"), lines)


def _find(figures: Iterable[measures.Measure], system: str, ending: str, figure: str) -> float | None:
    for one in figures:
        if one.case.startswith(f"{system}, ") and one.case.endswith(ending) and one.figure == figure:
            return one.value
    return None


def _value(figures: Iterable[measures.Measure], system: str, ending: str, figure: str) -> str:
    """Return a figure with its unit, or a dash if it was not measured."""
    value, unit = _find(figures, system, ending, figure), "µs" if "_us" in figure else figure.rpartition("_")[2]
    return "-" if value is None else f"{value:,.{int(unit == 's')}f} {unit}"


def _kv(folder: Folder) -> str:
    figures = measures.medians(folder.figures("kv"))
    wanted, rows = [("tiercast etcd listener", title, key) for title, key in KV.items()], []
    wanted += [(PYTHON, title, key) for title, key in KV_PYTHON.items() if _find(figures, PYTHON, *key)]
    for client, title, key in wanted:
        systems = client, "etcd"
        ours, theirs = (_find(figures, system, *key) for system in systems)
        ratio = f"{ours / theirs:.2f}" if ours and theirs else "-"
        rows.append((title, *(_value(figures, system, *key) for system in systems), ratio))
    return markdown.table(("Measurement", "Tiercast", "etcd", "Ratio"), rows)


def _kv_restart(folder: Folder) -> str:
    figures, rows = measures.medians(folder.figures("kv-restart")), []
    for request in ("get", "put"):
        ours, theirs = (one for one in figures if one.figure == f"first_{request}_s")
        ratio = ours.value / theirs.value
        rows.append((f"Until the first {request}", f"{ours.value:.1f} s", f"{theirs.value:.1f} s", f"{ratio:.2f}"))
    return markdown.table((figures[0].case.partition(", ")[2].capitalize(), "Tiercast", "etcd", "Ratio"), rows)


def _python_clients(folder: Folder) -> str:
    values = {(one.case, one.figure): one.value for one in measures.medians(folder.figures("kv-python"))}

    def cell(client: str, members: int, row: str) -> str:
        median_ms = values.get((python_client.describe_case(client, members), f"{row}_p50_ms"))
        against = python_client.describe_case(f"{python_client.OURS} against {client}", members)
        ratio = values.get((against, f"{row}_ratio"))
        return "-" if median_ms is None else f"{median_ms:,.2f} ms" + (f" ({ratio:.2f})" if ratio else "")

    rows = [
        (
            row.title,
            str(members),
            *(cell(client, members, name) for client in (python_client.OURS, row.peers[0], python_client.FASTEST)),
        )
        for members in (1, 3)
        for name, row in python_client.ROWS.items()
    ]
    head = ("Median time", "Members", "Tiercast", "`etcd3` or `aetcd`", f"`{python_client.FASTEST}`")
    return markdown.table(head, rows)


def _outbox_send(folder: Folder) -> str:
    figures = measures.medians(folder.figures("outbox-send"))
    ratios = {one.figure: f"{one.value:.2f}" for one in figures}
    rows = [
        (
            title,
            *(_value(figures, system, "", f"{part}_cpu_us_per_entry") for system in ("tiercast", "nats")),
            ratios.get(f"{part}_cpu_ratio", "-"),
        )
        for part, title in (("branch", "At the branch"), ("total", "In total"))
    ]
    return markdown.table(("CPU time per entry", "Tiercast", "NATS", "Ratio"), rows)


def _line_figures(folder: Folder) -> Sequence[measures.Measure]:
    """Return the figures of the slow lines. Raises `UnusableError` unless all systems ran with the same guarantees."""
    figures = [one for one in measures.medians(folder.figures("lines")) if lines_run.GUARANTEED in one.case]
    for system in ("tiercast", *FAIR_PEERS):
        if not any(one.case.startswith(f"{system}, ") for one in figures):
            raise UnusableError(f"lines.jsonl has no figures for {system} with TLS, signatures and disk writes")
    return figures


def _lines(folder: Folder) -> str:
    figures = _line_figures(folder)
    lines = dict.fromkeys(one.case.partition("; ")[2] for one in figures if one.figure == "converged_ms")
    columns = [(system, "converged_ms") for system in ("tiercast", *FAIR_PEERS)]
    columns.append(("tiercast", "reconnect_current_ms"))
    rows = [
        (line.capitalize(), *(_value(figures, system, f"; {line}", figure) for system, figure in columns))
        for line in lines
    ]
    head = ("Line", "Tiercast", "etcd", "NATS", "Tiercast catches up after an outage")
    return markdown.table(head, rows) + _provenance(folder, "lines")


class _Comparison(NamedTuple):
    task: str
    ours: str
    peer: str
    theirs: str
    ratio: float


def _compare_changes(folder: Folder) -> Iterator[_Comparison]:
    """Yield the comparisons of a change on loopback and over the headline's lines. Raises `UnusableError` if a peer is
    missing, so that a comparison that Tiercast loses cannot disappear.
    """
    ours = folder.row(FULL, tls=True)
    for system in FAIR_PEERS:
        theirs, task = folder.row(FULL, system, tls=True), f"A change to {ours.kind.agents:,} servers on loopback"
        yield _Comparison(task, _ms(ours), PEERS[system], _ms(theirs), ours.convergence_ms / theirs.convergence_ms)
    times_ms = {one.case: one.value for one in _line_figures(folder) if one.figure == "converged_ms"}
    pattern = re.compile(rf"tiercast(, .* (\d+) agents.*; ({HEADLINE_LINE}.*))")
    matches = list(filter(None, map(pattern.fullmatch, times_ms)))
    if not matches:
        raise UnusableError(f"lines.jsonl has no line of {HEADLINE_LINE}")
    for match, system in itertools.product(matches, FAIR_PEERS):
        own_ms, peer_ms = times_ms[match[0]], times_ms.get(system + match[1])
        if peer_ms is None:
            raise UnusableError(f"lines.jsonl has no figure for {system} at {match[3]}")
        task = f"A change to {int(match[2]):,} servers over {match[3]}"
        yield _Comparison(task, f"{own_ms:,.0f} ms", PEERS[system], f"{peer_ms:,.0f} ms", own_ms / peer_ms)


def _compare(folder: Folder) -> Iterator[_Comparison]:
    """Yield the comparisons of the README. A comparison with a Python client or Salt is left out if it was not
    measured.
    """
    yield from _compare_changes(folder)
    calls = {(one.case, one.figure): one.value for one in measures.medians(folder.figures("kv-python"))}
    for name in ("put", "get", "watch", "lock"):
        own_ms, peer_ms = (
            calls.get((python_client.describe_case(client, 1), f"{name}_p50_ms"))
            for client in (python_client.OURS, python_client.FASTEST)
        )
        if own_ms and peer_ms:
            task = f"{python_client.ROWS[name].title}, in Python"
            against = python_client.describe_case(f"{python_client.OURS} against {python_client.FASTEST}", 1)
            ratio = calls.get((against, f"{name}_ratio"), own_ms / peer_ms)
            yield _Comparison(task, f"{own_ms:.2f} ms", "etcd", f"{peer_ms:.2f} ms", ratio)
    branches = measures.medians(folder.quiet_samples(BRANCHES))
    for name in HEADLINE:
        if len(pair := [one for one in branches if one.figure == name]) == 2:
            ours_text, salt_text = map(chain_table.format_figure, pair)
            ratio = pair[0].value / pair[1].value
            yield _Comparison(chain_table.DAY_TITLES[name], ours_text, "Salt", salt_text, ratio)


def _headline(folder: Folder) -> str:
    rows = [(one.task, one.ours, f"{one.peer}: {one.theirs}", f"{one.ratio:.2f}") for one in _compare(folder)]
    method = _paragraph(
        "In the rows for a change, all systems use mutual TLS, and every agent verifies a signature and syncs the "
        "document to disk before it acknowledges. The agents share one machine and one disk. A line's delay is its "
        "round-trip time."
    )
    return f"{markdown.table(('Measurement', 'Tiercast', 'Other system', 'Ratio'), rows)}\n\n{method}"


def _draw_chart(folder: Folder, path: pathlib.Path) -> None:
    with contextlib.suppress(UnusableError):  # the table's block reports the cause
        chart = ratio_chart.draw([(f"{one.task} ({one.peer})", one.ratio) for one in _compare(folder)])
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(chart, encoding="utf-8")


BLOCKS: Mapping[str, Callable[[Folder], str]] = {
    "headline": _headline,
    "branches": _branches,
    "chain": _chain,
    "agents": _agents,
    "full": _full,
    "memory": _memory,
    "kv": _kv,
    "kv-python": _python_clients,
    "kv-restart": _kv_restart,
    "outbox-send": _outbox_send,
    "lines": _lines,
}


def _replacement(folder: Folder, problems: list[str], block: re.Match[str]) -> str:
    try:
        return f"{block[1]}{BLOCKS[block[2]](folder)}\n{block[3]}"
    except UnusableError as problem:
        problems.append(f"kept the old figures in the block `{block[2]}`: {problem.message}")
        return block[0]


def update(folder: pathlib.Path, pages: Sequence[pathlib.Path]) -> list[str]:
    """Rewrite the figures in the pages. Return a message for each block that could not be rewritten."""
    problems: list[str] = []
    replace = functools.partial(_replacement, Folder(folder), problems)
    for page in pages:
        text = page.read_text(encoding="utf-8")
        page.write_text(_BLOCK.sub(replace, text), encoding="utf-8")
        if "<!-- figures: headline -->" in text:
            _draw_chart(Folder(folder), page.parent / CHART)
    return problems


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit("usage: python -m bench.headline FOLDER PAGE...")
    sys.exit("\n".join(update(pathlib.Path(sys.argv[1]), list(map(pathlib.Path, sys.argv[2:])))) or None)
