"""`tiercast bench branch`: measures the memory of a branch of one server, with one idle program and with ten.

The branch runs a release archive from an installation of its own, with the launcher. It therefore shares Tiercast's
files with no other process, as on a real machine. Memory is the proportional set size (PSS) of all its processes but
the programs.
"""

import json
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator

import click

from bench import footprint, measures, showing
from bench.chain import branches, counters, servers
from bench.demo import cluster, observe, story
from tiercast_cli.console.output import printing

BENCH = "branch"
(BRANCH,) = branches.places(1)
MANY = 10


@click.command()
@click.argument("archive", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@printing.output_option("table", "json")
def branch(form: str, archive: pathlib.Path) -> int:
    """Measure the memory of a branch of one server that runs the release ARCHIVE, with one idle program and
    with ten.
    """
    return showing.drain(showing.Showing(form, None), measure(archive, footprint.EXITED_S))


def measure(archive: pathlib.Path, settle_s: float) -> Iterator[measures.Measure]:
    """Yield the figures, which are each taken `settle_s` after a change. Raises `UnseenError` on a failure."""
    with cluster.World({place.name: place for place in (branches.HEAD_OFFICE, BRANCH)}) as world:
        showing.progress("installing the release")
        command = _install(archive, world)
        servers.start_first_server(world, branches.HEAD_OFFICE)
        servers.join(world, branches.HEAD_OFFICE, BRANCH)
        options = ["--dir", str(world.directory(BRANCH.name)), "--local-address", BRANCH.address]
        world.launch(BRANCH.name, [command, "server", "run", *options])
        one, many = (_memory_bytes(world, programs, settle_s) for programs in (1, MANY))
    figures = {
        "one_program_bytes": one,
        "ten_programs_bytes": many,
        "further_program_bytes": (many - one) // (MANY - 1),
    }
    for name, value in figures.items():
        yield measures.Measure(bench=BENCH, case="A branch of one server", figure=name, value=value)


def _install(archive: pathlib.Path, world: cluster.World) -> str:
    """Install the release, and return the path of its `tiercast` command."""
    prefix = world.root / "installation"
    options = ["--prefix", str(prefix), "--dir", str(world.directory(BRANCH.name))]
    words = [sys.executable, "-I", str(archive), *options]
    result = subprocess.run(words, capture_output=True, text=True, check=False)
    if result.returncode:
        raise observe.UnseenError(f"{archive} could not be installed: {result.stderr.strip()}")
    return str(prefix / "bin" / "tiercast")


def _memory_bytes(world: cluster.World, programs: int, settle_s: float) -> int:
    """Let the branch run this many programs, and return the memory of its other processes."""
    showing.progress(f"idle programs: {programs}")
    program = {"type": "process", "params": {"command": branches.PROGRAM}}
    roles = {f"idle{number}": program for number in range(programs)}
    site = {"servers": {BRANCH.name: {"address": BRANCH.address, "roles": list(roles)}}}
    path = world.root / "branch.json"
    document = {"schema": "tiercast/2", "sites": {BRANCH.site: site}, "roles": roles}
    path.write_text(json.dumps(document), encoding="utf-8")
    story.good(world.run("apply", str(path), "--yes", "--wait", "all", "--timeout", story.WAIT))
    time.sleep(settle_s)
    (launcher,) = world.helpers
    pids = counters.descendants(launcher.pid)
    own = [pid for pid in pids if not _is_program(pid)]
    if (running := len(pids) - len(own)) != programs:
        raise observe.UnseenError(f"the branch runs {running} programs instead of {programs}")
    return sum(map(counters.memory_bytes, own))


def _is_program(pid: int) -> bool:
    return pathlib.Path(f"/proc/{pid}/comm").read_text(encoding="utf-8").strip() == branches.PROGRAM[0]
