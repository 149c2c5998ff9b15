"""Defines `tiercast bench outbox`."""

import itertools
import pathlib
import shutil
import sys
import tempfile
from collections.abc import AsyncGenerator, Sequence

import click

from bench import measures, showing
from bench.lines import command as lines_command
from bench.lines import model
from bench.outbox import ours, peers, workload
from bench.peers import nats_clients
from bench.propagation import cpu_load, programs

LINE = model.Line(0.6, 256 * 125)
SLOW_ENTRIES = 1000
SYNCED_ENTRIES = 10_000
SYSTEMS = {"tiercast": ("", ours.drain), "etcd": ("etcd", peers.etcd), "nats": ("nats-server", peers.nats)}
FLOWS = {"tiercast": ours.flow, "nats": peers.nats_flow}
PARTS = ("drain", "flow", "send", "batches", "line", "memory")


@click.command()
@click.option(
    "--entries",
    type=click.IntRange(100, 100_000),
    default=100_000,
    show_default=True,
    help="The number of entries of 1 KiB in all branches together.",
)
@click.option("--branches", type=click.IntRange(1, 20), default=10, show_default=True, help="The number of branches.")
@click.option(
    "--part",
    "parts",
    type=click.Choice(PARTS),
    multiple=True,
    default=PARTS,
    help="Run only this measurement.",
)
@click.option(
    "--system",
    "wanted",
    type=click.Choice(tuple(SYSTEMS)),
    multiple=True,
    default=tuple(SYSTEMS),
    help="Measure only this system.",
)
@click.option("-o", "--output", "form", type=click.Choice(("table", "json")), default="table", show_default=True)
def outbox(entries: int, branches: int, parts: Sequence[str], form: str, wanted: Sequence[str] = tuple(SYSTEMS)) -> int:
    """Measure how fast branches deliver their backlogs, and compare that with etcd and NATS.

    `drain` delivers all entries on loopback, and then takes them. `flow` measures from the first `send` to the last
    finished handler, and `batches` does so with 100 entries at a time. `send` measures the CPU time of `flow` for
    at most 10,000 entries, beside a NATS that syncs each entry too. `line` delivers 1,000 entries from one branch
    over 256 kbit/s with a round trip of 600 ms, and needs root. `memory` gives all entries to one branch.
    """
    if "line" in parts:
        lines_command.enter_private_network()
    each, synced = entries // branches, min(entries, SYNCED_ENTRIES) // branches
    loads = {
        "drain": (workload.Load(branches, each, each), tuple(SYSTEMS)),
        "flow": (workload.Load(branches, each, each, is_live=True), tuple(FLOWS)),
        "send": (workload.Load(branches, synced, synced, is_live=True, is_synced=True), tuple(FLOWS)),
        "batches": (
            workload.Load(branches, each, each, is_live=True, at_once=workload.SENT_AT_ONCE),
            tuple(FLOWS),
        ),
        "line": (workload.Load(1, SLOW_ENTRIES, SLOW_ENTRIES, is_slow=True), ("tiercast", "nats")),
        "memory": (
            workload.Load(1, entries, entries // 2),
            ("tiercast",),
        ),  # the store takes 64 MiB of one outbox
    }
    chosen = [(load, [one for one in systems if one in wanted]) for load, systems in map(loads.__getitem__, parts)]
    return showing.run(showing.Showing(form, None), _measure(chosen))


async def _measure(
    loads: Sequence[tuple[workload.Load, Sequence[str]]],
) -> AsyncGenerator[showing.Item]:
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as name:
        emulator = None
        try:
            if any(load.is_slow for load, _systems in loads):
                argv = (sys.executable, "-P", "-m", "bench.lines.emulator", "1")
                emulator = await programs.start("emulator", argv, pathlib.Path(name))
                await emulator.ask({"line": LINE})
            for load, systems in loads:
                figures: dict[str, list[measures.Measure]] = {}
                for system in systems:
                    figures[system] = await _figures(system, load)
                    for measure in figures[system]:
                        yield measure
                for measure in _compare_cpu(figures.get("tiercast", ()), figures.get("nats", ())):
                    yield measure
        finally:
            if emulator is not None:
                await emulator.end()


def _compare_cpu(own: Sequence[measures.Measure], nats: Sequence[measures.Measure]) -> list[measures.Measure]:
    """Return each CPU time of Tiercast as a multiple of that of NATS."""
    return [
        measures.Measure(
            bench="outbox",
            case=first.case.replace("tiercast", "tiercast against nats"),
            figure=first.figure.replace("us_per_entry", "ratio"),
            value=round(first.value / second.value, 3),
            foreign=max(first.foreign, second.foreign),
        )
        for first, second in itertools.product(own, nats)
        if first.figure == second.figure and "cpu" in first.figure and second.value
    ]


async def _figures(system: str, load: workload.Load) -> list[measures.Measure]:
    program, drain = SYSTEMS[system]
    if program and shutil.which(program) is None:
        showing.message(f"{program} is not installed, so it is not measured")
        return []
    if load.is_synced and system == "nats" and not nats_clients.can_sync():
        showing.message("this nats-server cannot sync each entry, so it is not measured; install version 2.10 or later")
        return []
    case = f"{system}, {load.branches} x {load.entries} entries{f', {LINE}' if load.is_slow else ''}"
    case += f", {load.at_once} at a time" if load.at_once > 1 else ""
    case += ", each synced" if load.is_synced else ""
    showing.progress(case)
    with cpu_load.watch_with_orphans() as read_foreign:
        drained = await (FLOWS[system] if load.is_live else drain)(load)
        foreign = round(read_foreign(), 3)
    figures = {"agent_peak_bytes": float(drained.agent_peak_bytes)} if drained.agent_peak_bytes else {}
    if load.is_slow:
        used = drained.entries * workload.ENTRY_BYTES / drained.took_s / LINE.bytes_per_s
        figures["line_without_values_percent"] = 100 * (1 - used)
    elif load.awaited == load.entries:
        figures["send_to_handler_s" if load.is_live else "drain_s"] = drained.took_s
    if load.is_synced:
        figures["branch_cpu_us_per_entry"] = 1e6 * drained.branches_cpu_s / drained.entries
        figures["total_cpu_us_per_entry"] = 1e6 * (drained.branches_cpu_s + drained.head_office_cpu_s) / drained.entries
    for batch, rate in drained.takes_per_s.items():
        figures[f"take_batch_{batch}_per_s"] = rate
        figures[f"take_batch_{batch}_of_arrival_percent"] = 100 * rate * drained.took_s / drained.entries
    return [
        measures.Measure(bench="outbox", case=case, figure=figure, value=round(value, 3), foreign=foreign)
        for figure, value in figures.items()
    ]
