"""The promises hold in the story of every past fault, and every planted bug breaks one."""

import pytest

from tests.simulation import test_chain
from tests.simulation.chain import planted

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

PARTS = 4
"""The runs are divided, so that several workers can share them."""


@pytest.mark.parametrize("part", range(PARTS))
def test_the_promises_hold_in_every_story(part):
    stories = sorted(test_chain.STORIES.iterdir())[part::PARTS]
    outcomes = test_chain.simulate(*stories)
    test_chain.expect_kept(outcomes)
    assert len(outcomes) == len(stories)


@pytest.mark.parametrize("part", range(PARTS))
def test_the_steps_of_every_bug_break_a_promise_only_if_the_bug_is_planted(part):
    bugs = list(planted.BUGS)[part::PARTS]
    test_chain.expect_found(test_chain.simulate("--plant", "own", *bugs), bugs)
    test_chain.expect_kept(test_chain.simulate(*bugs))
