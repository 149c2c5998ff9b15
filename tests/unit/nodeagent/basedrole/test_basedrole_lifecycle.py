"""The roles of one node, as short scenarios for the pure state machine."""

import msgspec
import pytest

from nodeagent.basedrole import events, role_state
from tests.unit.nodeagent.basedrole.node_scenario import HEALTHY, ONE, TWO, Node, configured, view, wanted
from tiercast.common import limits
from tiercast_core import role
from tiercast_core.propagation.protocol import messages


def test_a_role_is_accepted_then_applied_then_ready() -> None:
    node = Node()
    assert node.feed(configured(1, wanted(a=1))) == [events.Start(ONE, wanted(a=1))]
    assert node.says() == (1, "accepted", "ok", "")
    node.feed(events.RoleStarted(ONE))
    assert node.says() == (1, "applied", "ok", "")
    node.feed(events.HealthReported(ONE, HEALTHY))
    assert node.says() == (1, "ready", "ok", "")


def test_accepted_is_reported_before_any_role_starts() -> None:
    node = Node().running(a=1)
    outputs = node.machine.handle(configured(2, wanted(a=2)), 0.0)
    assert isinstance(outputs[0], events.AckReady)
    assert outputs[0].ack.level is messages.Level.ACCEPTED


def test_an_unchanged_role_is_not_touched_and_its_ack_moves_to_the_new_version() -> None:
    node = Node().running(a=1)
    assert node.feed(configured(2, wanted(a=1))) == []
    assert node.says() == (2, "ready", "ok", "")


def test_a_running_role_receives_every_view() -> None:
    node = Node().running(a=1)
    assert events.NotifyConfigured(ONE, view(2)) in node.machine.handle(configured(2, wanted(a=1)), 0.0)


def test_new_parameters_are_applied_hot() -> None:
    node = Node().running(a=1)
    assert node.feed(configured(2, wanted(a=2)))[-1] == events.Apply(ONE, wanted(a=1), wanted(a=2))
    node.feed(events.RoleAppliedHot(ONE))
    assert node.says() == (2, "applied", "ok", "")
    node.feed(events.HealthReported(ONE, HEALTHY))
    assert node.says() == (2, "ready", "ok", "")


def test_a_restart_stops_and_starts_with_the_new_parameters() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert node.feed(events.RoleRestartNeeded(ONE)) == [events.Stop(ONE)]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=2))]
    assert node.says() == (2, "accepted", "ok", "")


def test_another_address_restarts_without_asking_the_role() -> None:
    node = Node().running(a=1)
    assert node.feed(configured(2, wanted(address="127.0.0.2", a=1)))[-1] == events.Stop(ONE)


def test_refused_parameters_leave_the_last_good_running_and_are_not_tried_again() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleRefused(ONE, "params", "no"))
    assert node.says() == (2, "accepted", "refused", "params")
    assert node.feed(configured(3, wanted(a=2))) == []
    assert node.says() == (3, "accepted", "refused", "params")
    assert node.feed(configured(4, wanted(a=1))) == []
    assert node.says() == (4, "ready", "ok", "")


def test_a_retry_of_one_role_ends_the_report_of_its_failure() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleRefused(ONE, "params", "no"))
    assert node.feed(events.Retry("another")) == []
    assert node.feed(events.Retry(ONE)) == [events.Apply(ONE, wanted(a=1), wanted(a=2))]
    assert node.says() == (2, "accepted", "ok", "")


def test_a_retry_tries_refused_parameters_again() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleRefused(ONE, "params", "no"))
    assert node.feed(events.Retry()) == [events.Apply(ONE, wanted(a=1), wanted(a=2))]
    node.feed(events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (2, "ready", "ok", "")


def test_a_restart_that_fails_goes_back_to_the_last_good_parameters() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleRestartNeeded(ONE), events.RoleStopped(ONE))
    assert node.feed(events.RoleRefused(ONE, "port_taken", "by another")) == [events.Start(ONE, wanted(a=1))]
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (2, "accepted", "refused", "port_taken")
    assert node.ack is not None
    assert node.ack.roles[0].detail == "by another; the last good parameters are running"


def test_an_apply_that_breaks_the_role_restarts_it_with_the_last_good_parameters() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert node.feed(events.RoleFailed(ONE, "exception", "boom")) == [events.Stop(ONE, "crash")]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=1))]
    assert node.says() == (2, "accepted", "failed", "exception")


