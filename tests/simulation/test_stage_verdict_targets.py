"""The verdicts of staged changes meet their targets in a simulation of programs with hidden behaviours."""

import pytest

from tests.simulation import stage_verdicts
from tests.support import seeds


@pytest.fixture(params=[200, pytest.param(2000, marks=pytest.mark.soak)])
def numbers(request, record_property):
    first = 0 if request.param == 200 else seeds.draw() * request.param
    record_property("seed", first)
    return range(first, first + request.param)


@pytest.mark.parametrize(("sites", "target"), [(100, 0.005), (1000, 0.025)])
def test_few_good_changes_go_back(numbers, sites, target):
    assert stage_verdicts.count_returns(numbers, sites) <= target * len(numbers)


def test_no_change_that_always_fails_at_the_pilot_passes_its_first_stage(numbers):
    assert stage_verdicts.count_passes(numbers, 100, stage_verdicts.draw_certain_failure) == 0
