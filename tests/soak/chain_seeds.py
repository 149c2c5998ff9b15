"""The search in the simulation of a chain, which checks the promises under generated actions and faults."""

import pathlib

from tests.simulation.chain import command_runs
from tests.soak import rounds

ROUND_CPU_S = 600  # a round forgets what earlier rounds have covered, so it must not be short
SEEDS = 1000  # between the first seeds of two rounds


def play(seed: int, _base: pathlib.Path) -> rounds.Round:
    (progress,) = command_runs.simulate((seed - 1) * SEEDS, "--search", ROUND_CPU_S, "--shrink")
    counts = {
        "chains": progress["chains"],
        "sequences": progress["sequences"],
        "combinations": sum(map(len, progress["coverage"]["tried"].values())),
        rounds.CPU_S: progress["cpu_s"],
        **progress["checks"],
        **{f"excused by {limit}": count for limit, count in progress["exemptions"].items()},
    }
    outcomes = [finding["outcome"] for finding in progress["findings"].values()]
    return rounds.Round(seed, 0.0, counts, tuple(f"{one['problem']}\n{one['scenario']}" for one in outcomes))


SUITE = rounds.Suite(f"the search in the simulation of a chain, {ROUND_CPU_S} s of CPU time a round", play)
