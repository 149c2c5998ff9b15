"""Records the elapsed time and the CPU time of each test, if pytest is run with `--costs=FILE`.

A test's CPU time includes the processes that it has waited for. The servers of a shared fixture therefore count for
the last test that uses them, and the children of a killed process do not count at all.

`python -m tests.support.costs FILE...` prints the most expensive test files of such records.
"""

import collections
import dataclasses
import os
import pathlib
import sys

import pytest

SHOWN_FILES = 20


@dataclasses.dataclass
class Cost:
    tests: int = 0
    elapsed_s: float = 0.0
    cpu_s: float = 0.0

    def add(self, other):
        self.tests += other.tests
        self.elapsed_s += other.elapsed_s
        self.cpu_s += other.cpu_s


def cpu_s():
    """Return the CPU time of this process and of the children that it has waited for."""
    return sum(os.times()[:4])


def table(costs):
    """Return the lines that list the most expensive files and the total, given the cost of each test by its ID."""
    files, total = collections.defaultdict(Cost), Cost()
    for test_id, cost in costs.items():
        files[test_id.partition("::")[0]].add(cost)
        total.add(cost)
    rows = [*sorted(files.items(), key=lambda row: -row[1].cpu_s)[:SHOWN_FILES], ("all files", total)]
    lines = (f"{cost.cpu_s:7.1f} {cost.elapsed_s:9.1f} {cost.tests:6}  {name}" for name, cost in rows)
    return ["  CPU s elapsed s  tests  file", *lines]


def read(paths):
    """Return the cost of each test in the given records."""
    rows = (line.split("\t", 2) for path in paths for line in path.read_text(encoding="utf-8").splitlines())
    return {test_id: Cost(1, float(elapsed), float(cpu)) for elapsed, cpu, test_id in rows}


class Meter:
    """Adds the CPU time to each report, in the process that runs the tests."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logstart(self):
        self._last_s = cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        now_s = cpu_s()
        report.cpu_s, self._last_s = now_s - self._last_s, now_s
        return report


class Record:
    """Collects the reports of all workers. Each line is written at once, so that an interrupted run leaves a record."""

    def __init__(self, path):
        self._path, self._costs = path, collections.defaultdict(lambda: Cost(tests=1))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"")

    def pytest_runtest_logreport(self, report):
        cost = self._costs[report.nodeid]
        cost.add(Cost(0, report.duration, getattr(report, "cpu_s", 0.0)))  # a crashed worker reports none
        if report.when == "teardown":
            with self._path.open("a", encoding="utf-8") as file:
                file.write(f"{cost.elapsed_s:.2f}\t{cost.cpu_s:.2f}\t{report.nodeid}\n")


if __name__ == "__main__":
    print("\n".join(table(read(map(pathlib.Path, sys.argv[1:])))))
