"""`tiercast bench idle` and `tiercast bench herd`: measure the cost of an idle connection, and of a whole site
reconnecting.

Both start the same tree of processes as `bench propagation`, but publish nothing.
"""

import asyncio
import contextlib
import os
import pathlib
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from typing import Any

import click
import msgspec

from bench import measures, showing
from bench.propagation import checks, cpu_load, program, programs, roster, running_system, tiercast_system
from tiercast import errors
from tiercast.common import limits
from tiercast_cli.console.output import printing

HOUR_S = 3600.0
POLL_S = 0.02
BACK_S = 60.0

_SERVERS = click.option(
    "--servers",
    type=click.IntRange(1, limits.SERVERS),
    default=1000,
    show_default=True,
    help="The number of simulated servers.",
)
_TLS = click.option(
    "--tls/--plain", default=True, show_default=True, help="Use mutual TLS or plain TCP between the tiers."
)
_DIR = click.option(
    "--dir", "directory", type=click.Path(path_type=pathlib.Path, exists=True, file_okay=False),
    help="The directory for temporary stores and caches (default: the system's temporary directory).",
)  # fmt: skip
BOTH = "both"


class Tree(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of the process tree to start."""

    sites: int
    servers: int
    tls: bool
    directory: pathlib.Path | None
    loop: str = ""

    @property
    def label(self) -> str:
        return "tls" if self.tls else "plain"

    def check(self) -> None:
        """Raise `UsageError` if the parameters are invalid."""
        if self.servers < self.sites:
            raise errors.UsageError(
                f"every site needs a server, but there are {self.servers} servers for {self.sites} sites",
                hint="use fewer sites or more servers",
            )
        processes = os.cpu_count() or 1
        checks.check(
            checks.Need(
                agents=self.servers,
                links_of_one=-(-self.servers // min(self.sites, processes)),
                document_bytes=4096,
                programs=self.sites + processes + 1,
            )
        )


@click.command()
@click.option(
    "--sites",
    type=click.IntRange(1, 100),
    default=10,
    show_default=True,
    help="The number of sites, each with one relay.",
)
@_SERVERS
@click.option("--seconds", type=click.FloatRange(2.0, 600.0), default=20.0, show_default=True)
@_TLS
@_DIR
@printing.output_option("table", "json")
def idle(form: str, sites: int, servers: int, seconds: float, tls: bool, directory: pathlib.Path | None) -> int:
    """Measure the traffic and the CPU time that one idle server connection causes per hour."""
    tree = Tree(sites=sites, servers=servers, tls=tls, directory=directory)
    tree.check()
    return showing.run(showing.Showing(form, directory), _idle(tree, seconds))


@click.command()
@_SERVERS
@click.option("--rounds", type=click.IntRange(1, 20), default=3, show_default=True)
@_TLS
@click.option(
    "--loop", "wanted", type=click.Choice((*program.LOOPS, BOTH)), default=program.best_loop(), show_default=True,
    help="The event loop of all processes. Without tiercast[speed], Tiercast uses asyncio.",
)  # fmt: skip
@_DIR
@printing.output_option("table", "json")
def herd(form: str, servers: int, rounds: int, tls: bool, wanted: str, directory: pathlib.Path | None) -> int:
    """Restart the only relay of a site. Measure the time until all servers have reconnected, and the relay's CPU
    and memory use.
    """
    loops = program.LOOPS if wanted == BOTH else (wanted,)
    trees = [Tree(sites=1, servers=servers, tls=tls, directory=directory, loop=item) for item in loops]
    trees[0].check()
    program.check_loops(loops)
    reporter = showing.Showing(form, directory, wanted=len(trees) * rounds * len(FIGURES))
    return showing.run(reporter, _herds(trees, rounds))


@contextlib.asynccontextmanager
async def _running_tree(
    tree: Tree,
) -> AsyncIterator[tuple[tiercast_system.Tiercast, running_system.Order, running_system.Stand]]:
    """Start the coordinator, the site relays and the agents, wait until every agent is connected, and stop them all
    when the context ends.
    """
    testbed, system = running_system.Stand(), tiercast_system.Tiercast()
    showing.progress(f"starting {tree.servers} agents of {tree.sites} sites")
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-", dir=tree.directory) as path:
        order = running_system.Order(
            tree.sites, tree.servers, tree.tls, roster.PROPAGATION, os.cpu_count() or 1, pathlib.Path(path), tree.loop
        )  # fmt: skip
        try:
            await system.start(order, testbed)
            await testbed.settle()
            yield system, order, testbed
        finally:
            await asyncio.shield(testbed.end())


async def _idle(tree: Tree, seconds: float) -> AsyncGenerator[measures.Measure]:
    async with _running_tree(tree) as (_, _order, testbed):
        showing.progress(f"watching for {seconds:.0f} s")
        watch = cpu_load.Watch().begin(testbed)
        used, flows = await testbed.watched(seconds)
        foreign = round(watch.foreign(testbed), 3)
    case = f"{tree.servers} agents, {tree.sites} sites, {tree.label}"
    for name, value in _idle_figures(used, flows["ic-agent"], tree.servers * seconds / HOUR_S).items():
        yield measures.Measure(bench="idle", case=case, figure=name, value=round(value, 3), foreign=foreign)


def _idle_figures(
    used: Sequence[running_system.Process], flow: running_system.Flow, hours: float
) -> Mapping[str, float]:
    """Return the hourly traffic and CPU time of one idle connection. `hours` is the total connection time, which is
    the duration of the measurement multiplied by the number of servers.
    """
    return {
        "bytes_down_per_child_and_hour": flow.bytes_down / hours,
        "bytes_up_per_child_and_hour": flow.bytes_up / hours,
        "messages_per_child_and_hour": (flow.messages_down + flow.messages_up) / hours,
        "ic_cpu_ms_per_child_and_hour": _cpu(used, tiercast_system.IC) * 1000 / hours,
        "agent_cpu_ms_per_child_and_hour": _cpu(used, running_system.AGENTS) * 1000 / hours,
        "mic_cpu_ms_per_child_and_hour": _cpu(used, running_system.PUBLISHER) * 1000 / hours,
        "ic_rss_bytes": float(max(process.rss_bytes for process in used if process.role == tiercast_system.IC)),
    }


def _cpu(used: Sequence[running_system.Process], role: str) -> float:
    return sum(process.cpu_s for process in used if process.role == role)


# --- reconnection of a site -------------------------------------------------------------------------------------------


class Return(msgspec.Struct, frozen=True):
    """The measurements that are taken while a site reconnects to its restarted relay."""

    began: float
    """The monotonic time at which the relay's process was started."""
    listening: float
    rss_alone: int
    ups: Sequence[float]
    """The times at which the servers reconnected."""
    cpu_s: float
    reported: Mapping[str, Any]
    """The relay's own report of the delays of its event loop and of its memory."""

    def after(self, share: float) -> float:
        """Return the milliseconds that the fraction `share` of the servers needed to reconnect. The time starts
        when the restarted relay begins to listen.
        """
        ranked = sorted(self.ups)
        return (ranked[min(len(ranked) - 1, int(len(ranked) * share))] - self.listening) * 1000


FIGURES = (
    "all_back_ms", "until_listening_ms", "back_p50_ms", "back_p99_ms", "per_link_ms", "ic_cpu_us_per_agent",
    "ic_lag_p99_ms", "ic_lag_max_ms", "ic_rss_peak_bytes", "ic_rss_bytes_per_link",
)  # fmt: skip


def _figures(seen: Return) -> Mapping[str, float]:
    servers, last = len(seen.ups), seen.after(1.0)
    return dict(
        zip(
            FIGURES,
            (
                last + (seen.listening - seen.began) * 1000,
                (seen.listening - seen.began) * 1000,
                seen.after(0.5),
                seen.after(0.99),
                last / servers,
                seen.cpu_s * 1e6 / servers,
                seen.reported["lag_p99_ms"],
                seen.reported["lag_max_ms"],
                seen.reported["rss_peak_bytes"],
                max(0, seen.reported["rss_bytes"] - seen.rss_alone) / servers,
            ),
            strict=True,
        )
    )


async def _herds(trees: Sequence[Tree], rounds: int) -> AsyncGenerator[measures.Measure]:
    for tree in trees:
        case = f"{tree.servers} agents of one site, {tree.label}, {tree.loop}"
        async with _running_tree(tree) as (system, order, testbed):
            for number in range(rounds):
                showing.progress(f"{tree.loop}: reconnection {number + 1} of {rounds}")
                watch = cpu_load.Watch().begin(testbed)
                seen = await _measure_reconnection(system, order, testbed)
                foreign = round(watch.foreign(testbed), 3)
                for name, value in _figures(seen).items():
                    yield measures.Measure(bench="herd", case=case, figure=name, value=round(value, 3), foreign=foreign)


async def _measure_reconnection(
    tree: tiercast_system.Tiercast, order: running_system.Order, testbed: running_system.Stand
) -> Return:
    """Measure the time from the start of the new relay until every server is connected. Raises `FailedError` if
    they do not all connect.
    """
    await testbed.programs[tiercast_system.IC][0].end()
    while await testbed.linked():  # noqa: ASYNC110 the condition depends on other processes
        await asyncio.sleep(POLL_S)
    await testbed.returned()  # discard the links from before
    began = time.monotonic()
    started = await tree.again(0, order, testbed)
    listening, alone = time.monotonic(), started.weight().rss_bytes
    while await testbed.linked() < order.agents:
        if time.monotonic() - began > BACK_S:
            raise programs.FailedError(
                f"only {await testbed.linked()} of {order.agents} agents reconnected within {BACK_S:.0f} s"
            )
        await asyncio.sleep(POLL_S)
    ups = await testbed.returned()
    if len(ups) < order.agents:
        raise programs.FailedError(f"only {len(ups)} of {order.agents} reconnections were recorded")
    return Return(began, listening, alone, ups, started.weight().cpu_s, await started.ask({"lag": True}))
