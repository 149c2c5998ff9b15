"""When a program's metrics reject new values, and when they do not."""

import random

import pytest

from tests.support import served_requests
from tiercast.api import request_metrics
from tiercast.metrics import comparison, experiment
from tiercast.metrics.comparison import Reading, Traffic
from tiercast.metrics.experiment import Phase


class Program:
    """Runs with the values that the experiment wants. `behave` gets whether they are new, and the time."""

    def __init__(self, behave, *, before_s=300):
        self.experiment, self.now, self.runs, self._behave = experiment.Experiment(), -before_s, [], behave
        self.start("old")
        self.advance(before_s)
        self.experiment.on_change()
        self.runs.clear()
        self.start("new")

    def start(self, values):
        self.runs.append(values)
        self._counters = served_requests.Counters()
        self.experiment.on_start(self.now, is_on_probation=values == "new")

    def advance(self, duration_s):
        for self.now in range(self.now + 1, self.now + duration_s + 1):  # noqa: B020 the clock
            found = self._behave(self.runs[-1] == "new", self.now)
            reading = found if isinstance(found, Reading) else self._counters.serve(1, **found)
            if self.now >= self.experiment.read_at:
                self.experiment.on_reading(reading, self.now, self.now)
            if "new" in self.runs and (wanted := "old" if self.experiment.wants_old else "new") != self.runs[-1]:
                self.start(wanted)
        return self.experiment


def test_a_good_change_needs_no_further_restart():
    program = Program(lambda *_: {"failing": 0.01})
    summary = program.advance(70).summarize()
    assert summary == request_metrics.Summary(traffic=request_metrics.BUSY, before=summary.before, after=summary.after)
    assert (program.runs, program.experiment.phase) == (["new"], Phase.STEADY)


def test_errors_reject_the_values_after_new_old_new_with_the_figures():
    program = Program(lambda is_new, _: {"failing": 0.28 if is_new else 0.001})
    assert program.advance(10).summarize().is_suspect
    assert program.advance(60).summarize().is_worse
    assert program.runs == ["new", "old", "new", "old"]
    assert program.experiment.figures == "28% of 40 requests failed, against 0.1% before"


def test_the_summary_has_the_figures_of_the_last_finished_run_until_the_next_change():
    program = Program(lambda is_new, _: {"failing": 0.28 if is_new else 0.0, "mean_s": 0.02})
    assert program.advance(1).summarize().after is None
    summary = program.advance(70).summarize()
    assert (summary.before.error_share, summary.before.mean_s) == (0.0, pytest.approx(0.02))
    assert (summary.after.requests, summary.after.error_share) == (40, pytest.approx(0.28, abs=0.01))
    program.experiment.on_change()
    assert program.experiment.summarize().after is None


def test_slow_answers_reject_the_values():
    program = Program(lambda is_new, _: {"mean_s": 3 if is_new else 0.02})
    assert program.advance(120).figures == "20 requests took 3.0 s on average, against 20 ms before"
    assert program.experiment.is_rejected


def test_slow_answers_during_the_warm_up_do_not_count():
    program = Program(lambda _, now: {"mean_s": 5 if 0 < now <= 10 else 0.02})
    assert program.advance(70).phase is Phase.STEADY
    assert program.runs == ["new"]


@pytest.mark.parametrize("outage_s", [5, 20, 50, 70, 1000])
def test_an_outage_that_begins_with_the_change_rejects_nothing(outage_s):
    program = Program(lambda _, now: {"failing": 1.0 * (0 < now <= outage_s)})
    assert program.advance(200).phase is Phase.STEADY
    assert program.runs == ["new", "old", "new"]
    assert (program.experiment.summarize().unknown == experiment.SHARED_FAULT) == (outage_s == 1000)


def test_bad_values_are_rejected_although_their_errors_outlast_the_return():
    program = Program(lambda is_new, now: {"failing": 1.0 * (is_new or 0 < now < 30)})
    assert program.advance(100).is_rejected


