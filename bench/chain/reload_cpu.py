"""`tiercast bench reload`: measures a branch's CPU time for a change that reloads its program.

Each installation runs a head office and a branch of its own. The installations take turns, so that a change in the
machine's speed affects all of them alike.
"""

import contextlib
import statistics
import time
from collections.abc import Iterator, Sequence

import click
import msgspec

from bench import measures, showing
from bench.chain import branches, counters, servers, tiercast_branches
from bench.demo import addresses, cluster, story
from tiercast_cli.console.output import printing

BENCH = "reload"
ROUND = 5
"""The changes in one turn. The kernel counts the CPU time of exited commands in ticks, which exceed a single reload."""


@click.command()
@click.option(
    "--baseline",
    "baselines",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    multiple=True,
    help="Compare with this `tiercast` command, such as an earlier release. Repeat the option for several.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    default=8,
    show_default=True,
    help=f"How often each installation makes {ROUND} changes.",
)
@printing.output_option("table", "json")
def reload(form: str, baselines: Sequence[str], rounds: int) -> int:
    """Measure a branch's CPU time for a change of a file that its program reloads."""
    return showing.drain(showing.Showing(form, None), measure(baselines, rounds))


def measure(baselines: Sequence[str], rounds: int) -> Iterator[measures.Measure]:
    """Yield the mean CPU time of each installation. Raises `UnseenError` on a failure."""
    with contextlib.ExitStack() as stack:
        systems = [_System(stack, number, program) for number, program in enumerate(("", *baselines), 1)]
        showing.progress("reloading")
        turns = [[system.reload_s() for system in systems] for _ in range(rounds)]
        own_s, *others_s = map(statistics.fmean, zip(*turns, strict=True))
        versions = [system.version for system in systems[1:]]
    yield measures.Measure(bench=BENCH, case="A reload", figure="branch_cpu_us", value=round(own_s * 1e6))
    for version, other_s in zip(versions, others_s, strict=True):
        for name, value in (("baseline_branch_cpu_us", round(other_s * 1e6)), ("cpu_ratio", own_s / other_s)):
            yield measures.Measure(bench=BENCH, case=f"A reload, against {version}", figure=name, value=value)


class _System:
    """A head office and one branch, which runs the program of `bench chain --branches`."""

    def __init__(self, stack: contextlib.ExitStack, number: int, program: str) -> None:
        central = msgspec.structs.replace(branches.HEAD_OFFICE, address=f"127.0.36.{number}")
        self._branch = addresses.ServerAddress("b1-a", "b1", f"127.0.40.{number}")
        places = {place.name: place for place in (central, self._branch)}
        self._world = world = stack.enter_context(cluster.World(places, program=program))
        self._tax, self.version = 0, story.good(world.run("--version")).out.splitlines()[0]
        showing.progress(f"starting {self.version}")
        servers.start_first_server(world, central)
        release = world.root / branches.RELEASE_FILE
        release.write_bytes(b"shop")
        story.good(world.run("artifact", "put", str(release), "--name", "shop/0"))
        servers.join(world, central, self._branch)
        world.start(self._branch.name)
        self._has_applied = False  # a release that does not require it would run it as a command
        self._has_applied = self._change().code != 0
        for _ in range(2):  # the first reload loads modules
            story.good(self._change())

    def reload_s(self) -> float:
        """Make a round of changes, and return the branch's CPU time for one of them."""
        before = self._cpu_s()
        for _ in range(ROUND):
            story.good(self._change())
        time.sleep(servers.SETTLE_S)
        return counters.growth(before, self._cpu_s()) / ROUND

    def _cpu_s(self) -> counters.Counts:
        return counters.cpu_s(counters.descendants(self._world.shells[self._branch.name].pid))

    def _change(self) -> cluster.Ran:
        self._tax += 1
        path, wanted = self._world.root / "chain.json", branches.DesiredState(first_tax=self._tax)
        text = tiercast_branches.document([self._branch], wanted, has_applied=self._has_applied)
        path.write_text(text, encoding="utf-8")
        return self._world.run("apply", str(path), "--yes", "--keep", "0", "--wait", "all", "--timeout", story.WAIT)
