"""The promises hold in the story of every past fault, and every planted bug breaks one.

Most stories concern the release engine. The first tier plays a tenth of those, which the commit's hash selects, and the
second tier plays the other nine tenths.
"""

import collections
import functools
import subprocess

import pytest

from tests.simulation.chain import command_runs, interpreter, planted, registry, scenario

# These tests may have to wait for all other system tests; see scripts/test. `play.CPU_S` ends a run that spins.
pytestmark = [pytest.mark.system, pytest.mark.timeout(7200)]

PARTS = 6
"""The runs are divided, so that several workers can share them."""
RELEASING_ACTIONS = frozenset(
    {"applications", "changes", "companions", "defaults", "edits", "generated_secrets", "holds", "hotfixes"}
    | {"migrations", "pins", "pipelines", "releases", "reverts", "secrets", "upgrades", "urgent_changes"}
)
"""The modules of `chain.actions` whose steps start or steer a release."""
STORE_AND_PERMISSION_ACTIONS = frozenset(
    {"clones", "coordinators", "direct_connections", "keys", "outboxes", "relay_tokens", "team_tokens"}
)
"""The modules whose steps keep a story in the first tier, even if it has a release."""


def concerns_release_engine(story):
    modules = {registry.STEPS[step.name].function.__module__.rpartition(".")[2] for step in story.steps}
    cuts_power = any(step.name.startswith("cut_power") for step in story.steps)
    return bool(modules & RELEASING_ACTIONS) and not modules & STORE_AND_PERMISSION_ACTIONS and not cuts_power


@functools.cache
def stories():
    """Return the stories by path, except for those that the test of the planted bugs plays."""
    registry.load()
    texts = {path: path.read_text() for path in sorted(command_runs.STORIES.iterdir())}
    return {path: scenario.parse(text) for path, text in texts.items() if text not in planted.STORIES.values()}


def divide(paths, count):
    """Return parts of about equal size. Stories that need the same chain stay together, because setting one up takes
    a third of a story's time.
    """
    groups, parts = collections.defaultdict(list), [[] for _ in range(count)]
    for path in paths:
        groups[stories()[path].setup].append(path)
    for group in sorted(groups.values(), key=len, reverse=True):
        min(parts, key=len).extend(group)
    return parts


def tenths():
    """Return the numbers from 0 to 9, of which one belongs to the first tier. Without a commit, all of them do."""
    command = ["git", "rev-parse", "HEAD"]
    commit = subprocess.run(command, cwd=command_runs.ROOT, capture_output=True, text=True, check=False)
    first_tier = range(10) if commit.returncode else [int(commit.stdout, 16) % 10]
    return [pytest.param(tenth, marks=() if tenth in first_tier else pytest.mark.extended) for tenth in range(10)]


def expect_promises_to_hold(paths):
    outcomes = command_runs.simulate(*paths, python=interpreter.command())
    command_runs.expect_kept(outcomes)
    assert len(outcomes) == len(paths)


@pytest.mark.parametrize("tenth", tenths())
def test_the_promises_hold_in_the_stories_of_the_release_engine(tenth):
    paths = [path for path, story in stories().items() if concerns_release_engine(story)]
    expect_promises_to_hold(divide(paths, 10)[tenth])


@pytest.mark.parametrize("part", range(PARTS))
def test_the_promises_hold_in_all_other_stories(part):
    paths = [path for path, story in stories().items() if not concerns_release_engine(story)]
    expect_promises_to_hold(divide(paths, PARTS)[part])


@pytest.mark.parametrize("part", range(PARTS))
def test_the_steps_of_every_bug_break_a_promise_only_if_the_bug_is_planted(part):
    bugs = list(planted.BUGS)[part::PARTS]
    # Steps that are given as text run without a bug.
    words = (word for bug in bugs for word in (bug, planted.STORIES[bug]))
    outcomes = command_runs.simulate("--plant", "own", *words, python=interpreter.command())
    assert len(outcomes) == 2 * len(bugs)
    command_runs.expect_found(outcomes[::2], bugs)
    command_runs.expect_kept(outcomes[1::2])
