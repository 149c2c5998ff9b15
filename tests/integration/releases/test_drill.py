"""A short drill with fixed steps: a branch behind NAT loses its line, misses a staged release, and returns."""

import json
import subprocess
import sys

import pytest


@pytest.mark.root
@pytest.mark.programs
def test_the_promises_hold_in_a_short_drill(tmp_path, pytestconfig):
    report = tmp_path / "report.json"
    steps = "line north cut; release all staged; reconnect north"
    command = [sys.executable, "-m", "tests.drill", "--seed", "22", "--replay", steps, "--report", report]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    counts = json.loads(report.read_text())["counts"]
    assert counts["requests"] > counts["failed requests"]
    assert counts["acknowledged writes"] > 0
    assert counts["logins"] > 0


@pytest.mark.root
@pytest.mark.programs
@pytest.mark.extended
@pytest.mark.timeout(900)
def test_running_programs_follow_a_move_of_the_coordinator(pytestconfig):
    command = [sys.executable, "-m", "tests.drill", "--seed", "22", "--replay", "move-coordinator"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
