"""Seeds of the simulation of a chain, which checks the promises under generated actions and faults."""

import pathlib
import time

from tests.simulation import test_chain
from tests.soak import rounds

SEEDS = 40  # in one round


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    begun = time.monotonic()
    outcomes = test_chain.simulate(f"{seed * SEEDS}-{(seed + 1) * SEEDS - 1}", "--shrink")
    counts = {
        "seeds": len(outcomes),
        "simulated hours": sum(one["simulated_s"] for one in outcomes) / 3600,
        rounds.CPU_S: sum(one["cpu_s"] for one in outcomes),
    }
    return rounds.Round(seed, round(time.monotonic() - begun, 1), counts, tuple(test_chain.broken(outcomes)))


SUITE = rounds.Suite(f"the simulation of a chain, {SEEDS} seeds a round", play)
