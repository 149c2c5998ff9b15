"""`tiercast bench convergence`: measures the time from `apply` to the last ready role, with real processes.

It uses the demo's system: two sites of three servers over mutual TLS. Every revision changes a greeting on each
server, without turns. In the runs with faults, either one server agent or all processes of one server are killed
during the apply and restarted immediately. The reported time is the coordinator's own measurement, from the activation
to the last ack.
"""

import json
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

import click

from bench import measures, showing
from bench.demo import addresses, cluster, engine, observe, output, preflight, steps, story
from bench.propagation import cpu_load, running_system
from tiercast_cli.console.output import printing

BEFORE_S = 1.0  # time to measure the load by other programs, before this benchmark's own load hides it
FIGURES = ("p50_ms", "p99_ms")
_GREETING = "greeting: "


class _Progress(output.Show):
    """Prints the demo's messages to stderr, because stdout has the data."""

    def print_line(self, line: str = "") -> None:
        sys.stderr.write(line + "\n")


@click.command()
@click.option(
    "--revisions",
    type=click.IntRange(1, 200),
    default=20,
    show_default=True,
    help="The number of revisions to measure, with and without faults.",
)
@click.option("--faults/--no-faults", default=True, show_default=True)
@printing.output_option("table", "json")
def convergence(form: str, revisions: int, faults: bool) -> int:
    """Apply revisions to six servers, and report the median and 99th percentile of the time until all of them run
    each revision.
    """
    preflight.check(engine.Kind.RAFT)
    reporter = showing.Showing(form, None, wanted=len(FIGURES) * (1 + faults))
    return showing.drain(reporter, _measure(revisions, faults=faults))


def _measure(revisions: int, *, faults: bool) -> Iterator[measures.Measure]:
    """Measure the convergence times without faults and then, if `faults` is set, with faults. Yield the median and
    the 99th percentile of each series.
    """
    watch = cpu_load.Watch()
    time.sleep(BEFORE_S)
    foreign = round(watch.foreign(running_system.Stand()), 3)
    with cluster.World() as world:
        demo = story.Story(world, _Progress())
        for step in (steps.begin, steps.join, steps.example):
            step(demo)
        for disturbed in (False, True) if faults else (False,):
            took = [_apply_revision(demo, number, disturbed=disturbed) for number in range(revisions)]
            yield from _figures(took, "disturbed" if disturbed else "undisturbed", foreign)


def _figures(took: Sequence[float], kind: str, foreign: float) -> list[measures.Measure]:
    case = f"{len(addresses.PLACES)} servers, {len(took)} revisions, {kind}"
    ranked = sorted(took)
    values = (statistics.median(took), ranked[min(len(ranked) - 1, len(ranked) * 99 // 100)])
    return [
        measures.Measure(bench="convergence", case=case, figure=name, value=round(value, 1), foreign=foreign)
        for name, value in zip(FIGURES, values, strict=True)
    ]


def _apply_revision(demo: story.Story, number: int, *, disturbed: bool) -> float:
    """Apply one revision, and return its convergence time in milliseconds. Raises `UnseenError` if it does not
    converge.
    """
    kind = "b" if disturbed else "a"
    path = demo.world.root / f"round-{kind}{number}.yaml"
    path.write_text(
        _change_greetings(addresses.document().read_text(encoding="utf-8"), f"{kind}{number}"),
        encoding="utf-8",
    )
    words = ("apply", str(path), "--yes", "--keep", "0", "--wait", "all", "--timeout", story.WAIT)
    begun = demo.world.begin(*words)
    if disturbed:
        _disturb(demo.world, number)
    story.converged(demo.world.ended(begun, words, 0.0))
    return _converged_ms(demo.run("status", "-o", "json").out)


def _change_greetings(text: str, mark: str) -> str:
    """Return the document with `mark` added to every greeting, so that the revision changes a role on each server."""
    return text.replace(_GREETING, f"{_GREETING}{mark} ")


def _disturb(world: cluster.World, number: int) -> None:
    """Crash one server and restart it. In even rounds only the server agent is killed, and in odd rounds all of the
    server's processes are killed. The first server is never chosen, because it runs the store and the API.
    """
    others = [name for name in addresses.PLACES if name != addresses.FIRST.name]
    name = others[number % len(others)]
    if number % 2:
        world.cut_power([name])
    else:
        shell = world.shells.pop(name)
        shell.kill()
        shell.wait()
    world.start(name)


def _converged_ms(text: str) -> float:
    """Extract the convergence time in milliseconds from the output of `status -o json`. Raises `UnseenError` if the
    output has none.
    """
    data: dict[str, Any] = json.loads(text)
    after = data.get("rollout", {}).get("converged_after_ms")
    if after is None:
        raise observe.UnseenError(f"`tiercast status` did not report a convergence time: {text[:200]!r}")
    return float(after)
