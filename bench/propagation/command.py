"""`tiercast bench propagation`: measures how long a revision takes to reach all agents and be acknowledged,
compared with other systems.
"""

import os
import pathlib
import re
from collections.abc import Sequence

import click

from bench import report, showing
from bench.peers import systems
from bench.propagation import checks, roster, run, running_system, workload
from tiercast import errors
from tiercast.common import limits
from tiercast_cli.console.output import printing

_UNITS = {"": 1, "B": 1, "KIB": 1 << 10, "MIB": 1 << 20, "GIB": 1 << 30}
_SIZE = re.compile(r"(\d+)\s*([A-Za-z]*)")


class Size(click.ParamType[int]):
    """Parses a size such as `64KiB`, `1MiB` or `1024`."""

    name = "size"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        match = _SIZE.fullmatch(str(value).strip())
        unit = None if match is None else _UNITS.get(match[2].upper())
        if match is None or unit is None:
            self.fail(f"invalid size {value!r}; use a form such as 1024, 64KiB or 1MiB", param, ctx)
        size_bytes = int(match[1]) * unit
        if not workload.SIZE_BYTES_MIN <= size_bytes <= limits.DOCUMENT_BYTES:
            self.fail(
                f"the size {size_bytes} is out of range ({workload.SIZE_BYTES_MIN} to {limits.DOCUMENT_BYTES} bytes)",
                param,
                ctx,
            )
        return size_bytes


@click.command()
@click.option(
    "--sites",
    type=click.IntRange(1, limits.SITES),
    default=10,
    show_default=True,
    help="The number of sites, each with one relay.",
)
@click.option(
    "--servers",
    type=click.IntRange(1, limits.SERVERS),
    default=1000,
    show_default=True,
    help="The number of simulated servers.",
)
@click.option("--document-size", type=Size(), default="64KiB", show_default=True)
@click.option("--change", type=click.Choice(("full", "small", "both")), default="full", show_default=True)
@click.option(
    "--revisions",
    type=click.IntRange(1, 90),
    default=20,
    show_default=True,
    help="The number of revisions for each system and kind of change.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 20),
    default=run.ROUNDS,
    show_default=True,
    help="The number of rounds. Each round restarts every system, in a rotating order.",
)
@click.option(
    "--mode",
    type=click.Choice(roster.MODES),
    default=roster.PROPAGATION,
    show_default=True,
    help="Choose the agents: minimal (lean), real (propagation), or real with signature checks and disk writes (full).",
)
@click.option(
    "--peers",
    default="none",
    show_default=True,
    help=f"The systems to compare with: none, all, or some of {', '.join(systems.PEERS)}.",
)
@click.option("--tls", is_flag=True, help="Run Tiercast, etcd and NATS with mutual TLS. The others use plain TCP.")
@click.option("--also-tls", is_flag=True, help="Run Tiercast, etcd and NATS both with and without mutual TLS.")
@click.option(
    "--processes",
    type=click.IntRange(1, 64),
    default=None,
    help="The number of processes that host the agents (default: one per core).",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=pathlib.Path, exists=True, file_okay=False),
    default=None,
    help="The directory for temporary stores and caches (default: the system's temporary directory).",
)
@click.option("--html", "page", type=report.MADE, help="Write a self-contained HTML page with plots.")
@click.option("--png", "picture", type=report.MADE, help="Write the plots as a PNG file (needs tiercast[bench]).")
@printing.output_option("table", "json")
def propagation(
    form: str,
    change: str,
    peers: str,
    processes: int | None,
    page: pathlib.Path | None,
    picture: pathlib.Path | None,
    **options: object,
) -> int:
    """Measure how long a revision takes to travel from a real coordinator, through real site relays, to many
    agents. The time ends when the coordinator has the last acknowledgement.

    With --mode lean, minimal Python agents check the digest and acknowledge, like the clients of the other systems.
    With --mode propagation, Tiercast's real agent code does the same work. With --mode full, the agents also verify
    signatures and write each revision to disk, and so do the clients of etcd and NATS.

    Everything runs on this machine over loopback, in a temporary directory that is removed at the end.
    """
    parameters = run.RunParameters(
        sites=_int(options["sites"]),
        agents=_int(options["servers"]),
        document_bytes=_int(options["document_size"]),
        changes=workload.CHANGES if change == "both" else (change,),
        revisions=_int(options["revisions"]),
        mode=str(options["mode"]),
        tls=bool(options["tls"]) and not options["also_tls"],
        also_tls=bool(options["also_tls"]),
        processes=processes or os.cpu_count() or 1,
        rounds_most=_int(options["rounds"]),
        directory=options["directory"] if isinstance(options["directory"], pathlib.Path) else None,
    )
    check_sites(parameters.agents, parameters.sites)
    chosen = run.systems_of(peers, systems.PEERS)
    unequal = [system.name for system in chosen if system.name not in running_system.WITH_GUARANTEES]
    if parameters.mode == roster.FULL and unequal:
        raise errors.UsageError(
            f"--mode full cannot be compared with {unequal[0]}, because its clients do not verify and store revisions",
            hint="use --peers etcd,nats or another mode",
        )
    report.check((page, picture))
    check(parameters, chosen)
    wanted = len(run.entrants(parameters, chosen)) * len(parameters.changes) * parameters.revisions
    reporter = showing.Showing(form, parameters.directory, wanted=wanted, pages=(page, picture))
    return showing.run(reporter, run.run(parameters, chosen, showing.progress))


def check_sites(servers: int, sites: int) -> None:
    """Raise `UsageError` if there are fewer servers than sites."""
    if servers < sites:
        raise errors.UsageError(
            f"every site needs a server, but there are {servers} servers for {sites} sites",
            hint="use fewer sites or more servers",
        )


def check(wish: run.RunParameters, chosen: Sequence[running_system.System]) -> None:
    """Check all parameters and resources before the run. Raises `UsageError` if the run is not possible."""
    flat = any(system.flat and not system.missing() for system in chosen)
    descriptors = 2 if wish.mode == roster.FULL else 1  # an agent's cache keeps one open
    checks.check(
        checks.Need(
            agents=wish.agents,
            links_of_one=max(
                -(-wish.agents // wish.processes) * descriptors, wish.agents if flat else -(-wish.agents // wish.sites)
            ),
            document_bytes=wish.document_bytes,
            programs=wish.sites + wish.processes + 1,
        )
    )


def _int(value: object) -> int:
    assert isinstance(value, int)
    return value
