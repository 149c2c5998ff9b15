"""The options of `tiercast bench lines`, and the private network in which it runs."""

import os
import pathlib
import shutil
from typing import Any

import click

from bench import links, showing
from bench.lines import emulator, model, run
from bench.peers import systems
from bench.propagation import command, workload
from bench.propagation import run as propagation_run
from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_cli.console.output import printing

LINES = ("80ms,256kbit", "600ms,256kbit", "600ms,256kbit,1%")


@click.command()
@click.option("--sites", type=click.IntRange(1, 100), default=10, show_default=True, help="The number of sites.")
@click.option(
    "--servers", type=click.IntRange(1, limits.SERVERS), default=100, show_default=True,
    help="The number of servers at all sites together.",
)  # fmt: skip
@click.option(
    "--line",
    "texts",
    multiple=True,
    default=LINES,
    show_default=True,
    help=(
        "A round-trip time, optionally with a bandwidth and a packet loss. Repeat the option to measure several links."
    ),
)
@click.option("--document-size", type=command.Size(), default="1KiB", show_default=True)
@click.option("--change", type=click.Choice(workload.CHANGES), default="small", show_default=True)
@click.option(
    "--revisions", type=click.IntRange(1, 90), default=5, show_default=True,
    help="The number of revisions for each system and link.",
)  # fmt: skip
@click.option(
    "--only", "parts", type=click.Choice(run.PARTS), multiple=True,
    help="Measure only this part. Repeat the option for more parts.",
)  # fmt: skip
@click.option(
    "--peers", default="none", show_default=True,
    help=f"The systems to compare with: none, all, or some of {', '.join(systems.LINE_PEERS)}.",
)  # fmt: skip
@click.option(
    "--dir", "directory", type=click.Path(path_type=pathlib.Path, exists=True, file_okay=False),
    help="The directory for temporary stores and caches (default: the system's temporary directory).",
)  # fmt: skip
@printing.output_option("table", "json")
def lines(form: str, texts: tuple[str, ...], peers: str, **options: Any) -> int:  # noqa: ANN401 click has checked them
    """Measure a change, a reconnection and the idle traffic over slow network links to the sites.

    The links are emulated in a private network namespace, so this command must run as root. Tiercast, etcd and
    NATS run with mutual TLS, and their agents verify and store each revision. The other systems do neither.
    """
    settings = run.Settings(
        sites=options["sites"],
        servers=options["servers"],
        document_bytes=options["document_size"],
        change=options["change"],
        revisions=options["revisions"],
        lines=[model.parse(text) for text in texts],
        parts=options["parts"] or run.PARTS,
        directory=options["directory"],
    )
    chosen = propagation_run.systems_of(peers, systems.LINE_PEERS)
    links.Tree(sites=settings.sites, servers=settings.servers, tls=True, directory=settings.directory).check()
    enter_private_network()
    return showing.run(showing.Showing(form, settings.directory), run.run(settings, chosen))


def enter_private_network() -> None:
    """Move this process to a new network namespace, so that the machine's own routes stay unchanged. Raises
    `UsageError` if that is not possible.
    """
    hint = "run the command as root, on a machine that has iproute2 and TUN devices"
    if shutil.which("ip") is None:
        raise errors.UsageError("cannot emulate slow links: the `ip` command is not installed", hint=hint)
    if not os.access(emulator.TUN, os.R_OK | os.W_OK):
        raise errors.UsageError(f"cannot emulate slow links: {emulator.TUN} is not accessible", hint=hint)
    try:
        os.unshare(os.CLONE_NEWNET)
    except OSError as problem:
        raise errors.UsageError(f"cannot create a private network: {redaction.reason(problem)}", hint=hint) from None
