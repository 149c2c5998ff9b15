"""`tiercast bench kv`: compares Tiercast's key-value store with etcd.

Tiercast is measured over both HTTPS and the etcd API. The command also measures many programs that watch a server's
local socket.
"""

import asyncio
import contextlib
import functools
import pathlib
import resource
import shutil
import tempfile
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import click
import msgspec

from bench import machine, measures, showing
from bench.kv import (
    baseline,
    fan_out,
    folders,
    idle_reports,
    importing,
    load,
    local,
    python_client,
    render,
    settings,
    site_values,
    staged,
    systems,
    waits,
)
from bench.kv import published as published_keys
from bench.propagation.report import results
from tiercast import errors
from tiercast.common import limits
from tiercast_cli.console.output import printing
from tiercast_core.host import event_loop

HEAD = ("SYSTEM AND CASE", "FIGURE", "VALUE", "A SECOND", "MACHINE")
SYSTEMS = ("https", "etcd-api", "etcd")

_Command = Callable[..., int]


def _count(flag: str, allowed: click.IntRange, default: int, text: str) -> Callable[[_Command], _Command]:
    return click.option(flag, type=allowed, default=default, show_default=True, help=text)


@click.command()
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 60),
    default=3.0,
    show_default=True,
    help="How long each measurement of puts or gets lasts.",
)
@_count("--events", click.IntRange(1, 100_000), 2_000, "The number of puts in the watch measurement.")
@_count(
    "--watchers",
    click.IntRange(0, 2_000),
    1_000,
    "The number of watchers on a server's local socket. Use 0 to skip this measurement.",
)
@_count(
    "--changes",
    click.IntRange(1, 1_000),
    20,
    "The number of changes to send to local watchers, or to make in another measurement of changes.",
)
@_count(
    "--failovers",
    click.IntRange(0, 100),
    1,
    "How often the leader of three members is killed, frozen and unplugged. Use 0 to skip this.",
)
@click.option("--system", "wanted", type=click.Choice(SYSTEMS), multiple=True, default=SYSTEMS, show_default=True)
@click.option(
    "--published",
    is_flag=True,
    help="Measure published keys instead, and compare them with etcd and NATS.",
)
@click.option(
    "--render",
    "renders",
    is_flag=True,
    help="Measure the time from a put to the reload by `kv render` instead, and compare it with `etcdctl watch`.",
)
@click.option(
    "--restart",
    "restart_keys",
    type=click.IntRange(1, 400_000),
    metavar="KEYS",
    help="Measure the restart of one member with this many keys instead, and compare it with etcd.",
)
@click.option(
    "--memory",
    "memory_percent",
    type=click.IntRange(1, 100),
    metavar="PERCENT",
    help="Measure the memory of the members instead, with this share of 1,900 large and of 450,000 small values.",
)
@click.option(
    "--import",
    "import_keys",
    type=click.IntRange(1, 30_000),
    metavar="KEYS",
    help="Measure `kv import` of this many keys instead, and of ten times as many.",
)
@click.option(
    "--folders",
    "folder_count",
    type=click.IntRange(4, 4_000),
    metavar="FOLDERS",
    help="Measure the first apply of this many folders instead, and how long it delays the writes of other programs.",
)
@click.option(
    "--large",
    "large_keys",
    type=click.IntRange(1, 200_000),
    metavar="KEYS",
    help="Measure the export, the listing, a watch and bulk writes with this many keys instead, beside etcd.",
)
@click.option(
    "--settings",
    "programs",
    type=click.IntRange(1, 10_000),
    metavar="PROGRAMS",
    help="Measure a change until this many programs have acknowledged it instead, and compare it with etcd.",
)
@click.option(
    "--idle-settings",
    "idle_programs",
    type=click.IntRange(1, 10_000),
    metavar="PROGRAMS",
    help="Measure the coordinator's CPU use for the reports of this many idle programs instead.",
)
@click.option(
    "--site-values",
    "value_sites",
    type=click.IntRange(100, limits.SITES),
    metavar="SITES",
    help="Measure a folder with distinct values at this many sites instead, and at a tenth of them.",
)
@click.option(
    "--staged",
    "staged_sites",
    type=click.IntRange(10, limits.SITES),
    metavar="SITES",
    help="Measure good and rejected staged changes at this many sites instead, and the restart by `kv exec`.",
)
@click.option(
    "--waits",
    "wait_times",
    type=click.Choice(("default", "short")),
    help="Measure how long commands wait for real programs instead, with the default times or a development server's.",
)
@click.option(
    "--baseline",
    "other_command",
    type=click.Path(exists=True, dir_okay=False, executable=True, resolve_path=True),
    help="Compare `kv put` and `client.put` with the installation of this `tiercast` command instead.",
)
@_count("--servers", click.IntRange(1, 5_000), 1_000, "The number of servers for --published.")
@_count("--sites", click.IntRange(1, 100), 10, "The number of sites for --published.")
@click.option(
    "--python",
    "compares_clients",
    is_flag=True,
    help="Compare the Python client with Python clients of etcd instead.",
)
@click.option(
    "--members",
    type=click.Choice(("1", "3")),
    multiple=True,
    default=("1", "3"),
    show_default=True,
    help="The number of members of each system for --python.",
)
@click.option(
    "--row",
    "rows",
    type=click.Choice(tuple(python_client.ROWS)),
    multiple=True,
    default=tuple(python_client.ROWS),
    help="Run only this measurement of --python.",
)
@click.option(
    "--store",
    "stores",
    type=click.Choice(tuple(python_client.STORES)),
    multiple=True,
    default=tuple(python_client.STORES),
    show_default=True,
    help="Where Tiercast keeps its data for --python and --idle-settings.",
)
@click.option("--none", "local_only", is_flag=True, help="Measure only the local watchers.")
@click.option("-o", "--output", "form", type=click.Choice(("table", "json")), default="table", show_default=True)
def kv(  # noqa: PLR0913 one for each option
    *, seconds: float, events: int, watchers: int, changes: int, wanted: Sequence[str], local_only: bool, form: str,
    published: bool, servers: int, sites: int, failovers: int, compares_clients: bool = False,
    members: Sequence[str] = ("1", "3"), rows: Sequence[str] = tuple(python_client.ROWS), renders: bool = False,
    restart_keys: int | None = None, import_keys: int | None = None, memory_percent: int | None = None,
    stores: Sequence[str] = tuple(python_client.STORES), programs: int | None = None, idle_programs: int | None = None,
    value_sites: int | None = None, large_keys: int | None = None, staged_sites: int | None = None,
    other_command: str | None = None, folder_count: int | None = None, wait_times: str | None = None,
) -> int:  # fmt: skip
    """Measure the puts, gets, watches and failover of the key-value store, and compare them with etcd."""
    if compares_clients:
        figures = python_client.measure([int(count) for count in members], rows, seconds, stores)
        return showing.run(showing.Showing(form, None), figures)
    event_loop.tune_garbage_collection()
    alternatives: tuple[tuple[object, Callable[[], Coroutine[Any, Any, list[measures.Measure]]]], ...] = (
        (published, lambda: _published(servers, sites, changes)),
        (value_sites, lambda: site_values.measure(value_sites or 0, changes)),
        (staged_sites, lambda: staged.measure(staged_sites or 0, changes)),
        (other_command, lambda: baseline.measure(other_command or "", changes)),
        (renders, lambda: render.measure(changes)),
        (programs, lambda: settings.measure_change(programs or 0, changes)),
        (folder_count, lambda: folders.measure(folder_count or 0)),
        (import_keys, lambda: importing.measure(import_keys or 0)),
    )
    if published or value_sites or staged_sites:
        _allow_open_files()
    with asyncio.Runner(loop_factory=event_loop.factory()) as runner:
        if chosen := next((measure for option, measure in alternatives if option), None):
            result = runner.run(chosen())
        elif wait_times:
            result = waits.measure(has_short_times=wait_times == "short")
        elif idle_programs:
            result = [one for store in stores for one in runner.run(idle_reports.measure(idle_programs, store))]
        elif restart_keys or large_keys or memory_percent:
            result = runner.run(_single_members(restart_keys, large_keys, memory_percent or 0))
        else:
            result = [] if local_only else runner.run(_systems(wanted, seconds, events))
            result += [] if local_only else runner.run(_failovers(wanted, failovers))
            result += runner.run(local.measure(watchers, changes)) if watchers else []
    if form == "json":
        where = msgspec.json.encode(machine.described(None)).decode()
        click.echo("\n".join([where, *(measures.line(item) for item in result)]))
    else:
        click.echo("\n".join(printing.table(HEAD, [_cells(item) for item in result])))
    return 0