def test_a_first_start_that_is_refused_is_tried_again_slower_and_slower() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)))
    pauses = []
    for _ in range(10):
        assert node.feed(events.RoleRefused(ONE, "port_taken", "by another")) == []
        assert node.says() == (1, "accepted", "refused", "port_taken")
        assert node.machine.deadline is not None
        pauses.append(node.machine.deadline - node.now)
        node.now = node.machine.deadline
        assert node.feed(events.Tick()) == [events.Start(ONE, wanted(a=1))]
    assert pauses == sorted(pauses)
    assert pauses[-1] == pytest.approx(limits.RESTART_BACKOFF_MAX_S)
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (1, "ready", "ok", "")


def test_a_role_that_fails_under_new_parameters_goes_back_to_the_last_good_ones() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    node.now = role_state.GOOD_AFTER_S - 1
    failed = role.Report(role.Health.FAILED, "crash_loop", "ended 3 times")
    assert node.feed(events.HealthReported(ONE, failed)) == [events.Stop(ONE, "crash")]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=1))]
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (2, "accepted", "failed", "crash_loop")


def test_parameters_that_were_healthy_for_long_are_the_good_ones() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    node.now = role_state.GOOD_AFTER_S
    assert node.feed(events.Tick()) == [events.SaveLastGood(ONE, wanted(a=2))]
    assert node.feed(events.HealthReported(ONE, role.Report(role.Health.FAILED, "crash_loop"))) == []
    assert node.says() == (2, "accepted", "failed", "crash_loop")


@pytest.mark.parametrize(("is_confirmed", "fallback"), [(False, 1), (True, 2)])
def test_unconfirmed_parameters_become_good_only_with_the_confirmation(is_confirmed, fallback) -> None:
    node = Node().running(a=1)
    unconfirmed = events.Configured(msgspec.structs.replace(view(2), is_unconfirmed=True), (wanted(a=2),))
    node.feed(unconfirmed, events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    node.now = role_state.GOOD_AFTER_S
    assert node.feed(events.Tick()) == []
    if is_confirmed:
        assert node.feed(configured(2, wanted(a=2))) == []
    node.feed(configured(3, wanted(a=3)), events.RoleFailed(ONE, "crash", "ended"))
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=fallback))]


def test_parameters_that_failed_are_no_good_ones() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)), events.RoleStarted(ONE))
    node.feed(events.HealthReported(ONE, role.Report(role.Health.FAILED, "crash_loop")))
    node.feed(configured(2, wanted(a=2)), events.RoleRefused(ONE, "params", "no"))
    assert node.ack is not None
    assert node.ack.roles[0].detail == "no; the previous parameters are running"
    assert node.machine.slots[ONE].good is None


def test_remembered_parameters_are_fallen_back_on_in_the_next_life() -> None:
    node = Node()
    node.feed(events.LastGoodLoaded((wanted(a=1),)), configured(2, wanted(a=2)))
    assert node.feed(events.RoleRefused(ONE, "params", "no")) == [events.Start(ONE, wanted(a=1))]


def test_a_node_that_was_given_up_starts_with_the_remembered_parameters() -> None:
    node = Node()
    given_up = events.CrashLoop("crash_loop", "the node ended 3 times")
    started = node.feed(events.LastGoodLoaded((wanted(a=1),)), events.Configured(view(2), (wanted(a=2),), given_up))
    assert started == [events.Start(ONE, wanted(a=1))]
    assert node.says() == (2, "accepted", "failed", "crash_loop")


def test_a_newer_configuration_supersedes_one_in_progress_and_nothing_in_between_is_started() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert node.feed(configured(3, wanted(a=3)), configured(4, wanted(a=4))) == [events.Cancel(ONE)] * 2
    assert node.feed(events.RoleAppliedHot(ONE)) == [events.Apply(ONE, wanted(a=2), wanted(a=4))]
    node.feed(events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (4, "ready", "ok", "")


def test_only_an_obsolete_start_is_cancelled_and_the_newest_parameters_start_next() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)))
    assert node.feed(configured(2, wanted(a=1))) == []
    assert node.feed(configured(3, wanted(a=3))) == [events.Cancel(ONE)]
    assert node.feed(events.RoleCancelled(ONE)) == [events.Start(ONE, wanted(a=3))]
    assert node.says() == (3, "accepted", "ok", "")


def test_a_refusal_of_superseded_parameters_does_not_count_against_the_desired_ones() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), configured(3, wanted(a=3)))
    assert node.feed(events.RoleRefused(ONE, "params", "no")) == [events.Apply(ONE, wanted(a=1), wanted(a=3))]
    assert node.says() == (3, "accepted", "ok", "")


