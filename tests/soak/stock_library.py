"""Runs the contract tests that stock pysyncobj is expected to fail, which shows that those tests can detect a fault."""

import pathlib
import subprocess
import sys
from xml.etree import ElementTree as ET

from tests.soak import rounds

CONTRACTS = pathlib.Path(__file__).parents[1] / "contracts"


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    report = base / "report.xml"
    options = ["--soak", "-m", "soak", f"--seed={seed}", f"--basetemp={base / 'tmp'}", f"--junitxml={report}"]
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *options, CONTRACTS], capture_output=True, check=False
    )
    cases = list(ET.parse(report).iter("testcase"))
    unexpected = [case.attrib["name"] for case in cases if case.find("skipped[@type='pytest.xfail']") is None]
    violations = [f"{name} did not fail as expected" for name in unexpected]
    if ended.returncode and not violations:
        violations.append(f"pytest exited with code {ended.returncode}")
    return rounds.Round(seed, 0.0, {"expected failures": len(cases) - len(unexpected)}, tuple(violations))


SUITE = rounds.Suite("the faults of stock pysyncobj that the store's contract tests must detect", play)