def test_a_partial_fix_of_a_recent_outage_is_not_delayed():
    program = Program(lambda is_new, now: {"failing": 0.5 if is_new else 1.0 * (now > -59)}, before_s=305)
    program.advance(70)
    assert program.runs == ["new"]


@pytest.mark.parametrize("known_s", [0, 4])
def test_metrics_that_vanish_reject_nothing_and_say_so(known_s):
    program = Program(lambda is_new, now: {"failing": 1.0 * is_new} if now <= known_s else Reading(problem="gone"))
    assert program.advance(120).phase is Phase.STEADY
    assert (program.runs[-1], program.experiment.summarize().unknown) == ("new", "gone")


def test_a_change_without_a_known_past_is_not_compared():
    program = Program(lambda is_new, _: {"failing": 1.0} if is_new else Reading(problem="gone"))
    assert program.advance(70).summarize().unknown == experiment.NO_BASELINE
    assert program.runs == ["new"]


def test_the_counters_of_alternating_workers_are_not_known():
    workers = [Reading(Traffic(900, 0, 900, 9)), Reading(Traffic(1000, 90, 1000, 10))]
    program = Program(lambda is_new, now: workers[now // 2 % 2] if is_new else {}, before_s=300)
    assert not program.advance(200).is_rejected
    assert (program.runs[-1], program.experiment.summarize().unknown) == ("new", comparison.RESET)


def test_a_run_without_requests_passes_and_says_so():
    assert Program(lambda *_: {"rate": 0}).advance(70).summarize().traffic == request_metrics.IDLE


@pytest.mark.parametrize(("later", "is_rejected"), [({}, False), ({"failing": 1.0}, True), ({"rate": 0}, True)])
def test_a_later_attempt_lifts_a_rejection_only_with_good_requests(later, is_rejected):
    program = Program(lambda is_new, now: ({"failing": 1.0} if now < 300 else later) if is_new else {})
    assert program.advance(300).is_rejected
    program.start("new")
    assert program.advance(100).is_rejected == is_rejected


def test_a_reading_from_before_the_run_is_ignored():
    own = Program(lambda *_: {}).experiment
    own.on_reading(Reading(Traffic()), -1, 1)
    own.on_reading(Reading(Traffic(100, 100, 100, 1)), 2, 2)
    assert own.phase is Phase.FIRST


def test_a_steady_program_is_read_once_a_minute():
    program = Program(lambda *_: {})
    assert program.advance(11).read_at == 11 + experiment.SHORT_PAUSE_S
    assert program.advance(52).read_at == 63 + experiment.PAUSE_S


@pytest.mark.parametrize(("share", "least", "most"), [(0.02, 0, 0), (0.28, 80, 100), (0.85, 100, 100)])
def test_of_a_hundred_pilots_with_two_requests_a_second_most_reject_a_gross_fault(share, least, most):
    noise = random.Random(1)

    def behave(is_new, _):
        return {"rate": 2, "failing": noise.binomialvariate(2, share if is_new else 0.01) / 2}

    assert least <= sum(Program(behave, before_s=120).advance(230).is_rejected for _ in range(100)) <= most


@pytest.mark.parametrize(
    ("new_bytes", "is_growing"),
    [
        (lambda now: 1000 + 10 * now, [True, True]),
        (lambda now: 1000 + 10 * min(now, 70), [True, False]),
        (lambda now: 500 + 5 * now, [False, False]),
        (lambda _: 3000, [False, False]),
        (lambda _: 0, [False, False]),
    ],
    ids=["a leak", "a cache", "a warm-up", "larger but steady", "not known"],
)
def test_memory_counts_as_growing_while_it_is_above_the_previous_peak_and_rises(new_bytes, is_growing):
    program = Program(lambda is_new, now: Reading(Traffic(), memory_bytes=new_bytes(now) if is_new else 1000))
    assert [program.advance(60).summarize().is_growing for _ in range(2)] == is_growing
    assert program.runs == ["new"]
