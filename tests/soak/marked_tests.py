"""Runs the tests of a folder that are marked `soak`, because they search at random."""

import functools
import pathlib
import subprocess
import sys
from xml.etree import ElementTree as ET

from tests.soak import rounds

TESTS = pathlib.Path(__file__).parents[1]


def run(folder: str, seed: int, base: pathlib.Path) -> tuple[list[ET.Element], int]:
    """Return the test cases of pytest's report, which stays in `base`, and pytest's exit code."""
    report = base / "report.xml"
    options = ["--soak", "-m", "soak", f"--seed={seed}", f"--basetemp={base / 'tmp'}", f"--junitxml={report}"]
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *options, TESTS / folder], capture_output=True, check=False
    )
    return list(ET.parse(report).iter("testcase")), ended.returncode


def play(folder: str, seed: int, base: pathlib.Path) -> rounds.Round:
    cases, status = run(folder, seed, base)
    violations = [
        f"{case.attrib['classname']}.{case.attrib['name']}: {problem.get('message')}"
        for case in cases
        for problem in case
        if problem.tag in {"failure", "error"}
    ]
    if status and not violations:
        violations.append(f"pytest exited with code {status}")
    skipped = sum(case.find("skipped") is not None for case in cases)
    return rounds.Round(seed, 0.0, {"tests": len(cases) - skipped, "skipped": skipped}, tuple(violations))


SIMULATIONS = rounds.Suite(
    "longer sweeps of the simulations of single components", functools.partial(play, "simulation")
)
SETTINGS = rounds.Suite(
    "random models and settings files, with pydantic and msgspec as the oracles",
    functools.partial(play, "properties/test_settings_types.py"),
)
