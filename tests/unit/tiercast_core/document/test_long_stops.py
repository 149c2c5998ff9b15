"""The plan announces the wait for a program with a long stop timeout."""

import pytest

from tests.support import builders
from tiercast_core.document import expansion
from tiercast_core.document.changes import diff, stop_warnings
from tiercast_core.host import role_types


def with_worker(**params):
    plain = builders.written(builders.document())
    plain["roles"]["worker"] = {"type": "process", "params": {"command": ["work"], **params}}
    plain["structure"]["north"]["n1"].append("worker")
    return expansion.expand(builders.document(**plain))


@pytest.mark.parametrize(
    ("timeout", "change", "warns"),
    [("26m", {"nice": 1}, True), ("26m", {"drift": "repair"}, False), ("40s", {"stop": {"timeout": "26m"}}, False)],
)  # fmt: skip
def test_the_plan_warns_if_a_change_stops_a_program_that_runs_with_a_long_timeout(timeout, change, warns):
    params = {"stop": {"timeout": timeout}}
    old, new = with_worker(**params), with_worker(**params | change)
    found = list(stop_warnings.long_timeout_warnings(old, diff.compare_expanded(old, new, role_types.load())))
    assert [("26m" in text, "worker" in text) for text in found] == [(True, True)] * warns
