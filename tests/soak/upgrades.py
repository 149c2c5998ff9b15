"""A running system of each release is upgraded and taken back, and the data and the sessions of each release are replayed."""

import pathlib
import random
import subprocess
import sys

from tests.released import check, downgrade, releases, rolling
from tests.soak import rounds
from tests.support import released_program

NEW = str(pathlib.Path(sys.executable).with_name("tiercast"))


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Every seed covers all releases. Two consecutive seeds cover both whole restarts and `server refresh` for each."""
    chance, counts, failures = random.Random(seed), {}, []
    for index, release in enumerate(releases.ALL):
        old = str(released_program.install(base / release.version, release.commit))
        order = chance.sample(rolling.ORDER, len(rolling.ORDER))
        found = rolling.play({"old": old, "new": NEW}, order, adopt=(seed + index) % 2 == 0, back=True)
        found += downgrade.play(old, NEW, chance.choice(downgrade.ORDERS).split(","))
        counts[f"servers replaced, from {release} and back"] = 2 * (len(order) + len(downgrade.PLACES))
        failures += [f"{release}: {failure}" for failure in found]
    return rounds.Round(seed, 0.0, counts, tuple(failures))


def replay(seed: int, _base: pathlib.Path) -> rounds.Round:
    """Open every fixture, and replay both sessions of every release."""
    runs = [("check", NEW, name) for name in sorted(check.fixtures())]
    runs += [
        ("session", NEW, release.version, *more) for release in releases.ALL for more in ((), ("--states",))
    ]
    failures = []
    for module, *words in runs:
        command = [sys.executable, "-m", f"tests.released.{module}", *words]
        ran = subprocess.run(command, cwd=released_program.ROOT, capture_output=True, text=True, check=False)
        failures += (
            [f"{module} {' '.join(words[1:])}: {(ran.stdout + ran.stderr)[-1000:]}"] if ran.returncode else []
        )
    return rounds.Round(seed, 0.0, {"fixtures and sessions": len(runs)}, tuple(failures))


SUITE = rounds.Suite("a running system goes to this version and back, server by server", play)
RELEASES = rounds.Suite("the stored data and the recorded sessions of every release", replay)
