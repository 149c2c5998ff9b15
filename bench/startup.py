"""`tiercast bench startup`: measures the most frequent commands of an installation, from their start to their exit.

The commands talk to a development server. If there is a baseline, the two installations take turns, so that a change
in the machine's speed affects both alike.
"""

import resource
import statistics
import subprocess
import time
from collections.abc import Iterator, Sequence

import click

from bench import measures, showing
from bench.demo import observe
from bench.propagation import cpu_load
from tiercast import testing
from tiercast_cli.console.output import printing

CASES = {"kv put": ("kv", "put", "greeting", "hello"), "kv get": ("kv", "get", "greeting"), "status": ("status",)}
_COMMAND = click.Path(exists=True, dir_okay=False, executable=True, resolve_path=True)


@click.command()
@click.argument("command", type=_COMMAND)
@click.option("--baseline", type=_COMMAND, help="Compare with this `tiercast` command, such as an earlier release.")
@click.option("--runs", type=click.IntRange(1, 1000), default=40, show_default=True, help="How often each case runs.")
@printing.output_option("table", "json")
def startup(form: str, command: str, baseline: str | None, runs: int) -> int:
    """Measure `kv put`, `kv get` and `status` of the `tiercast` command at the path COMMAND."""
    return showing.drain(showing.Showing(form, None), measure(command, baseline, runs))


def measure(command: str, baseline: str | None, runs: int) -> Iterator[measures.Measure]:
    """Yield the median times of each case. Raises `UnseenError` if a command fails."""
    programs = [command, baseline] if baseline else [command]
    with testing.server():
        for case, words in CASES.items():
            showing.progress(case)
            load = cpu_load.Watch()
            # The first turn fills the page cache, and is not counted.
            turns = [[_run([program, *words]) for program in programs] for _ in range(runs + 1)][1:]
            foreign = round(load.foreign_excluding_children(), 3)
            for position, name in enumerate(("elapsed", "cpu")):
                own, *other = (statistics.median(run[position] for run in each) for each in zip(*turns, strict=True))
                figures = {f"{name}_ms": own}
                if other:
                    figures |= {f"baseline_{name}_ms": other[0], f"{name}_ratio": own / other[0]}
                for figure, value in figures.items():
                    yield measures.Measure(bench="startup", case=case, figure=figure, value=value, foreign=foreign)


def _run(words: Sequence[str]) -> tuple[float, float]:
    """Return the elapsed time and the CPU time of a command in milliseconds."""
    used_s, began = _children_cpu_s(), time.perf_counter()
    result = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    elapsed_s = time.perf_counter() - began
    if result.returncode:
        raise observe.UnseenError(f"`{' '.join(words)}` exited with code {result.returncode}: {result.stderr.strip()}")
    return elapsed_s * 1000, (_children_cpu_s() - used_s) * 1000


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