def test_a_change_taken_back_before_the_restart_restarts_nothing() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), configured(3, wanted(a=1)))
    assert node.feed(events.RoleRestartNeeded(ONE), events.HealthReported(ONE, HEALTHY)) == []
    assert node.says() == (3, "ready", "ok", "")


def test_ready_is_lowered_the_moment_the_role_is_not_healthy() -> None:
    node = Node().running(a=1)
    node.feed(events.HealthReported(ONE, role.Report(role.Health.DEGRADED, "probe_failed", "no answer")))
    assert node.says() == (1, "applied", "ok", "")
    assert node.ack is not None
    assert node.ack.roles[0].code == "probe_failed"


def test_a_role_that_never_gets_healthy_has_failed_after_the_ready_time_out() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)), events.RoleStarted(ONE))
    node.now = limits.READY_TIMEOUT_S
    node.feed(events.Tick())
    assert node.says() == (1, "applied", "failed", "ready_timeout")
    node.feed(events.HealthReported(ONE, HEALTHY))
    assert node.says() == (1, "ready", "ok", "")


def test_the_node_is_as_far_as_its_slowest_role_and_as_well_as_its_worst() -> None:
    node = Node()
    node.feed(configured(1, wanted("one"), wanted("two")))
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY), events.RoleStarted(TWO))
    assert node.says() == (1, "applied", "ok", "")
    node.feed(events.RoleFailed(TWO, "exception", "boom"))
    assert node.says() == (1, "accepted", "failed", "exception")
    assert node.ack is not None
    assert [ack.level for ack in node.ack.roles] == [messages.Level.READY, messages.Level.ACCEPTED]


def test_a_role_that_is_not_wanted_any_more_is_stopped_and_leaves_the_ack() -> None:
    node = Node()
    node.feed(configured(1, wanted("one"), wanted("two")), events.RoleStarted(ONE), events.RoleStarted(TWO))
    node.feed(events.HealthReported(ONE, HEALTHY), events.HealthReported(TWO, HEALTHY))
    assert node.feed(configured(2, wanted("one"))) == [events.Stop(TWO, "stop")]
    assert node.says() == (2, "ready", "ok", "")


def test_stopping_the_worker_waits_for_operations_in_progress() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert node.feed(events.StopAll()) == [events.Cancel(ONE)]
    assert node.feed(events.RoleAppliedHot(ONE)) == [events.Stop(ONE, "stop")]
    assert node.feed(configured(3, wanted(a=3))) == []
    assert node.feed(events.RoleStopped(ONE)) == [events.AllStopped()]


def test_a_node_without_roles_stops_at_once() -> None:
    assert Node().feed(events.StopAll()) == [events.AllStopped()]


@pytest.mark.parametrize("phase", role_state.Phase)
@pytest.mark.parametrize(
    "event",
    [
        events.RoleStarted(ONE),
        events.RoleAppliedHot(ONE),
        events.RoleRestartNeeded(ONE),
        events.RoleRefused(ONE, "params", "no"),
        events.RoleFailed(ONE, "exception", "boom"),
        events.RoleStopped(ONE),
        events.HealthReported(ONE, HEALTHY),
    ],
)
def test_every_event_is_taken_in_every_phase(phase: role_state.Phase, event: events.RoleInput) -> None:
    node = Node()
    variants: dict[role_state.Phase, tuple[events.Input, ...]] = {
        role_state.Phase.DOWN: (events.RoleRefused(ONE, "params", "no"),),
        role_state.Phase.STARTING: (),
        role_state.Phase.UP: (events.RoleStarted(ONE),),
        role_state.Phase.APPLYING: (events.RoleStarted(ONE), configured(2, wanted(a=2))),
        role_state.Phase.STOPPING: (events.RoleStarted(ONE), configured(2)),
    }
    node.feed(configured(1, wanted(a=1)), *variants[phase])
    assert node.machine.slots[ONE].phase is phase
    node.feed(event)
    assert set(role_state.TABLE) == set(role_state.Phase)


def test_a_stopping_role_is_not_reported_as_running() -> None:
    node = Node().running(a=1)
    assert node.feed(events.RoleFailed(ONE, "exception", "it broke")) == [events.Stop(ONE, "crash")]
    assert node.ack is not None
    assert node.ack.roles[0].detail == "it broke; the role is being stopped"
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleFailed(ONE, "exception", "it broke"))
    assert node.ack is not None
    assert node.ack.roles[0].detail == "it broke; the last good parameters are being stopped"