def _cells(measure: measures.Measure) -> tuple[str, ...]:
    rate = (
        f"{1000 / measure.value:.0f}"
        if measure.figure in {"per_put_ms", "per_get_ms", "per_event_ms"} and measure.value
        else ""
    )
    return (
        measure.case,
        measure.figure,
        f"{measure.value:.4g}",
        rate,
        f"loaded {measure.foreign:.0%}" if measure.foreign > results.LOADED else "quiet",
    )


def _allow_open_files() -> None:
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))


async def _published(servers: int, sites: int, changes: int) -> list[measures.Measure]:
    result = await published_keys.measure(servers, sites, changes)
    etcd_with_tls = functools.partial(fan_out.of_etcd, with_tls=True)
    for program, measure in (
        ("etcd", fan_out.of_etcd),
        ("etcd", etcd_with_tls),
        ("nats-server", fan_out.of_nats),
    ):
        if shutil.which(program) is None:
            click.echo(f"{program} is not installed, so it is not measured", err=True)
            continue
        with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as directory:
            result += await measure(pathlib.Path(directory), servers, changes)
    return result


async def _single_members(
    restart_keys: int | None, large_keys: int | None, memory_percent: int
) -> list[measures.Measure]:
    systems.check_extra()
    if shutil.which("etcd") is None:
        raise errors.UsageError("etcd is not installed", hint="install the package etcd-server")
    from bench.kv import cluster_memory, large, memory, restart  # noqa: PLC0415 they need an extra

    if large_keys:
        return await large.measure(large_keys)
    if restart_keys:
        return await restart.measure(restart_keys)
    return await memory.measure(memory_percent / 100) + await cluster_memory.measure(memory_percent / 100)


