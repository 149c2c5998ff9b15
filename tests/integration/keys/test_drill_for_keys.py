"""Two minutes of the drill for keys, with every fault at least once."""

import json
import subprocess
import sys

import pytest

from tests.drill.keys import faults, wrong_values


@pytest.mark.root
@pytest.mark.programs
@pytest.mark.timeout(3000)
@pytest.mark.parametrize(
    ("options", "played"),
    [
        pytest.param(["--short"], faults.FAULTS, id="short"),
        pytest.param([], faults.FAULTS | faults.PROCEDURES, id="with procedures", marks=pytest.mark.extended),
    ],
)
def test_keys_locks_and_watches_keep_their_guarantees_through_every_fault(tmp_path, pytestconfig, options, played):
    report = tmp_path / "report.json"
    command = [sys.executable, "-m", "tests.drill.keys", "--seed", "1", "--seconds", "120", "--report", report]
    done = subprocess.run(command + options, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    counts = json.loads(report.read_text())["counts"]
    assert counts["faults"] >= len(played)
    assert all(counts[name] for name in ("operations on registers", "holds", "watched changes", "requests to nginx"))
    assert counts["confirmed applies"] >= counts["rejected applies"] > 0
    assert counts["compared histories"] > 10


@pytest.mark.root
@pytest.mark.programs
@pytest.mark.extended
@pytest.mark.timeout(1500)
def test_two_of_three_replicas_serve_through_every_change_of_their_settings(pytestconfig):
    command = [sys.executable, "-m", "tests.drill.keys", "--seed", "1", "--replicas"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert (done.returncode, "a branch without its line" in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.root
@pytest.mark.programs
@pytest.mark.extended
@pytest.mark.timeout(1500)
def test_a_wrong_value_harms_one_site_or_one_replica_and_goes_back_without_any_option(pytestconfig):
    command = [sys.executable, "-m", "tests.drill.keys", "--wrong-values"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    outcome = done.returncode, done.stdout.count("exit code")
    assert outcome == (0, len(wrong_values.CASES)), done.stdout + done.stderr
