"""How a supervised program is restarted, and what it confirms, if its metrics are read."""

import collections

from tests.support import served_requests
from tiercast.common import backoff
from tiercast_core.settings import settings_fallback

Values = collections.namedtuple("Values", "variables keys", defaults=[{}])  # noqa: PYI024 tests have no annotations
OLD, NEW, THIRD = (Values({"RULE": name}) for name in ("old", "new", "third"))


class Program:
    """Has run with OLD for 100 s, and has just been given NEW. `failing` gets the values and the time."""

    def __init__(self, failing):
        self.fallback, self.now, self.failing = settings_fallback.Fallback(OLD), -100, failing
        self.runs, self.confirmed, self.urgent_restarts = [], [], 0
        self.fallback.on_values(OLD, self.now)
        self.start()
        self.advance(100)
        self.runs.clear()
        self.fallback.on_values(NEW, self.now)

    def start(self):
        self.runs.append(self.fallback.start(self.now))
        self.fallback.on_ready(self.now)
        self._counters = served_requests.Counters()

    def advance(self, duration_s):
        fallback = self.fallback
        for self.now in range(self.now + 1, self.now + duration_s + 1):  # noqa: B020 the clock
            reading = self._counters.serve(1, failing=self.failing(fallback.running, self.now))
            if self.now >= fallback.experiment.read_at:
                fallback.on_reading(reading, self.now, self.now)
            if fallback.advance(self.now) is settings_fallback.Step.RESTART:
                self.urgent_restarts += fallback.must_leave
                fallback.on_stop(self.now)
                self.start()
            self.confirmed.append(fallback.in_use)
            assert not fallback.suspicion, "a worse run would be counted as a crash"
        return fallback


def fails_with_new(values, _now):
    return 0.5 * (values is NEW)


def test_good_values_are_saved_after_one_restart():
    program = Program(lambda *_: 0)
    assert program.advance(65).saved is NEW
    assert program.runs == [NEW]


def test_worse_values_are_rejected_after_new_old_new_and_are_never_confirmed_again():
    program = Program(fails_with_new)
    assert program.advance(8).is_undecided
    program.confirmed.clear()
    fallback = program.advance(100)
    assert (program.runs, program.urgent_restarts) == ([NEW, OLD, NEW, OLD], 2)
    assert fallback.rejection == "50% of 40 requests failed, against 0% before"
    assert (fallback.saved, fallback.in_use) == (OLD, OLD)
    assert NEW not in program.confirmed


def test_values_that_turn_worse_at_the_end_of_their_probation_are_not_saved():
    program = Program(lambda values, now: 1.0 * (values is NEW and now > 58))
    assert program.advance(200).saved is OLD
    assert program.fallback.rejection


def test_values_are_confirmed_after_a_passing_outage():
    program = Program(lambda _, now: 1.0 * (0 < now < 15))
    fallback = program.advance(120)
    assert program.runs == [NEW, OLD, NEW]
    assert (fallback.in_use, fallback.saved, fallback.failure) == (NEW, NEW, None)


def test_a_correction_does_not_wait_for_the_comparison():
    program = Program(fails_with_new)
    program.advance(8).on_values(THIRD, program.now)
    assert program.advance(1).in_use is THIRD
    assert program.advance(70).saved is THIRD


def test_rejected_values_are_tried_again_later():
    program = Program(lambda values, now: fails_with_new(values, now) * (now < 400))
    assert program.advance(round(backoff.RETRIES_S[0]) + 90).rejection
    assert program.runs[4:] == [NEW, OLD]
    assert program.advance(round(backoff.RETRIES_S[1]) + 60).saved is NEW
    assert not program.fallback.rejection


def test_the_new_values_are_taken_if_the_old_ones_crash():
    program = Program(fails_with_new)
    program.advance(8).on_failure("exited", program.now)
    program.start()
    assert program.advance(70).in_use is NEW
    assert not program.fallback.is_undecided


def test_a_rejection_ends_when_the_metrics_are_no_longer_read():
    program = Program(fails_with_new)
    program.advance(100).forget_metrics(program.now)
    assert program.advance(1).in_use is NEW
    assert not program.fallback.rejection
