"""Stories of everyday work in the simulation of a chain. Every failure of such a story needs a fix."""

import pathlib

from tests.simulation.chain import command_runs
from tests.soak import rounds

DAYS = 10


def play(seed: int, _base: pathlib.Path) -> rounds.Round:
    (outcome,) = command_runs.simulate(seed, "--days", DAYS)
    counts = {
        "steps": outcome["steps"],
        rounds.CPU_S: outcome["cpu_s"],
        **outcome["checks"],
        **{f"excused by {limit}": count for limit, count in outcome["exemptions"].items()},
    }
    return rounds.Round(seed, 0.0, counts, tuple(command_runs.broken([outcome])))


SUITE = rounds.Suite(f"{DAYS} ordinary days of two teams in the simulation of a chain", play)
