"""How long a start may take, and when a program without a probe must listen on a port."""

import math

import pytest

from tiercast.settings import cache_file
from tiercast_core.settings import program_starts


class Program:
    def __init__(self, stored=None):
        self.starts, self.now = program_starts.Starts(stored), 0.0

    def run(self, duration_s, listens=(math.inf, math.inf), *, ready_s=10, has_probe=False, is_attempt=True):
        """Run until a planned stop, and return the number of scans. `listens` is a period within the run."""
        starts, began_at, scans = self.starts, self.now, 0
        starts.on_start(began_at, "shop", has_probe=has_probe, is_attempt=is_attempt)
        self.ready_s = None
        for run_s in range(1, duration_s + 1):
            self.now = began_at + run_s
            if self.now >= starts.scan_at or run_s == duration_s:
                starts.on_scan(self.now, is_listening=listens[0] <= run_s < listens[1])
                scans += 1
            if run_s >= ready_s and not starts.lacks_port:
                starts.on_ready(self.now)
                self.ready_s = self.ready_s or run_s
        return scans


def test_a_start_may_take_twice_as_long_as_the_longest_one_plus_half_a_minute():
    program, timeouts_s = Program(), []
    for ready_s in (math.inf, 65, 5, 400):
        program.run(500, ready_s=ready_s, has_probe=True)
        timeouts_s.append(program.starts.timeout_s)
    assert timeouts_s == [300, 160, 160, 830]


@pytest.mark.parametrize(("name", "timeout_s"), [("shop", 160), ("another command", 300)])
def test_a_stored_start_applies_only_to_the_same_command_and_probe(name, timeout_s):
    program = Program(cache_file.LongestStart(name, 65))
    program.run(1)
    assert program.starts.timeout_s == timeout_s


def test_a_program_that_has_listened_is_ready_only_once_it_listens_again():
    program = Program()
    program.run(200, (65, math.inf))
    assert (program.ready_s, 160 <= program.starts.timeout_s <= 200) == (10, True)
    for listens_s, ready_s in ((math.inf, None), (math.inf, None), (70, 70), (1, 10)):
        program.run(300, (listens_s, math.inf))
        assert program.ready_s == ready_s


@pytest.mark.parametrize(("closes_s", "has_failed"), [(30, True), (80, False)])
def test_a_program_fails_if_it_closes_its_port_during_the_probation(closes_s, has_failed):
    program = Program()
    program.run(100, (1, math.inf))
    program.run(closes_s + 10, (1, closes_s))
    assert (program.starts.has_lost_port, program.starts.lacks_port) == (has_failed, has_failed)


@pytest.mark.parametrize("earlier", [(math.inf, math.inf), (1, 50), (2000, math.inf)], ids=["never", "briefly", "late"])
def test_no_port_is_required_unless_one_was_open_from_the_start_until_the_restart(earlier):
    program = Program()
    assert program.run(3000, earlier) < 40
    program.run(20)
    assert (program.ready_s, program.starts.timeout_s) == (10, 50)


@pytest.mark.parametrize("how", [{"has_probe": True}, {"is_attempt": False}])
def test_no_port_is_required_with_a_probe_or_without_other_values(how):
    program = Program()
    program.run(100, (1, math.inf))
    program.run(20, **how)
    assert program.ready_s == 10
