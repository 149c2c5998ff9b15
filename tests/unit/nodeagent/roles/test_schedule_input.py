"""A schedule means what it seems to say, or validation explains the difference."""

import datetime as dt

import pytest

from nodeagent.roles.jobs import schedule


@pytest.mark.parametrize(
    ("days", "expected"),
    [("SAT-SUN", {6, 7}), ("mon-sun", set(range(1, 8))), ("TUE,5-0", {2, 5, 6, 7}), ("SUN-SUN", {7})],
)
def test_a_range_of_weekdays_can_end_on_sunday(days, expected):
    times, wall, found = schedule.Schedule(f"0 2 * * {days}"), 0.0, set()
    schedule.check(times.expression)
    for _ in range(7):
        wall = times.next_after(wall)
        found.add(dt.datetime.fromtimestamp(wall, dt.UTC).isoweekday())
    assert found == expected


@pytest.mark.parametrize(
    ("expression", "replacement"),
    [
        ("0 22-2 * * *", "22-23,0-2"),
        ("0 2 * * FRI-MON", "FRI-SUN,MON"),
        ("0 2 * * 5-2", "5-7,1-2"),
        ("0 2 * NOV-FEB *", "NOV-DEC,JAN-FEB"),
    ],
)
def test_a_range_that_wraps_around_is_explained(expression, replacement):
    with pytest.raises(ValueError, match=f"wraps around.*write {replacement}$"):
        schedule.check(expression)


@pytest.mark.parametrize(
    "expression",
    [
        "*/45 * * * *",
        "*/90 * * * *",
        "0 */48 * * *",
        "0 2 */14 * *",
        "* 2 * * *",
        "* */2 * * *",
        "0 2 1-7 * MON",
    ],
)
def test_a_misleading_schedule_causes_a_warning(expression):
    schedule.check(expression)
    assert len(list(schedule.find_warnings(expression))) == 1


@pytest.mark.parametrize(
    "expression",
    [
        "*/5 * * * *",
        "* * * * *",
        "* 9-17 * * 1-5",
        "0 */24 * * *",
        "0 9-17/5 * * *",
        "0 0 1 */3 *",
        "@weekly",
    ],
)
def test_a_plain_schedule_causes_no_warning(expression):
    assert not list(schedule.find_warnings(expression))
