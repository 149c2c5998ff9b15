"""Chooses the simulated worlds of a test run, and prints the events of a failed one.

Law: `--seed N` runs worlds that no other seed runs; without it, every run has the same ones.
"""

from collections.abc import Iterable, Sequence

import pytest

from tests import conftest

APART = 1000
"""Distance between the worlds of successive seeds; more than a run uses."""
SHOWN = 40


def world(seed: int, number: int) -> int:
    """The seed of world `number` under `--seed`."""
    return number if seed == conftest.SEED else seed * APART + number


def sweep(cases: Iterable[object], quick: int) -> list[object]:
    """Return the cases of a test as parameters. Only the first `quick` cases run outside `make soak`."""
    return [pytest.param(case, marks=() if number < quick else pytest.mark.soak) for number, case in enumerate(cases)]


def story(events: Sequence[tuple[float, str]]) -> list[str]:
    """A line for each event, with the simulated second."""
    return [f"{at:9.2f} s  {reported}" for at, reported in events]


def fail(world_: int, problem: AssertionError, events: Sequence[tuple[float, str]], again: str) -> None:
    """Fail the test with the last events, and with the command that runs this world again."""
    lines = [f"world {world_}: {problem}", f"its last events (of {len(events)}):", *story(events[-SHOWN:])]
    pytest.fail("\n".join([*lines, f"play it again: {again}"]), pytrace=False)
