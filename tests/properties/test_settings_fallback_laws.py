"""After any changes and crashes, a program runs again, and only wrong values stay rejected."""

import collections
import math

import hypothesis
from hypothesis import strategies

from tiercast.common import backoff
from tiercast_core.settings import settings_fallback

Values = collections.namedtuple("Values", "variables revision keys", defaults=[{}])  # noqa: PYI024 tests have no annotations
START_S, TIMEOUT_S = 10.0, 30.0
KINDS = {  # the times after the start at which the program becomes ready, and exits
    "good": (START_S, math.inf),
    "exits": (math.inf, 1.0),
    "exits_late": (START_S, START_S + 45),
    "hangs": (math.inf, math.inf),
}
STEPS = strategies.tuples(
    strategies.sampled_from([*KINDS, "crash", "reboot"]), strategies.sampled_from([0.2, 3, 12, 40, 90, 400])
)


class Program:
    def __init__(self):
        self.now, self.newest = 0.0, Values({"KIND": "good", "NUMBER": "0"}, 0)
        self.runs = []
        self.boot(self.newest)

    def boot(self, saved, recent=()):
        self.fallback = settings_fallback.Fallback(saved, TIMEOUT_S, recent=recent)
        self.fallback.on_values(self.newest, self.now)
        self.start()

    def start(self):
        self.runs.append(self.fallback.start(self.now))
        ready_s, exit_s = KINDS[self.runs[-1].variables["KIND"]]
        self.ready_at, self.exit_at = self.now + ready_s, self.now + exit_s

    def fail(self):
        self.fallback.on_failure("failed", self.now)
        self.start()

    def perform(self, step):
        if step == "crash":
            self.fail()
        elif step == "reboot":
            self.boot(self.fallback.saved, self.fallback.recent)
        else:
            number = self.newest.revision + 1
            self.newest = Values({"KIND": step, "NUMBER": str(number)}, number)
            self.fallback.on_values(self.newest, self.now)

    def wait(self, duration_s):
        fallback, end = self.fallback, self.now + duration_s
        while (due_at := min(self.ready_at, self.exit_at, fallback.due_at, fallback.restart_at)) <= end:
            self.now = max(self.now, due_at)
            if self.now >= self.ready_at:
                self.ready_at = math.inf
                fallback.on_ready(self.now)
            step = fallback.advance(self.now)
            if self.now >= self.exit_at or step is settings_fallback.Step.ABANDON:
                self.fail()
            elif step is settings_fallback.Step.RESTART:
                fallback.on_stop(self.now)
                self.start()
            assert fallback.saved.variables["KIND"] == "good"
            assert fallback.in_use is None or fallback.in_use.variables["KIND"] in {"good", "exits_late"}
            assert not (fallback.rejection and fallback.in_use == self.newest)
        self.now = end


@hypothesis.given(strategies.lists(STEPS, max_size=12))
def test_program_ends_up_with_the_newest_values_or_rejects_them_and_runs_with_good_ones(steps):
    program = Program()
    for step, pause_s in steps:
        program.perform(step)
        program.wait(pause_s)
    program.wait(2 * backoff.RETRIES_S[-1])
    fallback = program.fallback
    if not fallback.in_use or fallback.running != fallback.in_use:  # the wait has ended during an attempt
        program.wait(200)
    assert fallback.running == fallback.in_use == fallback.saved
    is_good = program.newest.variables["KIND"] == "good"
    assert (fallback.in_use == program.newest, not fallback.rejection) == (is_good, is_good)


@hypothesis.given(strategies.floats(0, 200))
def test_one_crash_never_rejects_good_values(crash_s):
    program = Program()
    program.wait(100)
    program.perform("good")
    program.wait(crash_s)
    program.perform("crash")
    for _ in range(40):
        program.wait(5)
        assert (program.fallback.rejection, program.fallback.running) == ("", program.newest)
    assert program.fallback.saved == program.newest


@hypothesis.given(strategies.sampled_from([0.2, 3, 12, 40, 90, 400]), strategies.lists(STEPS, max_size=8))
def test_withdrawn_values_never_return(staged_s, steps):
    program = Program()
    before = program.newest
    program.wait(100)
    program.perform("good")
    withdrawn = program.newest
    program.wait(staged_s)
    program.newest = before._replace(revision=withdrawn.revision + 1)
    program.fallback.on_values(program.newest, program.now)
    earlier_runs = len(program.runs)
    for step, pause_s in steps:
        program.perform(step)
        program.wait(pause_s)
    assert withdrawn not in [program.fallback.saved, *program.runs[earlier_runs:]]


PAUSES = strategies.sampled_from([0.2, 3, 12, 40, 90, 400])


@hypothesis.given(strategies.floats(12, 200), strategies.sampled_from(list(KINDS)[1:]), strategies.floats(0, 200))
def test_program_returns_to_the_values_that_it_ran_last_whenever_the_power_fails(good_s, kind, wrong_s):
    program = Program()
    program.wait(100)
    program.perform("good")
    last = program.newest
    program.wait(good_s)
    program.perform(kind)
    program.wait(wrong_s)
    program.perform("reboot")
    program.wait(250)
    assert program.fallback.in_use == last


@hypothesis.given(PAUSES, PAUSES, strategies.sampled_from(["exits", "hangs"]), strategies.booleans(), strategies.data())
def test_withdrawn_values_never_return_although_another_key_has_changed(staged_s, written_s, kind, is_json, data):
    program = Program()

    def write(**keys):
        variables = {"KIND": keys["KIND"], "JSON": repr(keys)} if is_json else keys
        program.newest = Values(variables, program.newest.revision + 1, keys)
        program.fallback.on_values(program.newest, program.now)
        return program.newest

    before = data.draw(strategies.sampled_from([{}, {"BANNER": "old"}]))
    good = write(KIND="good", **before)
    program.wait(100)
    write(KIND="good", BANNER="withdrawn")
    program.wait(staged_s)
    write(KIND=kind, BANNER="withdrawn")
    program.wait(written_s)
    write(KIND=kind, **before)
    earlier_runs = len(program.runs)
    program.wait(200)
    assert program.fallback.running == program.fallback.saved == good
    assert all(run.keys.get("BANNER") != "withdrawn" for run in program.runs[earlier_runs:])
