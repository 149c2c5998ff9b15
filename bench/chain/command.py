"""`tiercast bench chain`: measures what one changed variable costs each tier, for documents of real size, or a day's
work on a chain in which every branch runs.
"""

import asyncio
import contextlib
import os
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence

import click

from bench import measures, saved, showing
from bench.chain import (
    branches,
    counters,
    document,
    etcd_peer,
    salt_peer,
    servers,
    table,
    tiercast_branches,
    uplink,
)
from bench.demo import addresses, cluster, preflight
from bench.propagation import checks, cpu_load
from bench.propagation.report import results
from tiercast import errors
from tiercast.common import limits, units
from tiercast_cli.console.output import printing
from tiercast_core.document import model
from tiercast_core.host import process_tree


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
    help="The number of changes to measure at each size, or at one of the branches.",
)
@click.option(
    "--branches",
    "count",
    type=click.IntRange(1, branches.MAX_BRANCHES),
    help="Run this many real branches instead, and compare with Salt. A branch needs about 120 MiB of memory.",
)
@click.option(
    "--idle-seconds",
    type=click.FloatRange(0.1, 3600),
    default=30,
    show_default=True,
    help="How long the real branches idle.",
)
@click.option(
    "--uplink",
    "bandwidth",
    metavar="BANDWIDTH",
    help="Send the release to the real branches through an uplink of this speed, such as 20Mbit. This needs root.",
)
@printing.output_option("table", "json")
def chain(
    form: str,
    sizes: Sequence[int],
    changes: int,
    *,
    count: int | None = None,
    idle_seconds: float = 30,
    bandwidth: str | None = None,
) -> int:
    """Change one variable in the document of a whole chain, and measure the time, and the CPU time, memory and
    traffic of each tier. The head office and two branches run as real servers. etcd is measured too, if it is
    installed.

    With --branches, every branch runs as a real server. The benchmark then measures a change at one branch, a change
    everywhere, a release, idling and a change of settings. Salt is measured too, if it is on the PATH.
    """
    if count is None:
        if _is_given("idle_seconds") or bandwidth is not None:
            raise errors.UsageError("--idle-seconds and --uplink need --branches")
        preflight.check_free(_endpoints(document.RUNNING.values()), "benchmark")
        figures = _measure(sorted(set(sizes)), changes)
    else:
        if _is_given("sizes"):
            raise errors.UsageError("--sites cannot be combined with --branches")
        plan = branches.Plan(changes, idle_seconds, None if bandwidth is None else _bytes_per_s(bandwidth, count))
        checks.memory(count * branches.BRANCH_BYTES, "--branches")
        if bandwidth is not None:
            uplink.enter_private_network()
        endpoints = _endpoints((branches.HEAD_OFFICE, *branches.places(count)))
        preflight.check_free(
            endpoints | {(branches.HEAD_OFFICE.address, port) for port in salt_peer.PORTS}, "benchmark"
        )
        figures = _measure_day(count, plan)
    return showing.drain(showing.Showing(form, None, tables=_show), figures)


def _is_given(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is not click.core.ParameterSource.DEFAULT


def _endpoints(places: Iterable[addresses.ServerAddress]) -> set[tuple[str, int]]:
    ports = (limits.PORT_SHELL, limits.PORT_IC, limits.PORT_MIC, limits.PORT_RAFT, limits.PORT_WS)
    return {(place.address, port) for place in places for port in ports}


def _bytes_per_s(bandwidth: str, count: int) -> float:
    try:
        bytes_per_s = units.bytes_per_s(bandwidth)
    except ValueError:
        raise errors.UsageError(f"--uplink must be {units.BANDWIDTH_FORM}") from None
    if bytes_per_s * branches.COMMAND_S / 2 < count * branches.RELEASE_BYTES:
        raise errors.UsageError(
            f"--uplink is too slow: the release would take more than {branches.COMMAND_S / 2:g} s",
            hint="raise --uplink or reduce --branches",
        )
    return bytes_per_s


def _measure_day(count: int, plan: branches.Plan) -> Iterator[showing.Item]:
    process_tree.set_subreaper()  # a process that detaches itself still counts
    places = {place.name: place for place in (branches.HEAD_OFFICE, *branches.places(count))}
    with cluster.World(places, branches.COMMAND_S) as world:
        system = tiercast_branches.Tiercast(world, count)
        day = branches.Day(system, count, world.root)
        yield from day.run(plan)
        system.start_readers()  # last, because the readers would add to the memory of an idle branch
        yield from day.step("settings", system.change_settings)
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    if (commands := salt_peer.folder()) is None:
        yield results.Missing(system="salt", missing="not on the PATH; install it with `pip install salt`")
        return
    with cluster.World({}) as world:
        yield from branches.Day(salt_peer.Salt(world, count, commands), count, world.root).run(plan)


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
            foreign = load.foreign_excluding_children(counters.growth(before, running.cpu_s()))
            size = {"servers_count": len(model.decode(body).servers), "document_bytes": len(body)}
            yield from _figures(table.case(table.TIERCAST, sites), [size, *samples, running.memory()], foreign)
    if shutil.which("etcd") is None:
        yield results.Missing(system="etcd", missing="not installed; on Debian, install etcd-server")
        return
    with cluster.World({}) as world:
        for sites in sizes[1:] or sizes:
            showing.progress(f"starting etcd with {sites:,} sites")
            load = cpu_load.Watch()
            samples = asyncio.run(etcd_peer.measure(bodies[sites], changes, world.root / str(sites)))
            yield from _figures(table.case(table.ETCD, sites), samples, load.foreign_excluding_children())


def _figures(case: str, samples: Sequence[Mapping[str, float]], foreign: float) -> Iterator[measures.Measure]:
    for name, value in (item for sample in samples for item in sample.items()):
        yield measures.Measure(
            bench=table.BENCH, case=case, figure=name, value=round(value, 1), foreign=round(foreign, 3)
        )


def _show(result: saved.Saved) -> None:
    is_day = any(measure.figure in table.DAY_TITLES for measure in result.figures)
    head, *rows = (table.of_day if is_day else table.arranged)(result.figures)
    notes = [*(f"{one.system}: {one.missing}" for one in result.missing), *result.partial]
    if any(measure.loaded for measure in result.figures):
        notes.append(results.LOADED_WORDS)
    print("\n".join([*printing.table(head, rows), *notes]))
