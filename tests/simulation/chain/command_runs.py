"""Runs the simulation's command for a test, and checks the outcomes."""

import json
import pathlib
import subprocess
import sys

import pytest

ROOT = pathlib.Path(__file__).parents[3]
STORIES = ROOT / "tests/simulation/chain/stories"
KNOWN = ROOT / "tests/simulation/chain/known"


def simulate(*arguments, python=(sys.executable,)):
    """Run the simulation in an interpreter of its own, because it replaces the clock and the sockets."""
    command = [*python, "-m", "tests.simulation.chain", "--json", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def broken(outcomes):
    return [f"{one['name']}: {one['problem']}\n{one['scenario']}" for one in outcomes if one["promise"]]


def expect_kept(outcomes):
    if problems := broken(outcomes):
        pytest.fail("\n\n".join(problems), pytrace=False)


def expect_found(outcomes, bugs):
    assert [one["name"] for one in outcomes] == list(bugs)
    assert [(one["name"], one["problem"]) for one in outcomes if one["promise"] in {"", "error"}] == []
