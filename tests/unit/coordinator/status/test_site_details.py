"""The state of a site's maintenance window."""

import datetime as dt
import types

from coordinator.status import site_details
from tiercast_core.document import maintenance_windows


def test_a_closed_window_says_when_it_opens_in_the_time_zone_of_its_site():
    site = types.SimpleNamespace(labels={maintenance_windows.LABEL: "22:00-05:00"}, timezone="Europe/Berlin")
    document, noon = (
        types.SimpleNamespace(sites={"b1": site}),
        dt.datetime(2026, 1, 5, 12, tzinfo=dt.UTC).timestamp(),
    )
    window = site_details.window(document, "b1", noon)
    assert (window.is_open, window.opens) == (False, noon + 9 * 3600)
    assert site_details.window(document, "b1", window.opens).is_open
