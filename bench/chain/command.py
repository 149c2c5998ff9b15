"""`tiercast bench chain`: measures what one changed variable costs each tier, for documents of real size."""

import asyncio
import shutil
from collections.abc import Iterator, Mapping, Sequence

import click

from bench import measures, saved, showing
from bench.chain import counters, document, etcd_peer, servers, table
from bench.demo import cluster, preflight
from bench.propagation import cpu_load
from bench.propagation.report import results
from coordinator import limits
from coordinator.cli.output import printing
from coordinator.config import model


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
    help="The number of changes to measure at each size.",
)
@printing.output("table", "json")
def chain(form: str, sizes: Sequence[int], changes: int) -> int:
    """Change one variable in the document of a whole chain, and measure the time, and the CPU time, memory and
    traffic of each tier. The head office and two branches run as real servers. etcd is measured too, if it is
    installed.
    """
    ports = (limits.PORT_SHELL, limits.PORT_IC, limits.PORT_MIC, limits.PORT_RAFT, limits.PORT_WS)
    endpoints = {(place.address, port) for place in document.RUNNING.values() for port in ports}
    preflight.check_free(endpoints, "benchmark")
    return showing.drain(showing.Showing(form, None, tables=_show), _measure(sorted(set(sizes)), changes))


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
    head, *rows = table.arranged(result.figures)
    remarks = [*(f"{one.system}: {one.missing}" for one in result.missing), *result.partial]
    if any(measure.loaded for measure in result.figures):
        remarks.append(results.LOADED_WORDS)
    print("\n".join([*printing.table(head, rows), *remarks]))
