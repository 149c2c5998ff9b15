"""The promises hold in the story of every past fault, and every planted bug breaks one."""

import pytest

from tests.simulation.chain import command_runs, planted

pytestmark = [pytest.mark.system, pytest.mark.timeout(2400)]

PARTS = 4
"""The runs are divided, so that several workers can share them."""


@pytest.mark.parametrize("part", range(PARTS))
def test_the_promises_hold_in_every_story(part):
    stories = sorted(command_runs.STORIES.iterdir())[part::PARTS]
    outcomes = command_runs.simulate(*stories)
    command_runs.expect_kept(outcomes)
    assert len(outcomes) == len(stories)


@pytest.mark.parametrize("part", range(PARTS))
def test_the_steps_of_every_bug_break_a_promise_only_if_the_bug_is_planted(part):
    bugs = list(planted.BUGS)[part::PARTS]
    command_runs.expect_found(command_runs.simulate("--plant", "own", *bugs), bugs)
    command_runs.expect_kept(command_runs.simulate(*bugs))
