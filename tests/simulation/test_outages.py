"""The whole tree through full disks, silent connections, power cuts of any servers and a clock that is set."""

from collections.abc import Callable

import pytest

from tests.simulation import outages, runs
from tests.support import world_seeds
from tiercast.common import limits
from tiercast_core.propagation.child import object_verifier

WORLDS = 4
SEEDS_FOR_A_BUG = 200
QUIET_WORLD = 5000
ROOM_AGAIN_S = 8.0


def play(number: int) -> None:
    """One world; where it fails, the test ends with its events."""
    one = runs.Run(number)
    try:
        runs.live(one, kind=outages.Outages)
    except AssertionError as problem:
        again = f".venv/bin/python -m tests.simulation --outages {number}"
        world_seeds.fail(number, problem, one.stage.engine.story, again)


@pytest.mark.soak
def test_outages_break_no_invariant_and_every_server_converges_afterwards(seed: int) -> None:
    for number in range(WORLDS):
        play(world_seeds.world(seed, number))


def test_whenever_a_disk_has_room_again_its_server_converges_within_seconds() -> None:
    """A refused revision is tried again at an interval, of which any part may be left."""
    one = runs.Run(QUIET_WORLD)
    stage = one.stage
    stage.engine.run(runs.START_S, lambda: stage.mic is not None)
    for name in stage.design.everyone()[1:]:
        stage.enroll(name)
        stage.servers[name].start()
    stage.design.well()
    stage.apply()
    stage.settle(runs.CONVERGE_S)
    server = stage.servers[stage.design.everyone()[-1]]
    for full_s in range(2, 14):
        server.disk.full = True
        stage.design.turn(full_s)
        stage.apply()
        stage.run(full_s)
        assert not stage.converged()
        server.disk.full = False
        stage.settle(ROOM_AGAIN_S)


def full_disks_count_as_written(patch: pytest.MonkeyPatch) -> None:
    """A revision is run though the disk had no room for it: after a restart the server has no record of it."""
    honest = object_verifier.Verifier.on_stored
    patch.setattr(object_verifier.Verifier, "on_stored", lambda self, ticket, *_problem: honest(self, ticket))


def silence_is_no_reason(patch: pytest.MonkeyPatch) -> None:
    """A link counts as open until one of its ends closes it."""
    patch.setattr(limits, "SILENT_S", 1e9)


RARE = {full_disks_count_as_written: 2, silence_is_no_reason: 4}
"""Seeds that show what the ones before them do not: played first, to save time. All others follow."""


@pytest.mark.system
@pytest.mark.parametrize("bug", RARE)
def test_a_planted_bug_is_found(bug: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    for seed in sorted(range(SEEDS_FOR_A_BUG), key=lambda seed: seed != RARE[bug]):
        try:
            runs.live(runs.Run(seed), kind=outages.Outages)
        except AssertionError as found:  # the checkers', or one that production code keeps on
            print(f"{bug.__name__}: seed {seed}: {str(found)[:200]}")
            return
    pytest.fail(f"{bug.__name__} stays unnoticed in {SEEDS_FOR_A_BUG} seeds")
