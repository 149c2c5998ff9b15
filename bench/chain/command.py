"""`tiercast bench chain`: measures what one changed variable costs each tier, for documents of real size, or a day's
work on a chain in which every branch runs.
"""

import asyncio
import contextlib
import os
import shutil
from collections.abc import Iterator, Mapping, Sequence

import click

from bench import measures, saved, showing
from bench.chain import branches, counters, document, etcd_peer, salt_peer, servers, table, tiercast_branches
from bench.demo import cluster, preflight
from bench.propagation import cpu_load
from bench.propagation.report import results
from coordinator import errors, limits
from coordinator.cli.output import printing
from coordinator.config import model
from coordinator.host import process_tree


@click.command()
@click.option(
    "--sites",
    "sizes",
    type=click.IntRange(document.RUNNING_SITES, limits.SITES),
    multiple=True,
    default=(document.RUNNING_SITES, 100, 1000),
    show_default=True,
    help="The number of sites in the document. Repeat the option to measure several sizes.",
)
@click.option(
    "--changes",
    type=click.IntRange(1, 1000),
    default=5,
    show_default=True,
    help="The number of changes to measure at each size, or of each kind.",
)
@click.option(
    "--branches",
    "count",
    type=click.IntRange(1, branches.MAX_BRANCHES),
    help="Run this many real branches instead, and compare with Salt. A branch needs about 150 MiB of memory.",
)
@click.option(
    "--idle-seconds",
    type=click.FloatRange(0.1, 3600),
    default=30,
    show_default=True,
    help="How long the real branches idle.",
)
@printing.output("table", "json")
def chain(
    form: str, sizes: Sequence[int], changes: int, count: int | None = None, idle_seconds: float = 30
) -> int:
    """Change one variable in the document of a whole chain, and measure the time, and the CPU time, memory and
    traffic of each tier. The head office and two branches run as real servers. etcd is measured too, if it is
    installed.

    With --branches, every branch runs as a real server. The benchmark then measures a change at one branch, a change
    everywhere, a release and idling. Salt is measured too, if it is on the PATH.
    """
    source = click.get_current_context().get_parameter_source
    ignored = "idle_seconds" if count is None else "sizes"
    if source(ignored) is not click.core.ParameterSource.DEFAULT:
        raise errors.UsageError(
            "--idle-seconds needs --branches"
            if count is None
            else "--sites cannot be combined with --branches"
        )
    places = document.RUNNING.values() if count is None else (branches.OFFICE, *branches.places(count))
    ports = (limits.PORT_SHELL, limits.PORT_IC, limits.PORT_MIC, limits.PORT_RAFT, limits.PORT_WS)
    endpoints = {(place.address, port) for place in places for port in ports}
    if count is not None:
        endpoints |= {(branches.OFFICE.address, port) for port in salt_peer.PORTS}
    preflight.check_free(endpoints, "benchmark")
    figures = (
        _measure(sorted(set(sizes)), changes) if count is None else _measure_day(count, changes, idle_seconds)
    )
    return showing.drain(showing.Showing(form, None, tables=_show), figures)


def _measure_day(count: int, changes: int, idle_s: float) -> Iterator[showing.Item]:
    process_tree.adopt_orphans()  # a process that detaches itself still counts
    places = {place.name: place for place in (branches.OFFICE, *branches.places(count))}
    with cluster.World(places, branches.COMMAND_S) as world:
        yield from branches.Day(tiercast_branches.Tiercast(world, count), count, world.root).run(
            changes, idle_s
        )
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    if (commands := salt_peer.folder()) is None:
        yield results.Missing(system="salt", missing="not on the PATH; install it with `pip install salt`")
        return
    with cluster.World({}) as world:
        yield from branches.Day(salt_peer.Salt(world, count, commands), count, world.root).run(
            changes, idle_s
        )


def _measure(sizes: Sequence[int], changes: int) -> Iterator[showing.Item]:
    bodies: dict[int, bytes] = {}
    with cluster.World(document.RUNNING) as world:
        showing.progress(f"starting {len(document.RUNNING)} servers")
        running = servers.Chain(world)
        running.start()
        running.await_idle()
        for sites in sizes:
            showing.progress(f"starting with {sites:,} sites")
            body = bodies[sites] = running.resize(sites)
            load, before = cpu_load.Watch(), running.cpu_s()
            samples = [running.change(sites) for _ in range(changes)]
            foreign = load.beside_children(counters.growth(before, running.cpu_s()))
            size = {"servers_count": len(model.decode(body).servers), "document_bytes": len(body)}
            yield from _figures(
                table.case(table.TIERCAST, sites), [size, *samples, running.memory()], foreign
            )
    if shutil.which("etcd") is None:
        yield results.Missing(system="etcd", missing="not installed; on Debian, install etcd-server")
        return
    with cluster.World({}) as world:
        for sites in sizes[1:] or sizes:
            showing.progress(f"starting etcd with {sites:,} sites")
            load = cpu_load.Watch()
            samples = asyncio.run(etcd_peer.measure(bodies[sites], changes, world.root / str(sites)))
            yield from _figures(table.case(table.ETCD, sites), samples, load.beside_children())


def _figures(case: str, samples: Sequence[Mapping[str, float]], foreign: float) -> Iterator[measures.Measure]:
    for name, value in (item for sample in samples for item in sample.items()):
        yield measures.Measure(
            bench=table.BENCH, case=case, figure=name, value=round(value, 1), foreign=round(foreign, 3)
        )


def _show(result: saved.Saved) -> None:
    is_day = any(measure.figure in table.DAY_TITLES for measure in result.figures)
    head, *rows = (table.of_day if is_day else table.arranged)(result.figures)
    remarks = [*(f"{one.system}: {one.missing}" for one in result.missing), *result.partial]
    if any(measure.loaded for measure in result.figures):
        remarks.append(results.LOADED_WORDS)
    print("\n".join([*printing.table(head, rows), *remarks]))
