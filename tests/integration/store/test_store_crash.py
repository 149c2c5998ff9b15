"""Tests that a handover that is killed at any disk operation leaves exactly one group: the old or the new.

Each run tests a different sample of the crash points. To test all of them, run `make soak SOAK="store-crash 1"`.
"""

import pathlib
import subprocess
import sys

import pytest

pytestmark = pytest.mark.integration
STEP = 12


@pytest.mark.parametrize("what", ["members", "join"])
def test_a_killed_handover_is_atomic_and_can_be_repeated(tmp_path: pathlib.Path, what: str, seed: int) -> None:
    words = [str(tmp_path), what, str(1 + seed % STEP), str(STEP)]
    argv = [sys.executable, "-m", "tests.support.store_crash", *words]
    ran = subprocess.run(argv, capture_output=True, text=True, timeout=280, check=False)
    lines = ran.stdout.splitlines()
    assert ran.returncode == 0, ran
    assert not [line for line in lines if "violation" in line], ran
    points = int(lines[0].removeprefix("points "))
    assert points > 25, "every act is counted"
    assert lines[-1] == f"done {len(range(1 + seed % STEP, points + 1, STEP))}"
