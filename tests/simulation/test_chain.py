"""The promises hold in the simulation of a chain, and the simulation is able to show when they do not."""

import json
import pathlib
import subprocess
import sys

import pytest

ROOT = pathlib.Path(__file__).parents[2]
STORIES = ROOT / "tests/simulation/chain/stories"


def simulate(*arguments):
    """Run the simulation in an interpreter of its own, because it replaces the clock and the sockets."""
    command = [sys.executable, "-m", "tests.simulation.chain", "--json", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def expect_kept(outcomes):
    broken = [f"{one['name']}: {one['problem']}\n{one['scenario']}" for one in outcomes if one["promise"]]
    if broken:
        pytest.fail("\n\n".join(broken), pytrace=False)


def test_the_promises_hold_and_a_seed_always_gives_the_same_story():
    first, second, again = outcomes = simulate(16, 17, 16)
    expect_kept(outcomes)
    assert first["digest"] == again["digest"] != second["digest"]


def test_the_promises_hold_in_the_stories():
    expect_kept(simulate(*sorted(STORIES.iterdir())))
