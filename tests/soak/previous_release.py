"""The previous release and this version play the same everyday operations on settings, and may differ only by the
corrections in `tests/released/everyday/accepted.py`.
"""

import pathlib

from tests.released.everyday import compare
from tests.soak import rounds
from tests.support import installation

SEQUENCES = 3


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    seeds = range(seed * SEQUENCES, (seed + 1) * SEQUENCES)
    result = compare.compare(str(installation.command()), seeds, base)
    counts = {"steps": result.steps, "accepted differences": result.corrections.total()}
    return rounds.Round(seed, 0.0, counts, tuple(result.breaks))


SUITE = rounds.Suite("programs and commands get the same results as with the previous release", play)
