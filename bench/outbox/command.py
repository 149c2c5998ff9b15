"""Defines `tiercast bench outbox`."""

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
from bench.propagation import cpu_load, programs

LINE = model.Line(0.6, 256 * 125)
SLOW_ENTRIES = 1000
SYSTEMS = {"tiercast": ("", ours.drain), "etcd": ("etcd", peers.etcd), "nats": ("nats-server", peers.nats)}
FLOWS = {"tiercast": ours.flow, "nats": peers.nats_flow}
PARTS = ("drain", "flow", "batches", "line", "memory")


@click.command()
@click.option(
    "--entries",
    type=click.IntRange(100, 100_000),
    default=100_000,
    show_default=True,
    help="The number of entries of 1 KiB in all branches together.",
)
@click.option(
    "--branches", type=click.IntRange(2, 20), default=10, show_default=True, help="The number of branches."
)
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
@click.option(
    "-o", "--output", "form", type=click.Choice(("table", "json")), default="table", show_default=True
)
def outbox(
    entries: int, branches: int, parts: Sequence[str], form: str, wanted: Sequence[str] = tuple(SYSTEMS)
) -> int:
    """Measure how fast branches deliver their backlogs, and compare that with etcd and NATS.

    `drain` delivers all entries on loopback, and then takes them. `flow` measures from the first `send` to the last
    finished handler, and `batches` does so with 100 entries at a time. `line` delivers 1,000 entries from one branch
    over 256 kbit/s with a round trip of 600 ms, and needs root. `memory` gives all entries to one branch.
    """
    if "line" in parts:
        lines_command.enter_private_network()
    each = entries // branches
    loads = {
        "drain": (workload.Load(branches, each, each), tuple(SYSTEMS)),
        "flow": (workload.Load(branches, each, each, is_live=True), tuple(FLOWS)),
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
    chosen = [
        (load, [one for one in systems if one in wanted]) for load, systems in map(loads.__getitem__, parts)
    ]
    return showing.run(showing.Showing(form, None), _measure(chosen))


async def _measure(
    loads: Sequence[tuple[workload.Load, Sequence[str]]],
) -> AsyncGenerator[showing.Item, None]:
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as name:
        emulator = None
        try:
            if any(load.is_slow for load, _systems in loads):
                argv = (sys.executable, "-P", "-m", "bench.lines.emulator", "1")
                emulator = await programs.start("emulator", argv, pathlib.Path(name))
                await emulator.ask({"line": LINE})
            for load, systems in loads:
                for system in systems:
                    for measure in await _figures(system, load):
                        yield measure
        finally:
            if emulator is not None:
                await emulator.end()


async def _figures(system: str, load: workload.Load) -> list[measures.Measure]:
    program, drain = SYSTEMS[system]
    if program and shutil.which(program) is None:
        showing.message(f"{program} is not installed, so it is not measured")
        return []
    case = f"{system}, {load.branches} x {load.entries} entries{f', {LINE}' if load.is_slow else ''}"
    case += f", {load.at_once} at a time" if load.at_once > 1 else ""
    showing.progress(case)
    watch = cpu_load.Watch()
    drained = await (FLOWS[system] if load.is_live else drain)(load)
    figures = {"agent_peak_bytes": float(drained.agent_peak_bytes)} if drained.agent_peak_bytes else {}
    if load.is_slow:
        used = drained.entries * workload.ENTRY_BYTES / drained.took_s / LINE.bytes_per_s
        figures["line_without_values_percent"] = 100 * (1 - used)
    elif load.awaited == load.entries:
        figures["send_to_handler_s" if load.is_live else "drain_s"] = drained.took_s
    for batch, rate in drained.takes_per_s.items():
        figures[f"take_batch_{batch}_per_s"] = rate
        figures[f"take_batch_{batch}_of_arrival_percent"] = 100 * rate * drained.took_s / drained.entries
    foreign = round(watch.foreign_excluding_children(), 3)
    return [
        measures.Measure(bench="outbox", case=case, figure=figure, value=round(value, 3), foreign=foreign)
        for figure, value in figures.items()
    ]
