"""Writes the headline figures of a results folder into README.md and docs/bench.md.

Usage: `python -m bench.headline FOLDER PAGE...`. In each page, the text between `<!-- figures: NAME -->` and
`<!-- end of figures -->` is replaced. Each ratio is computed from a single file, and therefore from a single run. If the
folder lacks a figure, or if the figure was measured on a loaded machine, the text stays and the exit code is 1.
"""

import functools
import pathlib
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence

from bench import markdown, measures, saved
from bench.chain import table as chain_table
from bench.propagation.report import results
from coordinator import errors

_BLOCK = re.compile(r"(<!-- figures: ([a-z-]+) -->\n).*?(<!-- end of figures -->)", re.DOTALL)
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
HEADLINE = ("apply_ms", "rollout_ms", "server_memory_bytes")
MEMORY = {
    "agent_bytes": "The server agent",
    "worker_bytes": "Each worker process",
    "worker_private_bytes": "The part of a worker process that is not shared",
    "program_bytes": "Each program",
    "early_program_bytes": "Each program, with its share of a fork server that is still running",
    "total_bytes": "The whole server",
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

    def chain(self) -> Sequence[measures.Measure]:
        """Return the figures of `bench chain`. Raises `UnusableError` if they are missing or were measured on a
        loaded machine.
        """
        figures = self.read(chain_table.BENCH).figures
        if any(measure.loaded for measure in figures):
            raise UnusableError(f"{chain_table.BENCH}.jsonl was measured on a loaded machine")
        return figures


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _ms(row: results.Row) -> str:
    return f"{row.convergence_ms:,.0f} ms"


def _task(row: results.Row) -> str:
    kind = row.kind
    return f"a {results.size(kind.document_bytes)} change to {kind.agents:,} servers at {kind.sites} sites"


def _chain(folder: Folder, names: Iterable[str] = chain_table.TITLES) -> str:
    head, *rows = chain_table.arranged(folder.chain(), names)
    machine = folder.read(chain_table.BENCH).where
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
    measured = {result.system for result in folder.read(PRODUCT).revisions}
    for system in filter(measured.__contains__, PEERS):  # a peer that is not installed has no row
        row = folder.row(PRODUCT, system)
        ratio = row.convergence_ms / folder.row(PRODUCT, TREE).convergence_ms
        lines.append((PEERS[system], _ms(row), f"{ratio:.1f}", *_cpu(row)))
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
    row = folder.row(FULL, tls=True)
    return _paragraph(
        f"With `--mode full --tls`, each agent also verifies the signature and writes the revision to disk before it "
        f"acknowledges it. That costs each agent {row.agents_us_per_agent / 1000:.2f} ms of CPU time. Delivery then takes "
        f"{_ms(row)}, because all {row.kind.agents:,} agents share one disk, which real servers do not."
    )


def _memory(folder: Folder) -> str:
    figures = measures.medians(folder.read(FOOTPRINT).figures)
    lines = [(MEMORY[measure.figure], measure.words) for measure in figures]
    return markdown.table((figures[0].case, "Proportional memory (PSS)"), lines)


BLOCKS: Mapping[str, Callable[[Folder], str]] = {
    "headline": functools.partial(_chain, names=HEADLINE),
    "chain": _chain,
    "agents": _agents,
    "full": _full,
    "memory": _memory,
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
        page.write_text(_BLOCK.sub(replace, page.read_text(encoding="utf-8")), encoding="utf-8")
    return problems


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit("usage: python -m bench.headline FOLDER PAGE...")
    sys.exit("\n".join(update(pathlib.Path(sys.argv[1]), list(map(pathlib.Path, sys.argv[2:])))) or None)
