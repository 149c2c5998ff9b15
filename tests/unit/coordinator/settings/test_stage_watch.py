"""When a change that has passed goes back during its watch. The pilot got it at 0 s, and the other sites at 60 s."""

import pytest

from tests.simulation import stage_watch
from tiercast.api import readers, request_metrics

Fleet, FOLDER, SITES = stage_watch.Fleet, stage_watch.FOLDER, stage_watch.SITES
WORSE = {"state": "rejected", "revision": 1, "reason": "28% failed", "metrics": request_metrics.Summary(is_worse=True)}


def pod(host, **fields):
    return readers.Reader(
        **{
            "prefix": FOLDER,
            "host": host,
            "program": "shop",
            "account": "ci",
            "pid": 1,
            "state": "current",
            "restarts": True,
            "running_s": 999.0,
        }
        | fields
    )


def test_a_quiet_watch_asks_only_the_pilot():
    fleet = Fleet()
    assert (fleet.run(), fleet.watch.list_sites(), fleet.watch.is_busy) == (None, ["b1"], False)


def test_a_late_crash_goes_back_before_it_strikes_a_second_site():
    fleet = Fleet(lambda site, _now, run_s, has_change: has_change and run_s >= (3 if fleet.failures[site] else 300))
    assert fleet.run() < 360
    assert (fleet.retested, fleet.verdict.reason) == ({"b1"}, "signal 9")
    assert "till on b1-a failed with it, and ran well with the earlier values" in fleet.verdict.text


def test_a_leak_goes_back_after_the_second_failure_of_the_pilot():
    assert 180 < Fleet(lambda _site, _now, run_s, has_change: has_change and run_s >= 90).run() < 210


@pytest.mark.parametrize("outage_s", [4, 15, 40, 200])
def test_the_restart_of_a_shared_database_causes_not_even_a_retest(outage_s):
    fleet = Fleet(lambda _site, now, run_s, _: 100 <= now < 100 + outage_s and run_s >= 2)
    assert (fleet.run(), fleet.retested) == (None, set())


@pytest.mark.parametrize("outage_s", [4, 15, 40, 200, 1000])
@pytest.mark.parametrize(("sites", "affected"), [(SITES, {"b1"}), (SITES, {"b2", "b3"}), (SITES[:1], {"b1"})])
def test_the_outage_of_a_database_at_some_sites_takes_nothing_back(sites, affected, outage_s):
    fleet = Fleet(lambda site, now, run_s, _: site in affected and 100 <= now < 100 + outage_s and run_s >= 2, sites)
    assert (fleet.run(), fleet.retested, fleet.undone) == (None, affected, set())


@pytest.mark.parametrize("outage_s", [4, 27, 61])
@pytest.mark.parametrize("delay_s", [3, 10])
def test_a_shared_database_that_strikes_the_pilot_first_does_not_add_to_an_unrelated_crash(delay_s, outage_s):
    def fails(site, now, run_s, _has_change):
        start = 300 if site == "b1" else 300 + delay_s
        return (site, now) == ("b1", 150) or (start <= now < start + outage_s and run_s >= 2)

    assert Fleet(fails).run() is None


def test_an_unrelated_crash_minutes_after_a_retest_confirms_nothing():
    fleet = Fleet(lambda site, now, *_: site == "b1" and now in {100, 102, 400})
    assert (fleet.run(), fleet.retested) == (None, {"b1"})


def test_one_crash_of_each_program_is_no_reason_for_a_retest():
    fleet = Fleet(lambda site, now, *_: now == 100 * int(site[1]))
    assert (fleet.run(), fleet.retested) == (None, set())


@pytest.mark.parametrize(("affected", "goes_back"), [({"b3"}, False), ({"b3", "b5"}, True)])
def test_failures_at_later_sites_need_two_of_them(affected, goes_back):
    fleet = Fleet(lambda site, _now, run_s, has_change: has_change and site in affected and run_s >= 10)
    assert (fleet.run() is not None, fleet.retested) == (goes_back, affected)


@pytest.mark.parametrize(("worse", "goes_back"), [(["b1"], False), (["b2"], False), (["b2", "b4"], True)])
def test_worse_metrics_need_two_sites_and_no_further_retest(worse, goes_back):
    fleet = Fleet()
    fleet.fields = dict.fromkeys(worse, WORSE)
    assert (fleet.run(100) is not None, fleet.retested) == (goes_back, set())


@pytest.mark.parametrize(
    ("first", "others", "goes_back"),
    [
        ({}, [WORSE], False),
        ({"failed_ago_s": (5.0,)}, [WORSE, WORSE], True),
        ({}, [{"state": "rejected", "revision": 1}] * 2, True),
        ({}, [{"state": "rejected", "revision": 1, "awaits_turn": True}] * 2, False),
        ({}, [{"state": "rejected", "revision": 1, "restarts": False}] * 2, False),
        ({}, [{"state": "rejected", "revision": 1, "running_s": 1.0}] * 2, False),
        ({"failed_ago_s": (5.0,)}, [{"state": "rejected", "revision": 1}] * 2, False),
    ],
)
def test_clients_take_a_change_back_if_two_have_returned_to_the_earlier_values_for_no_common_cause(
    first, others, goes_back
):
    fleet = Fleet()
    fleet.clients = [pod("first", **first), *(pod(f"pod-{number}", **one) for number, one in enumerate(others))]
    assert (fleet.run(71) is not None) == goes_back
