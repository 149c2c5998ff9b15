"""The syntax of maintenance windows, and when they are open."""

import datetime as dt
import zoneinfo

import pytest

from tests.support import builders
from tiercast import errors
from tiercast_core.document import maintenance_windows
from tiercast_core.document.reading import repair

BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    ("window", "now", "opens"),
    [
        ("Mon-Thu 22:00-05:00", "2026-01-09 04:59", "Fri 01-09 04:59"),  # Thursday's night
        ("Mon-Thu 22:00-05:00", "2026-01-09 05:00", "Mon 01-12 22:00"),
        ("Mon-Thu 22:00-05:00", "2026-01-12 03:00", "Mon 01-12 22:00"),  # Sunday's night
        ("Sun 02:00-06:00, Wed 23:00-01:00", "2026-01-12 12:00", "Wed 01-14 23:00"),
        ("fri - monday 9:00\u201310:00", "2026-01-13 09:30", "Fri 01-16 09:00"),
        ("Mon,Wed, Sat-Sun 01:00-02:00; 13:00-14:00", "2026-01-12 15:00", "Tue 01-13 13:00"),
        ("Sun 00:00-24:00", "2026-01-11 23:59", "Sun 01-11 23:59"),
        ("Sun 00:00-24:00", "2026-01-12 00:00", "Sun 01-18 00:00"),
        ("Sun 02:30-06:00", "2026-03-28 12:00", "Sun 03-29 03:00"),  # summer time skips the opening
        ("Sun 02:00-03:00", "2026-03-28 12:00", "Sun 04-05 02:00"),  # and here the whole window
    ],
)
def test_a_window_opens_on_its_days(window, now, opens):
    wall = dt.datetime.fromisoformat(now).replace(tzinfo=BERLIN).timestamp()
    assert f"{maintenance_windows.Window.parse(window).next_opening(wall, BERLIN):%a %m-%d %H:%M}" == opens


@pytest.mark.parametrize(
    "window",
    [
        "",
        "Sun",
        "Mo-Do 22:00-05:00",
        "22:00-05:00 Sun",
        "Sun 02:00-02:00",
        "22:00-05:00,",
        "22-05",
        "a" * 10**6,
    ],
    ids=lambda window: window[:20],
)
def test_an_invalid_window_is_rejected_with_an_example(window):
    with pytest.raises(errors.UsageError) as raised:
        maintenance_windows.Window.parse(window)
    assert ":00-" in raised.value.hint


def test_the_periods_of_the_document_may_be_written_as_a_list():
    repaired = repair.convert({**builders.PLAIN, "rollout": {"window": ["Sun 02:00-06:00", "Wed 23:00-01:00"]}})
    assert not repaired.faults
    assert repaired.document.rollout.window == "Sun 02:00-06:00, Wed 23:00-01:00"