async def _systems(wanted: Sequence[str], seconds: float, events: int) -> list[measures.Measure]:
    if {"etcd-api", "etcd"} & set(wanted):
        systems.check_extra()
    async with contextlib.AsyncExitStack() as stack:
        own: list[systems.System] = []
        if {"https", "etcd-api"} & set(wanted):
            running = await stack.enter_async_context(systems.ours())
            await asyncio.to_thread(systems.keep_history, running)
            for name, connected in (("https", systems.Http.connect), ("etcd-api", systems.listener)):
                if name in wanted:
                    own.append(await stack.enter_async_context(connected(running)))
        has_etcd = "etcd" in wanted and shutil.which("etcd")
        peers = [await stack.enter_async_context(systems.etcd_member())] if has_etcd else []
        return await _measure_systems(own, peers, seconds, events)


async def _failovers(wanted: Sequence[str], rounds: int) -> list[measures.Measure]:
    if not rounds or not {"etcd-api", "etcd"} & set(wanted):
        return []
    from bench.kv import failover  # noqa: PLC0415 it needs an extra

    result: list[measures.Measure] = []
    if "etcd-api" in wanted:
        async with failover.coordinators() as members:
            result += await failover.measure(members, rounds)
    if "etcd" in wanted and shutil.which("etcd"):
        async with failover.etcd_members() as members:
            result += await failover.measure(members, rounds)
    return result


async def _measure_systems(
    own: Sequence[systems.System], peers: Sequence[systems.System], seconds: float, events: int
) -> list[measures.Measure]:
    result: list[measures.Measure] = []
    compared = [*own, *peers]
    try:
        for clients in load.CLIENTS:
            result += await load.take_turns(load.puts, compared, clients, seconds)
            for system in own:
                result += await load.recorded_puts(system, clients, seconds)
        for clients in load.CLIENTS:
            result += await load.take_turns(load.gets, compared, clients, seconds)
        for system in compared:
            result += await load.events(system, events)
    except* errors.TiercastError as several:
        raise several.exceptions[0] from None
    return result
