"""Two minutes of the drill for keys, with every fault at least once."""

import json
import subprocess
import sys

import pytest

from tests.drill.keys import faults


@pytest.mark.root
@pytest.mark.programs
@pytest.mark.parametrize(
    ("options", "played"),
    [
        pytest.param(["--short"], faults.FAULTS, id="short", marks=pytest.mark.timeout(3000)),
        pytest.param(
            [],
            faults.FAULTS | faults.PROCEDURES,
            id="with procedures",
            # Its programs never pause, so they would take the CPU time of the other tests.
            marks=[pytest.mark.extended, pytest.mark.alone, pytest.mark.timeout(7200)],
        ),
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
