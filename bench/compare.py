"""`tiercast bench compare`: finds figures that are worse than a saved result by more than a margin."""

import math
import sys
from collections.abc import Sequence
from typing import BinaryIO

import click

from bench import measures, saved
from tiercast import errors
from tiercast_cli.console.output import printing

WORSE = 1
HEAD = ("case", "figure", "was", "is", "ratio", "verdict")


@click.command()
@click.argument("saved_file", metavar="SAVED", type=click.File("rb"))
@click.argument("new", type=click.File("rb"), default="-")
@click.option(
    "--margin",
    type=click.FloatRange(0.0, 10.0),
    default=0.3,
    show_default=True,
    help="Tolerate a regression up to this fraction; 0.3 means 30% worse.",
)
def compare(saved_file: BinaryIO, new: BinaryIO, margin: float) -> int:
    """Compare the result NEW (or standard input) with the result SAVED.

    The exit code is 1 if a figure is worse by more than the margin. If a figure was measured on a machine under
    load, only CPU time and bytes are compared.
    """
    before = saved.opened(saved_file, "the saved result", "the saved result")
    after = saved.opened(new, "the new result", "the new result")
    for words in (*before.partial, *after.partial):
        sys.stderr.write(f"{words}; comparing the figures that it contains\n")
    if _describe_machine(before) != _describe_machine(after):
        sys.stderr.write(
            f"the results are from different machines: {_describe_machine(before)}; {_describe_machine(after)}\n"
        )
    previous, current = _by_key(before), _by_key(after)
    shared = [key for key in previous if key in current]
    if not shared:
        raise errors.UsageError(
            f"the files have no figures in common ({len(current)} new, {len(previous)} saved)",
            hint="run the benchmark with the same options as for the saved result",
        )
    comparisons = [_compare_figure(previous[key], current[key], margin) for key in shared]
    print("\n".join(printing.table(HEAD, comparisons)))
    worse = sum(row[-1] == "worse" for row in comparisons)
    sys.stderr.write(f"{worse} of {len(comparisons)} figures worse by more than {margin:.0%}\n")
    return WORSE if worse else 0


def _describe_machine(result: saved.Saved) -> str:
    where = result.where
    return "unknown machine" if where is None else f"{where.machine}, {where.cores} cores, Python {where.python}"


def _by_key(result: saved.Saved) -> dict[tuple[str, str, str], measures.Measure]:
    return {measure.key: measure for measure in measures.comparable(result.figures, result.revisions)}


def _compare_figure(previous: measures.Measure, now: measures.Measure, margin: float) -> Sequence[str]:
    from_nothing = math.inf if now.value else 1.0
    ratio = now.value / previous.value if previous.value else from_nothing
    if now.timed and (previous.loaded or now.loaded):
        verdict = "loaded"
    elif ratio > 1 + margin:
        verdict = "worse"
    else:
        verdict = "better" if ratio < 1 / (1 + margin) else "same"
    return (
        previous.case,
        previous.figure,
        f"{previous.value:.4g}",
        f"{now.value:.4g}",
        f"{ratio:.2f}",
        verdict,
    )
