"""The promises hold in the story of every past fault, and every planted bug breaks one."""

import collections

import pytest

from tests.simulation.chain import command_runs, interpreter, planted, registry, scenario

# These tests may have to wait for all other system tests; see the Makefile. `play.CPU_S` ends a run that spins.
pytestmark = [pytest.mark.system, pytest.mark.timeout(7200)]

PARTS = 6
"""The runs are divided, so that several workers can share them."""


def stories_by_setup():
    """Return the stories in groups that need the same chain, because setting one up takes a third of a story's time."""
    registry.load()
    groups = collections.defaultdict(list)
    for path in sorted(command_runs.STORIES.iterdir()):
        groups[scenario.parse(path.read_text()).setup].append(path)
    return sorted(groups.values(), key=len, reverse=True)


@pytest.mark.parametrize("part", range(PARTS))
def test_the_promises_hold_in_every_story(part):
    stories = [path for group in stories_by_setup()[part::PARTS] for path in group]
    outcomes = command_runs.simulate(*stories, python=interpreter.command())
    command_runs.expect_kept(outcomes)
    assert len(outcomes) == len(stories)


@pytest.mark.parametrize("part", range(PARTS))
def test_the_steps_of_every_bug_break_a_promise_only_if_the_bug_is_planted(part):
    bugs = list(planted.BUGS)[part::PARTS]
    # Steps that are given as text run without a bug.
    words = (word for bug in bugs for word in (bug, planted.STORIES[bug]))
    outcomes = command_runs.simulate("--plant", "own", *words, python=interpreter.command())
    assert len(outcomes) == 2 * len(bugs)
    command_runs.expect_found(outcomes[::2], bugs)
    command_runs.expect_kept(outcomes[1::2])
