"""The lines of a plan about offline servers."""

from tests.support import plans
from tiercast_core.document.changes import diff, transition


def test_many_offline_servers_with_the_same_fate_share_one_line():
    new = [transition.AbsentServer(f"b{number:03}", "not enrolled yet") for number in range(97)]
    plan = transition.Plan("allowed", diff.Difference(), absent=(*new, transition.AbsentServer("n1", "will catch up")))
    single, many, _summary = plans.render_plan(plan).splitlines()
    assert single == "offline n1: will catch up"
    assert many == "not installed yet: b000, b001, b002, b003, b004 and 92 more"
    assert plans.render_plan(plan, full=True).count("not installed yet") == 97
