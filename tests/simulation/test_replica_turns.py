"""Replicas that take turns keep their service up through any changes, and all get good values in the end."""

import math
import sys

import hypothesis
import pytest
from hypothesis import strategies

from tests.simulation import replica_turns
from tiercast.api import readers
from tiercast.common import backoff, limits
from tiercast_core.propagation.keys import reader_table, turn_grants

PAUSES_S = strategies.sampled_from([0.5, 2, 9, 25, 70])
NEVER_READY = ("exits", "hangs")


def draw_steps(*names):
    return strategies.lists(
        strategies.tuples(strategies.sampled_from(names), strategies.integers(0, 11), PAUSES_S), max_size=8
    )


def perform(service, step, index):
    pod = service.pods[index % len(service.pods)]
    match step:
        case "back":
            service.write(service.good)
        case "failover":
            service.fail_over()
        case "lose_responses":
            service.lost_responses = index
        case "crash":
            pod.exit_at = service.now
        case "cut":
            pod.is_connected = not pod.is_connected
        case "kill" | "replace":
            service.remove_pod(pod, is_killed=step == "kill")
            service.add_pod()
        case _:
            service.change(step)


def holder_of(service):
    (pod,) = (one for one in service.pods if one.is_in_turn)
    return pod


@hypothesis.given(
    strategies.sampled_from([2, 3, 5, 9]), draw_steps("good", *NEVER_READY, "back", "failover", "lose_responses")
)
def test_at_most_a_quarter_is_down_whatever_happens_to_the_values_and_the_coordinator(size, steps):
    service = replica_turns.Service(size)
    for step, index, pause_s in steps:
        perform(service, step, index)
        service.wait(pause_s)
    assert service.fewest_serving >= size - max(1, size // 4)


@hypothesis.given(
    strategies.sampled_from([1, 2, 3, 8]),
    draw_steps(*replica_turns.KINDS, "back", "failover", "lose_responses", "crash", "cut", "kill", "replace"),
)
def test_every_replica_gets_good_values_after_the_faults_have_ended(size, steps):
    service = replica_turns.Service(size)
    for step, index, pause_s in steps:
        perform(service, step, index)
        service.wait(pause_s)
    for pod in service.pods:
        pod.is_connected = True
    service.change("good")
    service.wait(reader_table.SILENT_S + 30 + size * 10)
    assert service.is_converged


@hypothesis.given(
    strategies.sampled_from([1, 3, 8]),
    draw_steps("good", *NEVER_READY, "back", "failover", "lose_responses", "replace"),
)
def test_no_replica_confirms_while_it_runs_old_values(size, steps):
    service = replica_turns.Service(size)
    assert service.find_confirming_pods() == service.pods
    for step, index, pause_s in steps:
        perform(service, step, index)
        for _ in range(round(pause_s / replica_turns.TICK_S)):
            service.wait(replica_turns.TICK_S)
            assert all(pod.fallback.running is service.newest for pod in service.find_confirming_pods())


@pytest.mark.parametrize("kind", [*NEVER_READY, "exits_soon"])
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_wrong_value_costs_one_replica_including_its_retries_and_a_failover(kind, size):
    service = replica_turns.Service(size)
    service.change(kind)
    service.wait(5)
    service.fail_over()
    service.wait(backoff.RETRIES_S[0] + 120)
    (name,) = service.stopped_for["1"]
    assert service.fewest_serving == size - 1
    untried = [pod.taker.rejection for pod in service.pods if pod.name != name]
    assert untried == [f"not tried, because {name} (pid 0) has rejected these values"] * (size - 1)
    service.newest = service.good
    service.wait(1)
    assert (service.is_converged, service.stopped_for["0"]) == (True, set())


def test_fifty_replicas_need_six_turns():
    service = replica_turns.Service(50)
    service.change("good")
    service.wait(6 * (replica_turns.START_S + 3) + 10)
    assert (service.is_converged, service.most_in_turn) == (True, 12)


def test_a_single_replica_restarts_at_once():
    service = replica_turns.Service(1)
    service.change("good")
    service.wait(replica_turns.START_S + 2)
    assert service.is_converged


def test_the_last_ready_replica_waits_until_the_other_one_is_stopped():
    service = replica_turns.Service(2)
    ready, broken = service.pods
    broken.start = lambda start=broken.start: (start(), setattr(broken, "ready_at", math.inf))
    broken.exit_at = service.now
    service.wait(1)
    service.change("good")
    service.wait(2 * readers.TURN_S)
    assert service.fewest_serving == 1
    service.remove_pod(broken, is_killed=False)
    service.wait(replica_turns.START_S + 2)
    assert ready.fallback.in_use == service.newest


def test_a_replica_does_not_rely_on_one_that_was_killed_just_before_the_change():
    service = replica_turns.Service(2)
    service.pods[0].report(service.now)
    service.remove_pod(service.pods[0], is_killed=True)
    service.change("good")
    service.wait(reader_table.SILENT_S - 1)
    assert not service.stopped_for
    service.wait(replica_turns.START_S + 3)
    assert service.is_converged


def test_no_turn_begins_while_a_replica_is_suspect():
    service = replica_turns.Service(3)
    service.change("good")
    service.wait(3)
    first = holder_of(service)
    service.wait(20)
    first.exit_at = service.now
    service.wait(replica_turns.START_S + 20)
    assert (first.serves, first.fallback.is_undecided, len(service.stopped_for["1"])) == (True, True, 2)
    service.wait(30)
    assert service.is_converged


@pytest.mark.parametrize("remedy", ["none", "other values", "a successor that works"])
def test_a_dead_holder_delays_the_values_that_may_have_killed_it(remedy):
    service = replica_turns.Service(3)
    service.change("good")
    service.wait(3)
    service.remove_pod(holder_of(service), is_killed=True)
    service.wait(readers.TURN_S - 60 if remedy == "none" else 60)
    assert service.fewest_serving == 2
    if remedy == "other values":
        service.change("good")
    elif remedy != "none":
        service.add_pod()
    service.wait(100)
    assert service.is_converged


@pytest.mark.parametrize("has_cache", [False, True])
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_liveness_probe_does_not_pass_a_value_that_hangs_to_the_next_replica(is_killed, has_cache):
    service = replica_turns.Service(3)
    service.change("hangs")
    service.wait(3)
    pod = holder_of(service)
    for pause_s in (0.5, 10, 20, 40, 80, 160, 315, 315, 315):
        service.wait(15)
        service.remove_pod(pod, is_killed=is_killed)
        service.wait(pause_s)
        pod = service.add_pod(has_cache=has_cache)
    assert (service.fewest_serving, len(service.stopped_for["1"])) == (2, 1)
    assert all("has ended twice" in one.taker.rejection for one in service.pods[:2])
    service.change("good")
    service.wait(60)
    assert service.is_converged


def begin_staged_change(size, kind="good", **how):
    """Return a service whose first replica has just got its turn, and that replica."""
    service = replica_turns.Service(size, **how)
    service.canary_s = limits.PROBATION_S
    service.change(kind)
    while not any(one.is_in_turn for one in service.pods):
        service.wait(replica_turns.TICK_S)
    return service, holder_of(service)


@pytest.mark.parametrize(("after_s", "delay_s"), [(1, 0), (12, 30), (25, 30)], ids=["draining", "starting", "ready"])
def test_after_a_scale_down_the_next_replica_takes_the_turn(after_s, delay_s):
    service, first = begin_staged_change(3, stop_delay_s=10)
    service.wait(after_s)
    service.remove_pod(first, is_killed=False)
    service.wait(delay_s + readers.REPORT_S / 2)
    assert len(service.stopped_for["1"]) == 2
    service.wait(120)
    assert (service.is_converged, service.fewest_serving) == (True, 1)


def test_the_last_ready_replica_does_not_try_values_with_which_another_one_never_became_ready():
    service, first = begin_staged_change(2, "hangs")
    service.wait(15)
    service.remove_pod(first, is_killed=False)
    service.wait(readers.TURN_S - 10)
    assert (service.stopped_for["1"], service.fewest_serving) == ({first.name}, 1)


@pytest.mark.parametrize("ends", ["stopped before it is ready", "finished"])
def test_values_go_no_further_if_the_next_replica_ends_too(ends):
    service, _ = begin_staged_change(5, "hangs" if ends != "finished" else "good")
    for _ in range(2):
        pod = holder_of(service)
        service.wait(15)
        service.remove_pod(pod, is_killed=False, has_finished=ends == "finished")
        service.wait(33)
    assert len(service.stopped_for["1"]) == 2
    assert all("has ended twice" in one.taker.rejection for one in service.pods)


@pytest.mark.parametrize("after_s", [15, 40], ids=["before it is ready", "after it was ready"])
def test_a_liveness_probe_fails_a_staged_change_on_one_host(after_s):
    service, pod = begin_staged_change(3, "hangs" if after_s == 15 else "good")
    for _ in range(2):
        service.wait(after_s)
        service.remove_pod(pod, is_killed=False)
        service.wait(1)
        pod = service.add_pod(host=pod.host)
        service.wait(replica_turns.START_S + 2)
    assert (service.fewest_serving, all("has ended twice" in one.taker.rejection for one in service.pods)) == (2, True)


@pytest.mark.parametrize("kind", ["good", "exits_late"])
@pytest.mark.parametrize("keeps_names", [False, True])
def test_a_rolling_update_gives_untried_values_to_one_pod_at_a_time(kind, keeps_names):
    service, first = begin_staged_change(4, kind)
    service.wait(20)
    for old in sorted(service.pods, key=lambda one: one is not first):
        service.remove_pod(old, is_killed=False)
        service.wait(1)
        service.add_pod(has_cache=False, host=old.host if keeps_names else "")
        service.wait(replica_turns.START_S + 2)
        assert sum(one.fallback.running is service.newest for one in service.pods) <= 1
    service.wait(150)
    assert service.is_converged if kind == "good" else len(service.stopped_for["1"]) == 2


@hypothesis.settings(max_examples=20)
@hypothesis.given(strategies.sampled_from([4, 9]), draw_steps("scale_up", "scale_down", "replace", "finish"))
def test_ordinary_events_never_reject_good_values_or_hold_them_up(size, steps):
    service, _ = begin_staged_change(size, stop_delay_s=5)
    interrupted = 0
    for step, index, pause_s in steps:
        pod = service.pods[index % len(service.pods)]
        is_trying = pod.is_in_turn or pod.fallback.running is service.newest
        if step != "scale_up" and len(service.pods) > 3 and interrupted + is_trying < 2:
            interrupted += is_trying
            service.remove_pod(pod, is_killed=False, has_finished=step == "finish" and pod.serves)
        if step in {"scale_up", "replace"}:
            service.add_pod(has_cache=False)
        service.wait(pause_s)
        assert not any(one.taker.rejection for one in service.pods)
    service.wait(280)
    assert service.is_converged


def test_a_single_replica_does_not_wait_for_its_predecessor():
    service = replica_turns.Service(1)
    service.change("good")
    service.wait(3)
    service.remove_pod(holder_of(service), is_killed=False)
    interrupted = service.newest
    service.write(service.good)
    service.wait(1)
    service.add_pod()
    service.wait(replica_turns.START_S + 2)
    service.write(interrupted)
    service.wait(replica_turns.START_S + 2)
    assert service.is_converged


@pytest.mark.parametrize("failovers", [1, 2])
@pytest.mark.parametrize("remedy", ["none", "other values", "a successor that works"])
def test_a_failover_does_not_forget_a_dead_holder(remedy, failovers):
    service = replica_turns.Service(3)
    service.change("good")
    service.wait(3)
    service.remove_pod(holder_of(service), is_killed=True)
    for _ in range(failovers):
        service.fail_over()
        service.wait(60)
    service.wait(readers.TURN_S - 120 if remedy == "none" else 1)
    assert (service.fewest_serving, len(service.stopped_for["1"])) == (2, 1)
    if remedy == "other values":
        service.change("good")
    elif remedy != "none":
        service.add_pod()
    service.wait(120)
    assert service.is_converged


def test_a_single_replica_does_not_wait_for_the_reports_of_others_after_a_failover():
    service = replica_turns.Service(1)
    service.fail_over()
    service.change("good")
    service.wait(replica_turns.START_S + 2)
    assert service.is_converged


@pytest.mark.parametrize("stage_s", [30, 120])
def test_the_others_wait_until_the_canary_of_a_staged_change_has_passed(stage_s):
    service = replica_turns.Service(12)
    service.canary_s = max(stage_s, limits.PROBATION_S)
    service.change("exits_late")
    service.wait(200)
    assert (len(service.stopped_for["1"]), service.fewest_serving) == (1, 11)
    service.change("good")
    service.wait(replica_turns.START_S + service.canary_s - 1)
    assert len(service.stopped_for["2"]) == 1
    service.wait(60)
    assert (service.is_converged, service.most_in_turn) == (True, 3)


def test_replicas_with_different_command_lines_restart_one_at_a_time():
    service = replica_turns.Service(9, commands_differ=True)
    service.change("good")
    service.wait(130)
    assert (service.is_converged, service.most_in_turn) == (True, 1)


@pytest.mark.parametrize("is_proven", [False, True])
def test_the_work_for_a_round_of_requests_is_linear_in_the_number_of_replicas(is_proven):
    def count_calls(size):
        table, calls = reader_table.Table(), []
        asking = readers.Turn(phase="asking", running="old", wanted="new", ready_s=99.0, asking_s=9.0)
        first = readers.Turn(running="new", wanted="new", ready_s=99.0) if is_proven else asking
        acks = [readers.Ack(prefix="/kv/a/", id=str(one), turn=asking if one else first) for one in range(size)]
        for ack in acks:
            table.report("shop", ack, 0.0)
        sys.setprofile(lambda *_: calls.append(None))
        try:
            for ack in acks:
                table.report("shop", ack, 1.0)
                turn_grants.answer(table, "shop", ack, 1.0, is_collecting=False)
        finally:
            sys.setprofile(None)
        return len(calls)

    assert count_calls(400) < 11 * count_calls(40)
