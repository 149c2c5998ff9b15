"""`tiercast bench compare`: finds figures that are worse than a saved result by more than a margin."""

import math
import sys
from collections.abc import Sequence
from typing import BinaryIO

import click

from bench import measures, saved
from coordinator import errors
from coordinator.cli.output import printing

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
    help="Tolerate a regression up to this margin.",
)
def compare(saved_file: BinaryIO, new: BinaryIO, margin: float) -> int:
    """Compare the result NEW (or standard input) with the result SAVED.

    The exit code is 1 if a figure is worse by more than the margin. If a figure was measured on a machine under
    load, only CPU time and bytes are compared.
    """
    before = saved.opened(saved_file, "the saved one", "the saved one")
    after = saved.opened(new, "the new one", "the new one")
    for words in (*before.partial, *after.partial):
        sys.stderr.write(f"{words}; comparing the figures that it contains\n")
    if _place(before) != _place(after):
        sys.stderr.write(f"the results are from different machines: {_place(before)}; {_place(after)}\n")
    was, now = _by_key(before), _by_key(after)
    shared = [key for key in was if key in now]
    if not shared:
        raise errors.UsageError(
            f"the files have no figures in common ({len(now)} new, {len(was)} saved)",
            hint="run the benchmark with the same options as for the saved result",
        )
    judged = [_judged(was[key], now[key], margin) for key in shared]
    print("\n".join(printing.table(HEAD, judged)))
    worse = sum(row[-1] == "worse" for row in judged)
    sys.stderr.write(f"{worse} of {len(judged)} figures worse by more than {margin:.0%}\n")
    return WORSE if worse else 0


def _place(result: saved.Saved) -> str:
    where = result.where
    return "not said" if where is None else f"{where.machine}, {where.cores} cores, Python {where.python}"


def _by_key(result: saved.Saved) -> dict[tuple[str, str, str], measures.Measure]:
    return {measure.key: measure for measure in measures.comparable(result.figures, result.revisions)}


def _judged(was: measures.Measure, now: measures.Measure, margin: float) -> Sequence[str]:
    from_nothing = math.inf if now.value else 1.0
    ratio = now.value / was.value if was.value else from_nothing
    if now.timed and (was.loaded or now.loaded):
        verdict = "loaded"
    elif ratio > 1 + margin:
        verdict = "worse"
    else:
        verdict = "better" if ratio < 1 / (1 + margin) else "same"
    return was.case, was.figure, f"{was.value:.4g}", f"{now.value:.4g}", f"{ratio:.2f}", verdict
