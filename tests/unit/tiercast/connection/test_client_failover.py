"""The decisions of a request among several addresses, and of a web role among several coordinators."""

import math
import random

import pytest

from tiercast.connection import failover, https
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.protocol import events

A, B, C = (("a", 1), ("b", 1), ("c", 1))
LATE_S = failover.LATE_S


def create(*servers, liveness=None, is_repeatable=True, is_long_poll=False):
    liveness = liveness or failover.Liveness()
    return failover.Attempts(list(servers), liveness, is_repeatable=is_repeatable, is_long_poll=is_long_poll)


def steps(attempts, now):
    """Start all steps that are due. A probe is shown with a question mark."""
    return [step.server[0] + "?" * step.is_probe for step in iter(lambda: attempts.next_step(now), None)]


def sent_to_first(*servers, **options):
    attempts = create(*servers, **options)
    assert steps(attempts, 0) == ["a"]
    assert attempts.on_opened(A, 0, 0)
    return attempts


def test_silent_addresses_are_tried_side_by_side_and_the_slowest_can_still_win():
    attempts = create(A, B, C, is_repeatable=False)
    assert [steps(attempts, turn * LATE_S) for turn in range(4)] == [["a"], ["b"], ["c"], []]
    assert attempts.on_opened(A, 0, 4)
    assert not attempts.on_opened(B, 0, 4.1)
    assert attempts.list_silent(4.2) == [C]


def test_an_address_that_a_later_attempt_overtakes_on_a_slow_line_is_tried_last():
    attempts = create(A, B)
    assert steps(attempts, 0) + steps(attempts, LATE_S) == ["a", "b"]
    assert attempts.on_opened(B, 0.6, LATE_S + 1.2)
    attempts.on_ended(B, LATE_S + 1.8)
    assert attempts.list_silent(LATE_S + 1.8) == [A]


def test_a_proxy_that_restarts_is_tried_again_while_other_addresses_are_silent_and_no_longer():
    attempts = create(A, B)
    for turn in range(3):
        assert "a" in steps(attempts, turn * LATE_S)
        attempts.on_ended(A, turn * LATE_S, may_recover=True)
        assert steps(attempts, turn * LATE_S) == ([] if turn else ["b"])
    attempts.on_ended(B, 5)
    assert (steps(attempts, 6), attempts.is_pending) == ([], False)


def test_a_slow_server_that_answers_its_probes_is_the_only_one_to_get_the_request():
    liveness, now, probes = failover.Liveness(), 0, 0
    attempts = sent_to_first(A, B, liveness=liveness)
    while now < 60:
        if started := steps(attempts, now):
            assert started == ["a?"]
            liveness.contact_at[A], probes = now + 0.01, probes + 1
        else:
            now = attempts.deadline
    assert probes < 60 / failover.PROBE_S + 4
    assert attempts.list_silent(now) == []


def test_a_request_to_a_frozen_server_is_repeated_without_being_given_up():
    attempts = sent_to_first(A, B)
    assert [steps(attempts, turn * LATE_S) for turn in range(3)] == [[], ["a?"], ["b"]]
    assert attempts.on_opened(B, 0, 1)
    attempts.on_ended(B, 1)
    assert (attempts.is_pending, attempts.list_silent(1)) == (True, [A])


def test_a_slow_line_is_not_mistaken_for_a_frozen_server():
    attempts = sent_to_first(A, B)
    assert steps(attempts, LATE_S) + steps(attempts, 2 * LATE_S) == ["a?", "b"]
    assert not attempts.on_opened(B, 0.6, 2 * LATE_S + 1.2)


@pytest.mark.parametrize(("servers", "is_repeatable"), [((A, B), False), ((A,), True)])
def test_nothing_is_probed_if_the_request_cannot_go_elsewhere(servers, is_repeatable):
    attempts = sent_to_first(*servers, is_repeatable=is_repeatable)
    assert (steps(attempts, 1000), attempts.deadline) == ([], math.inf)


def test_the_long_polls_of_a_client_share_one_probe():
    liveness = failover.Liveness()
    polls = [sent_to_first(A, B, liveness=liveness, is_long_poll=True) for _ in range(3)]
    assert [steps(poll, failover.PROBE_S - 1) for poll in polls] == [[]] * 3
    assert [steps(poll, failover.PROBE_S) for poll in polls] == [["a?"], [], []]
    assert [steps(poll, failover.PROBE_S + LATE_S) for poll in polls] == [["b"]] * 3


@pytest.mark.parametrize("is_repeatable", [False, True])
def test_every_request_ends_and_a_change_that_is_not_repeatable_is_never_at_two_servers(is_repeatable, seed):
    rng = random.Random(seed)
    for _ in range(300):
        attempts, now, running = create(A, B, C, is_repeatable=is_repeatable), 0.0, {}
        while True:
            while step := attempts.next_step(now):
                if not step.is_probe:
                    assert step.server not in running
                    running[step.server] = now + rng.choice((0.01, 0.3, https.CONNECT_S)), False
            if not attempts.is_pending:
                break
            server = min(running, key=running.get)
            if (now := min(running[server][0], attempts.deadline)) < running[server][0]:
                continue
            if running.pop(server)[1] or rng.random() < 0.4:
                attempts.on_ended(server, now, may_recover=rng.random() < 0.7)
            elif attempts.on_opened(server, 0, now):
                running[server] = now + rng.choice((0.01, 3)), True
            assert is_repeatable or sum(is_sent for _, is_sent in running.values()) <= 1
            assert now < 600


PARENTS = tuple(events.Parent(name, name, 7401) for name in ("c1", "c2", "c3"))


def connected(parents=PARENTS):
    search = parent_search.Search(is_urgent=True)
    search.set_parents(parents, 0)
    search.seek(0, stale=False)
    search.main.link = 1
    search.on_welcome(search.main, 0)
    return search


def test_a_web_role_asks_the_other_coordinators_in_turn_and_keeps_its_connection_until_one_accepts():
    search = connected()
    first = search.main
    search.expect_response(1)
    assert search.seek_successor(1.1) == ()
    for name in ("c2", "c3", "c2"):
        if search.candidate is not None:
            search.on_failure(search.candidate, 2, busy=False)
        assert [dial.parent.server for dial in search.seek_successor(search.successor_due_at)] == [name]
        assert search.current_attempt is first
    assert search.successor_due_at < 2
    assert search.on_welcome(search.candidate, 2) is first


def test_a_web_role_whose_coordinator_responds_or_is_the_only_one_asks_no_other():
    search, alone = connected(), connected(PARENTS[:1])
    for one in (search, alone):
        one.expect_response(1)
    search.record_response(1, 1.1)
    assert (search.seek_successor(3), alone.seek_successor(100)) == ((), ())


def test_a_web_role_does_not_wait_for_an_attempt_that_hangs_at_its_lost_coordinator():
    search = connected()
    search.remove_attempt(search.main, 5)
    assert [dial.parent.server for dial in search.seek(5, stale=False)] == ["c1"]
    assert [dial.parent.server for dial in search.seek_successor(5.5)] == ["c2"]
