"""Runs the contract tests that stock pysyncobj is expected to fail, which shows that those tests can detect a fault."""

import pathlib

from tests.soak import marked_tests, rounds


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    cases, status = marked_tests.run("contracts", seed, base)
    unexpected = [case.attrib["name"] for case in cases if case.find("skipped[@type='pytest.xfail']") is None]
    violations = [f"{name} did not fail as expected" for name in unexpected]
    if status and not violations:
        violations.append(f"pytest exited with code {status}")
    return rounds.Round(seed, 0.0, {"expected failures": len(cases) - len(unexpected)}, tuple(violations))


SUITE = rounds.Suite("the faults of stock pysyncobj that the store's contract tests must detect", play)
