"""A running system of the released version is upgraded server by server, in another order each time, and taken back."""

import pathlib
import random
import sys

from tests.released import releases, rolling
from tests.soak import rounds
from tests.support import released_program


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Any four consecutive seeds cover both releases, each with whole servers restarted and with `server refresh`."""
    order = list(rolling.ORDER)
    random.Random(seed).shuffle(order)
    release = releases.ALL[seed // 2 % len(releases.ALL)]
    programs = {
        "old": str(released_program.install(base, release.commit)),
        "new": str(pathlib.Path(sys.executable).with_name("tiercast")),
    }
    failures = rolling.play(programs, order, adopt=seed % 2 == 0, back=True)
    return rounds.Round(
        seed, 0.0, {f"servers replaced, from {release} and back": 2 * len(order)}, tuple(failures)
    )


SUITE = rounds.Suite("a running system goes to this version and back, server by server", play)
