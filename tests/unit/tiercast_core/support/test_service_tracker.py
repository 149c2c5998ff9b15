"""How the reports of servers, and their absence, become a list of services."""

import math

import msgspec
import pytest

from tiercast.api import service_messages
from tiercast_core.support import service_tracker
from tiercast_core.support.service_tracker import KEEP_S, RECENT_S

SHOP = service_messages.Service("shop", "shop", "n2", "10.2.0.12", 9000, "unknown", "north")
READY_SHOP = msgspec.structs.replace(SHOP, state="ready")


@pytest.fixture
def tracker():
    result = service_tracker.ServiceTracker()
    result.set_plan("n2", service_tracker.Plan("north", (SHOP,)), 0.0)
    return result


def state(tracker, now, server="n2"):
    (service,) = tracker.services(server, now)
    return "pending" if tracker.is_pending(server, "", now) else service.state


def request_every_second(tracker, start, end):
    for now in range(start, end):
        tracker.on_request("n2", now)


def test_a_new_list_waits_for_a_missing_server_only_once(tracker):
    request_every_second(tracker, 1, 60)
    assert [state(tracker, now) for now in (KEEP_S, 1 + KEEP_S, 60)] == ["pending", "unknown", "unknown"]


def test_a_list_does_not_wait_for_other_templates_or_disabled_programs(tracker):
    tracker.on_request("n2", 1.0)
    assert tracker.is_pending("n2", "shop", 1.0)
    assert not tracker.is_pending("n2", "till", 1.0)
    tracker.set_plan("n2", service_tracker.Plan("north", (msgspec.structs.replace(SHOP, state="down"),)), 1.0)
    assert state(tracker, 1.0) == "down"


def test_a_list_does_not_wait_for_a_server_that_has_long_been_offline(tracker):
    tracker.on_request("n2", 100.0, offline_since=100.0 - KEEP_S)
    assert state(tracker, 100.0) == "unknown"


def test_a_recent_state_is_kept_from_the_first_request_without_a_report(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    request_every_second(tracker, 2, 20)
    deadline = tracker.deadline(20.0)
    assert deadline == 2 + KEEP_S
    assert [state(tracker, deadline - 0.1), state(tracker, deadline)] == ["ready", "unknown"]
    assert tracker.deadline(deadline) == math.inf


def test_an_old_state_is_not_listed_and_makes_the_list_wait(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.on_request("n2", 2 + RECENT_S)
    assert state(tracker, KEEP_S + RECENT_S) == "pending"
    assert list(tracker.services("n2", 2 + RECENT_S)) == [SHOP]


def test_a_list_waits_again_if_the_server_may_have_returned_between_two_requests(tracker):
    request_every_second(tracker, 1, 30)
    tracker.on_request("n2", 100.0)
    assert state(tracker, 100.0) == "pending"


def test_a_silent_machine_is_unknown_soon_and_stays_so_while_it_boots(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.on_request("n2", 2.0)
    tracker.give_up("n2")
    assert state(tracker, 2.0) == "ready"
    request_every_second(tracker, 3, 10)
    assert state(tracker, 1 + RECENT_S) == state(tracker, 10.0) == "unknown"


def test_a_restarted_agent_that_awaits_its_worker_process_does_not_extend_the_time(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.on_request("n2", 2.0)
    for now in range(5, 22):
        tracker.on_report("n2", (SHOP,), now)
        assert state(tracker, now) == "ready"
    assert state(tracker, 2 + KEEP_S) == "unknown"


def test_a_new_list_waits_for_a_worker_process_that_is_reconnecting(tracker):
    tracker.on_report("n2", (SHOP,), 1.0)
    assert [state(tracker, 1.0), state(tracker, 1 + KEEP_S)] == ["pending", "unknown"]


def test_a_reported_failure_takes_effect_immediately(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.on_request("n2", 2.0)
    tracker.on_report("n2", (msgspec.structs.replace(SHOP, state="down"),), 3.0)
    assert state(tracker, 3.0) == "down"


@pytest.mark.parametrize(("groups", "expected"), [({"shop": "group:shops"}, "unknown"), ({}, "ready")])
def test_a_kept_state_ends_when_another_instance_of_the_standby_group_is_active(tracker, groups, expected):
    for server in ("n2", "n3"):
        tracker.set_plan(server, service_tracker.Plan("north", (SHOP,), groups), 0.0)
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.on_request("n2", 2.0)
    tracker.on_report("n3", (READY_SHOP,), 14.0)
    assert [state(tracker, 14.0), state(tracker, 14.0, "n3")] == [expected, "ready"]


def test_a_server_reports_the_roles_of_its_own_revision_but_cannot_speak_for_another_server(tracker):
    renamed = msgspec.structs.replace(READY_SHOP, role="till", port=9001)
    tracker.on_report("n2", (msgspec.structs.replace(renamed, server="n3", site="south"),), 1.0)
    tracker.on_report("n3", (READY_SHOP,), 1.0)
    assert (list(tracker.services("n2", 2.0)), list(tracker.services("n3", 2.0))) == ([renamed], [])
    tracker.on_request("n2", 2.0)
    assert list(tracker.services("n2", 30.0)) == [SHOP, msgspec.structs.replace(renamed, state="unknown")]
    tracker.set_plan("n2", service_tracker.Plan("north", ()), 30.0)
    assert list(tracker.services("n2", 30.0)) == []


def test_a_removed_server_leaves_the_list_at_once(tracker):
    tracker.on_report("n2", (READY_SHOP,), 1.0)
    tracker.retain(())
    assert list(tracker.services("n2", 2.0)) == []
