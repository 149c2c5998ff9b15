"""A running system of each release is upgraded and taken back."""

import pathlib
import random

from tests.released import downgrade, releases, rolling
from tests.soak import rounds
from tests.support import installation, released_program


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Every seed covers all releases. Two consecutive seeds cover both whole restarts and `server refresh` for each."""
    rng, counts, failures = random.Random(seed), {}, []
    new = str(installation.command())
    for index, release in enumerate(releases.ALL):
        old = str(released_program.install(base / release.version, release.commit))
        order = rng.sample(rolling.ORDER, len(rolling.ORDER))
        found = rolling.play({"old": old, "new": new}, order, adopt=(seed + index) % 2 == 0, back=True)
        found += downgrade.play(old, new, rng.choice(downgrade.ORDERS).split(","))
        counts[f"servers replaced, from {release} and back"] = 2 * (len(order) + len(downgrade.PLACES))
        failures += [f"{release}: {failure}" for failure in found]
    return rounds.Round(seed, 0.0, counts, tuple(failures))


SUITE = rounds.Suite("a running system goes to this version and back, server by server", play)
