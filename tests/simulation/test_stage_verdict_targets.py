"""The verdicts of staged changes meet their targets in a simulation of programs with hidden behaviours."""

import pytest

from tests.simulation import stage_verdicts, stage_watch
from tests.support import seeds


@pytest.fixture(params=[200, pytest.param(2000, marks=pytest.mark.soak)])
def numbers(request, record_property):
    first = 0 if request.param == 200 else seeds.draw() * request.param
    record_property("seed", first)
    return range(first, first + request.param)


@pytest.mark.parametrize(("sites", "target"), [(100, 0.005), (1000, 0.005)])
def test_few_good_changes_go_back(numbers, sites, target):
    assert stage_verdicts.count_returns(numbers, sites) <= target * len(numbers)


@pytest.mark.parametrize("restarts_shared_database", [False, True])
def test_the_watch_takes_hardly_any_good_change_back(numbers, restarts_shared_database):
    few = numbers[: len(numbers) // 4]
    returns = sum(stage_watch.goes_back(one, 1000, restarts_shared_database=restarts_shared_database) for one in few)
    assert returns <= 0.001 * len(few)


def test_no_change_that_always_fails_at_the_pilot_passes_its_first_stage(numbers):
    assert stage_verdicts.count_passes(numbers, 100, stage_verdicts.draw_certain_failure) == 0


def test_few_good_changes_of_batch_workers_go_back(numbers):
    few = numbers[: len(numbers) // 2]
    assert stage_verdicts.count_returns(few, 100, is_batch=True) <= 0.01 * len(few)


def test_a_batch_worker_stops_a_change_that_it_rejects_or_cannot_start_with(numbers):
    def draw(rng, _run_s):
        return rng.choice((stage_verdicts.Behaviour(rejects=True), stage_verdicts.Behaviour(crashes_after_s=0.0)))

    assert stage_verdicts.count_passes(numbers[: len(numbers) // 4], 100, draw, is_batch=True) == 0


def test_a_pilot_that_shuts_down_neither_takes_a_good_change_back_nor_lets_a_wrong_one_pass(numbers):
    few = numbers[: len(numbers) // 10]
    assert stage_verdicts.count_returns(few, 100, loses_pilot=True) <= 0.01 * len(few)
    assert stage_verdicts.count_passes(few, 100, stage_verdicts.draw_certain_failure, loses_pilot=True) == 0
