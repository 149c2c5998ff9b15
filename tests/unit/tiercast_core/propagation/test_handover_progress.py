"""What an operator reads while a switchover compares the positions of the two instances."""

import pytest

from tiercast_core.document import standby
from tiercast_core.propagation.failover import explanations, records, succession
from tiercast_core.propagation.protocol import activity

OLD, NEW = standby.Instance("n1", "redis1"), standby.Instance("n2", "redis2")


@pytest.mark.parametrize(
    ("old", "text"),
    [
        ({"position": -1}, "checking that redis2 on n2 has the last writes of redis1 on n1"),
        ({"position": -1, "detail": "no dump"}, "the position of redis1 on n1 is unknown: no dump"),
        ({"position": -1, "stop_problem": "killed"}, "redis1 on n1 did not stop cleanly (killed)"),
        ({"position": 9}, "redis2 on n2 is at position 7, but redis1 on n1 stopped at 9"),
        ({"position": 7}, ""),
    ],
)
def test_a_position_is_a_problem_only_once_it_has_been_measured(old, text):
    settings = records.Settings(members=(records.Member(OLD, "10.2.0.1"), records.Member(NEW, "10.2.0.2")))
    record = records.Record("group:cache", settings=settings, holder=OLD, successor=NEW, verify=True)
    reports = {
        OLD: activity.InstanceReport("redis1", activity.STOPPED, **old),
        NEW: activity.InstanceReport("redis2", activity.STANDBY, position=7),
    }
    seen = {
        instance: succession.Seen(reported, current=True, electable=True, cut_off=False, lease_left_s=10.0)
        for instance, reported in reports.items()
    }
    assert explanations.wait_reason(record, succession.View(seen), succession.NO_INTENT) == text
