"""A running system of the previous release is upgraded and taken back."""

import pathlib
import random

from tests.released import downgrade, releases, rolling
from tests.soak import rounds
from tests.support import installation, released_program


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Two consecutive seeds cover both whole restarts and `server refresh`."""
    rng, new = random.Random(seed), str(installation.command())
    old = str(released_program.install(base, releases.PREVIOUS.commit))
    order = rng.sample(rolling.ORDER, len(rolling.ORDER))
    failures = rolling.play({"old": old, "new": new}, order, adopt=seed % 2 == 0, back=True)
    failures += downgrade.play(old, new, rng.choice(downgrade.ORDERS).split(","))
    counts = {"servers replaced": 2 * (len(order) + len(downgrade.PLACES))}
    return rounds.Round(seed, 0.0, counts, tuple(failures))


SUITE = rounds.Suite("a running system goes to this version and back, server by server", play)
