"""`tiercast bench footprint`: measures the memory that Tiercast needs on a small server with idle programs.

The server runs the programs from its cached configuration and has no other roles. Memory is the proportional set
size (PSS), which divides each page among the processes that share it. The programs themselves are not counted.
Other Python processes on the machine take a share of the libraries' pages, which lowers the figures slightly.
"""

import time
from collections.abc import Iterator

import click
import msgspec

from bench import measures, showing
from bench.chain import counters
from bench.demo import addresses, cleanup, cluster, observe
from bench.propagation import cpu_load, running_system
from nodeagent.main import control_client
from nodeagent.supervision import fork_client
from tiercast import errors
from tiercast.common import clock, settings
from tiercast_cli.console.output import printing
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core.document import model
from tiercast_core.propagation.protocol import server_status

PLACE = addresses.ServerAddress("n1", "branch", "127.0.35.1")
READY_S = 120.0
SETTLED_S = 11.0
"""The wait before the first measurement, in which every periodic task of a worker process runs at least once."""
EXITED_S = fork_client.IDLE_S + 2.0
"""The wait before the second measurement, in which the server agent stops its idle fork server."""


@click.command()
@click.option(
    "--programs",
    type=click.IntRange(1, 1000),
    default=4,
    show_default=True,
    help="The number of idle programs.",
)
@click.option("--one-node", is_flag=True, help="Run all programs in one worker process.")
@printing.output_option("table", "json")
def footprint(form: str, programs: int, *, one_node: bool) -> int:
    """Measure the memory of the server agent and the worker processes on a server with idle programs."""
    return showing.drain(showing.Showing(form, None), _measure(programs, one_node=one_node))


def _measure(programs: int, *, one_node: bool) -> Iterator[measures.Measure]:
    with cluster.World({PLACE.name: PLACE}) as world:
        layout = settings.ServerDirectoryLayout(world.directory(PLACE.name))
        first = bootstrap.FirstServerOptions(
            name=PLACE.name, address=PLACE.address, site=PLACE.site, master_domain="acme", fqdn="acme.example"
        )
        document = _document(programs, one_node=one_node)
        bootstrap.initialise(layout, first, document, clock.SystemClock(), clock.SystemRandom())
        world.start(PLACE.name)
        workers = _ready_workers(layout)
        load = cpu_load.Watch()
        time.sleep(SETTLED_S)
        early = sum(map(counters.memory_bytes, workers)) + _fork_server_bytes(layout)
        time.sleep(EXITED_S - SETTLED_S)
        foreign = round(load.foreign(running_system.Stand()), 3)
        agent = counters.memory_bytes(world.shells[PLACE.name].pid)
        of_workers, of_helpers = sum(map(counters.memory_bytes, workers)), _fork_server_bytes(layout)
        figures = {
            "agent_bytes": agent,
            "worker_bytes": of_workers // len(workers),
            "worker_private_bytes": counters.memory_bytes(workers[0], "Private_Dirty"),
            "program_bytes": (of_workers + of_helpers) // programs,
            "early_program_bytes": early // programs,
            "total_bytes": agent + of_workers + of_helpers,
        }
    case = f"{programs} idle programs, {'one worker process' if one_node else 'a worker process each'}"
    for name, value in figures.items():
        yield measures.Measure(bench="footprint", case=case, figure=name, value=value, foreign=foreign)


def _fork_server_bytes(layout: settings.ServerDirectoryLayout) -> int:
    """Return the memory of the fork server, or 0 if none is running."""
    pids = (process.pid for process in cleanup.belonging(layout.root))
    return sum(map(counters.memory_bytes, filter(cleanup.is_fork_server, pids)))


def _document(programs: int, *, one_node: bool) -> model.Document:
    idle = {"type": "process", "params": {"command": ["sleep", "1000000"]}}
    roles = {f"idle{number}": idle | ({"node": "all"} if one_node else {}) for number in range(programs)}
    content = {
        "schema": model.SCHEMA,
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "sites": {PLACE.site: {"type": "master", "domains": ["acme"]}},
        "servers": {PLACE.name: {"interfaces": {"lan": PLACE.address}}},
        "roles": roles,
        "structure": {PLACE.site: {PLACE.name: list(roles)}},
    }
    return msgspec.convert(content, model.Document)


def _ready_workers(layout: settings.ServerDirectoryLayout) -> list[int]:
    """Wait until all programs are ready, and return the pids of the worker processes. Raises `UnseenError` on a
    timeout.
    """
    until = time.monotonic() + READY_S
    while time.monotonic() < until:
        time.sleep(0.2)
        try:
            server = msgspec.json.decode(control_client.request(layout, "status"), type=server_status.Status)
        except errors.UnreachableError:
            continue
        if server.level == "ready":
            return [node.pid for node in server.nodes]
    raise observe.UnseenError(f"the programs did not become ready within {READY_S:g} s")
