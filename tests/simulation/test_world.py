"""The tree under faults: nothing untrue at any moment, and everything as it should be once it is left in peace."""

import os
import pathlib
import subprocess
import sys
from collections.abc import Iterable

import pytest

from tests import conftest
from tests.simulation import planted, runs
from tests.support import world_seeds

ROOT = pathlib.Path(__file__).parents[2]
SEEDS = 50
CHUNK = 5
SEEDS_FOR_A_BUG = 200


def play(number: int) -> None:
    """One world; where it fails, the test ends with its events."""
    one = runs.Run(number)
    try:
        runs.live(one)
    except AssertionError as problem:
        again = f".venv/bin/python -m tests.simulation {number}"
        world_seeds.fail(number, problem, one.stage.engine.story, again)


def play_all(numbers: Iterable[int]) -> None:
    for number in numbers:
        play(number)


@pytest.mark.parametrize("first", world_seeds.sweep(range(0, SEEDS, CHUNK), 1))
def test_invariants_hold_under_faults_and_every_server_converges_afterwards(first: int, seed: int) -> None:
    play_all(world_seeds.world(seed, number) for number in range(first, first + CHUNK))


def test_another_seed_plays_other_worlds() -> None:
    usual = {world_seeds.world(conftest.SEED, number) for number in range(SEEDS)}
    assert usual == set(range(SEEDS))
    assert not usual & {world_seeds.world(7, number) for number in range(SEEDS)}


def test_a_world_that_fails_shows_its_events_and_the_command_that_plays_it_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    planted.ack_early(monkeypatch)
    with pytest.raises(pytest.fail.Exception, match="I5") as failed:
        play_all(range(SEEDS_FOR_A_BUG))
    reported = str(failed.value).splitlines()
    assert any("apply" in line for line in reported)
    assert reported[-1].startswith("play it again: .venv/bin/python -m tests.simulation ")
    again = subprocess.run(
        [sys.executable, "-m", "tests.simulation", reported[-1].split()[-1]],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    assert "converged" in again.stdout.splitlines()[-1], "without the planted bug"


@pytest.mark.system
def test_one_seed_is_one_story_in_any_process() -> None:
    script = "from tests.simulation import runs; print(runs.run(3)[0].engine.digest)"
    found = {
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": salt, "PYTHONPATH": str(ROOT)},
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for salt in ("1", "2")
    }
    assert len(found) == 1
    assert found == {runs.run(3)[0].engine.digest + "\n"}


RARE = {
    "accept_older": 5,
    "relay_acks_its_own_version": 2,
    "absent_servers_stay_ready": 16,
    "acks_lost_among_others": 1,
    "start_before_stop": 1,
    "used_up_numbers": 19,
}
"""Seeds that show what most do not, by bug: played first, to save time. All others follow."""


@pytest.mark.parametrize("bug", world_seeds.sweep(planted.BUGS, 1))
def test_a_planted_bug_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    planted.BUGS[bug](monkeypatch)
    for seed in sorted(range(SEEDS_FOR_A_BUG), key=lambda seed: seed != RARE.get(bug)):
        try:
            runs.run(seed)
        except AssertionError as found:  # the checkers', or one that production code keeps on
            print(f"{bug}: seed {seed}: {str(found)[:200]}")
            return
    pytest.fail(f"{bug} stays unnoticed in {SEEDS_FOR_A_BUG} seeds")


def put_back_the_disk_of_a_server_that_has_left() -> None:
    """An unassigned server gets a disk back whose document still names it."""
    one = runs.Run(0)
    runs.live(one, faults_s=0.0)
    stage = one.stage
    server = stage.servers[stage.design.sites["north"][-1]]
    old_disk = dict(server.disk.files)
    stage.design.remove_server(server.name)
    stage.apply()
    stage.settle(runs.CONVERGE_S)
    stage.rest(runs.REST_S)
    server.power_off()
    server.disk.files = old_disk
    stage.checks.disk_lost(f"shell {server.name}")
    server.power_on()
    stage.run(runs.CONVERGE_S)
    stage.rest(runs.CONVERGE_S)
    assert not server.nodes, "the server runs its roles instead of staying at rest"


def test_a_server_that_has_left_stays_at_rest_when_its_old_disk_is_put_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    put_back_the_disk_of_a_server_that_has_left()
    planted.parked_servers_keep_their_place(monkeypatch)
    with pytest.raises(AssertionError, match="rest"):
        put_back_the_disk_of_a_server_that_has_left()
