"""`tiercast bench growth`: measures how the cost of a revision grows with the servers, the sites or the document
size.

One parameter varies at a time. Each data point is a short run of `bench propagation` for Tiercast alone, in the
same result format.
"""

import os
import pathlib
from collections.abc import AsyncGenerator, Sequence

import click
import msgspec

from bench import report, showing
from bench.propagation import command, programs, roster, run, tiercast_system, workload
from bench.propagation.report import results
from tiercast import errors
from tiercast.common import limits

NONE = "none"


class Several[T](click.ParamType[tuple[T, ...]]):
    """Parses a comma-separated list of values of one type. `none` stands for an empty list."""

    name = "list"

    def __init__(self, param_type: click.ParamType[T]) -> None:
        self._type = param_type

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[T, ...]:
        if isinstance(value, tuple):
            return value
        words = [] if value == NONE else str(value).split(",")
        return tuple(self._type.convert(word, param, ctx) for word in words)


class Point(msgspec.Struct, frozen=True, order=True):
    """One combination of document size, servers and sites to measure. Combinations that are quick to measure sort
    first.
    """

    document_bytes: int
    servers: int
    sites: int


_SERVERS = click.IntRange(1, limits.SERVERS)
_SITES = click.IntRange(1, limits.SITES)


@click.command()
@click.option("--servers", type=Several(_SERVERS), default="100,300,1000,3000,10000", show_default=True)
@click.option("--sites", type=Several(_SITES), default="1,10,50", show_default=True)
@click.option(
    "--document-sizes",
    type=Several(command.Size()),
    default="1KiB,16KiB,64KiB,256KiB,1MiB",
    show_default=True,
)
@click.option(
    "--at-servers",
    type=_SERVERS,
    default=1000,
    show_default=True,
    help="The number of servers while the sites or the document size vary.",
)
@click.option(
    "--at-sites",
    type=_SITES,
    default=10,
    show_default=True,
    help="The number of sites while the servers or the document size vary.",
)
@click.option(
    "--at-size",
    type=command.Size(),
    default="1KiB",
    show_default=True,
    help="The document size while the servers or the sites vary.",
)
@click.option(
    "--revisions",
    type=click.IntRange(1, 90),
    default=5,
    show_default=True,
    help="The number of revisions for each point and kind of change.",
)
@click.option("--mode", type=click.Choice(roster.MODES), default=roster.PROPAGATION, show_default=True)
@click.option("--tls", is_flag=True, help="Use mutual TLS, as in production.")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=pathlib.Path, exists=True, file_okay=False),
    default=None,
    help="The directory for temporary stores and caches (default: the system's temporary directory).",
)
@click.option("--html", "page", type=report.MADE, help="Write a self-contained HTML page with plots.")
@click.option("--png", "picture", type=report.MADE, help="Write the plots as a PNG file (needs tiercast[bench]).")
@click.option("-o", "--output", "form", type=click.Choice(("table", "json")), default="table", show_default=True)
def growth(  # noqa: PLR0913 one for each option
    *,
    servers: tuple[int, ...],
    sites: tuple[int, ...],
    document_sizes: tuple[int, ...],
    at_servers: int,
    at_sites: int,
    at_size: int,
    form: str,
    page: pathlib.Path | None,
    picture: pathlib.Path | None,
    **options: object,
) -> int:
    """Measure how the cost of a revision grows with the number of servers, the number of sites and the document
    size.

    The command varies one parameter at a time, and publishes a few revisions for each value. For each document
    size, it measures both a full change (all content is new) and a small change (one parameter differs). To skip a
    series, pass `none` as its list of values.
    """
    base = Point(at_size, at_servers, at_sites)
    small = {msgspec.structs.replace(base, document_bytes=item) for item in document_sizes}
    points = sorted(
        small
        | {msgspec.structs.replace(base, servers=item) for item in servers}
        | {msgspec.structs.replace(base, sites=item) for item in sites}
    )
    if not points:
        raise errors.UsageError(
            "there is nothing to measure, because all three series are set to `none`",
            hint="pass values for --servers, --sites or --document-sizes",
        )
    runs = [_run_parameters(item, both=item in small, overrides=options) for item in points]
    report.check((page, picture))
    for parameters in runs:
        command.check(parameters, (tiercast_system.Tiercast(),))
    reporter = showing.Showing(
        form, runs[0].directory, wanted=sum(len(item.changes) * item.revisions for item in runs),
        pages=(page, picture), tables=report.show_growth,
    )  # fmt: skip
    return showing.run(reporter, _measure(runs))


def _run_parameters(point: Point, *, both: bool, overrides: dict[str, object]) -> run.RunParameters:
    """Return the parameters of the run for one point. Raises `UsageError` if a site would have no server."""
    command.check_sites(point.servers, point.sites)
    revisions, directory = overrides["revisions"], overrides["directory"]
    assert isinstance(revisions, int)
    return run.RunParameters(
        sites=point.sites,
        agents=point.servers,
        document_bytes=point.document_bytes,
        changes=workload.CHANGES if both else workload.CHANGES[:1],
        revisions=revisions,
        mode=str(overrides["mode"]),
        tls=bool(overrides["tls"]),
        processes=os.cpu_count() or 1,
        directory=directory if isinstance(directory, pathlib.Path) else None,
        rounds_most=1,
    )


async def _measure(
    runs: Sequence[run.RunParameters],
) -> AsyncGenerator[results.Result | results.Missing]:
    """Run the propagation benchmark once for each set of parameters, and yield the results."""
    for number, parameters in enumerate(runs, 1):
        size = results.size(parameters.document_bytes)
        place = f"point {number} of {len(runs)}: {parameters.agents} servers, {parameters.sites} sites, {size}"

        def tell(text: str, place: str = place) -> None:
            showing.progress(f"{place}: {text}")

        try:
            async for result in run.run(parameters, (tiercast_system.Tiercast(),), tell):
                yield result
        except programs.FailedError as problem:
            raise programs.FailedError(f"{place}: {problem.message}", hint=problem.hint) from problem
