"""Staged rollouts and unconfirmed revisions under faults: every server runs what its newest target says."""

import pytest

from tests.simulation import changes, planted, runs
from tests.support import world_seeds

SEEDS = 8
CHUNK = 4
SEEDS_FOR_A_BUG = 100
RARE = {
    "unconfirmed_stays": 5,
    "a_restart_gives_more_time": 34,
    "nodes_run_what_is_active": 5,
    "one_expectation_for_all": 3,
}
"""Played first, to save time."""


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_servers_run_what_stages_and_confirmations_say(first: int, seed: int) -> None:
    for number in range(first, first + CHUNK):
        one = runs.Run(world_seeds.world(seed, number))
        try:
            runs.live(one, kind=changes.Changes)
        except AssertionError as problem:
            again = f".venv/bin/python -m tests.simulation --changes {number}"
            world_seeds.fail(number, problem, one.stage.engine.story, again)


@pytest.mark.parametrize("bug", planted.IN_CHANGES)
def test_a_planted_bug_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    planted.IN_CHANGES[bug](monkeypatch)
    for number in sorted(range(SEEDS_FOR_A_BUG), key=lambda number: number != RARE.get(bug)):
        try:
            runs.live(runs.Run(number), kind=changes.Changes)
        except AssertionError as found:
            print(f"{bug}: seed {number}: {str(found)[:200]}")
            return
    pytest.fail(f"{bug} stays unnoticed in {SEEDS_FOR_A_BUG} seeds")