def test_the_word_of_a_role_for_its_health_is_passed_on() -> None:
    node = Node().running(a=1)
    assert node.ack is not None
    assert node.ack.roles[0].health == "healthy"
    node.feed(events.HealthReported(ONE, role.Report(role.Health.DEGRADED, "slow", "half of it answers")))
    assert node.says() == (1, "applied", "ok", "")
    assert node.ack.roles[0].health == "degraded"
    node.feed(configured(2, wanted(a=2)))
    assert node.ack.roles[0].health == ""


def test_a_role_that_runs_and_has_failed_is_started_anew_on_request() -> None:
    node = Node().running(a=1)
    node.feed(events.HealthReported(ONE, role.Report(role.Health.FAILED, "crash_loop", "ended 3 times")))
    assert node.says() == (1, "accepted", "failed", "crash_loop")
    assert node.feed(events.Retry()) == [events.Stop(ONE, "request")]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=1))]
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (1, "ready", "ok", "")
    assert node.feed(events.Retry()) == []


def test_what_the_machine_alone_refuses_is_tried_again_and_the_role_runs_on() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)), events.RoleRefused(ONE, "disk_full", "no room", passes=True))
    assert node.says() == (2, "accepted", "refused", "disk_full")
    assert node.machine.deadline is not None
    node.now = node.machine.deadline
    assert node.feed(events.Tick()) == [events.Apply(ONE, wanted(a=1), wanted(a=2))]
    assert node.feed(events.RoleRefused(ONE, "disk_full", "no room", passes=True)) == []
    node.now += limits.RESTART_BACKOFF_MAX_S
    node.feed(events.Tick(), events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (2, "ready", "ok", "")


def test_changed_files_are_reported_and_repaired_by_a_retry() -> None:
    node = Node().running(a=1)
    node.feed(events.HealthReported(ONE, role.Report(role.Health.HEALTHY, role.DRIFT, "changed: a.conf")))
    assert node.ack is not None
    assert (node.says()[1:3], node.ack.roles[0].code) == (("ready", "ok"), role.DRIFT)
    assert node.feed(events.Retry()) == [events.Apply(ONE, wanted(a=1), wanted(a=1))]
    node.feed(events.RoleAppliedHot(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.ack.roles[0].code == ""


def test_a_role_has_as_long_to_get_ready_as_its_type_says() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)), events.RoleStarted(ONE, patience_s=300.0))
    node.now = limits.READY_TIMEOUT_S + 1
    node.feed(events.Tick())
    assert node.says() == (1, "applied", "ok", "")
    node.now = 301.0
    node.feed(events.Tick())
    assert node.says() == (1, "applied", "failed", "ready_timeout")


def test_a_restart_on_request_starts_the_same_parameters_again_and_lowers_the_ack_first() -> None:
    node = Node().running(a=1)
    first = node.machine.handle(events.Restart(ONE), node.now)
    assert isinstance(first[0], events.AckReady)
    assert first[0].ack.level is messages.Level.ACCEPTED
    assert first[1:] == (events.Stop(ONE, "request"),)
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=1))]
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    assert node.says() == (1, "ready", "ok", "")


def test_a_restart_on_request_waits_for_a_change_and_needs_none_while_the_role_starts() -> None:
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert node.feed(events.Restart(ONE)) == []
    assert node.feed(events.RoleAppliedHot(ONE)) == [events.Stop(ONE, "request")]
    assert node.feed(events.Restart(ONE)) == []
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, wanted(a=2))]
    assert node.feed(events.Restart(ONE)) == []
    assert node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY)) == []


def test_a_restart_on_request_tries_again_what_was_refused() -> None:
    node = Node()
    node.feed(configured(1, wanted(a=1)), events.RoleRefused(ONE, "command_missing", "no command"))
    assert node.feed(events.Restart(ONE)) == [events.Start(ONE, wanted(a=1))]
    assert node.feed(events.Restart(TWO)) == []


@pytest.mark.parametrize(
    ("version", "active", "follows_failover"), [(1, "10.0.0.2", True), (2, "10.0.0.2", False), (1, "10.0.0.1", False)]
)
def test_only_a_restart_for_another_active_instance_follows_a_failover(version, active, follows_failover):
    def client(revision, version, database, active):
        written = {"version": version, "database": "{address:db}"}
        desired = msgspec.structs.replace(wanted(version=version, database=database), written=written)
        return events.Configured(view(revision), (desired,), addresses={"address:db": active})

    node = Node()
    node.feed(client(1, 1, "10.0.0.1", "10.0.0.1"), events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    node.feed(client(2, version, "10.0.0.2", active))
    assert node.feed(events.RoleRestartNeeded(ONE)) == [events.Stop(ONE, "change", follows_failover)]
