"""Disks of the store's members that go back in time: no acknowledged change is lost unnoticed, and there is no false
alarm.
"""

import copy

import pytest

from coordinator.store.backends.raft import core, log
from coordinator.store.backends.raft.disk import journal
from tests.simulation.old_disk_runs import lived
from tests.support import old_disk_world, raft_world

WORLDS = 16
SILENT_SEED = 88  # exposes the planted silence, which is rare; it runs first to save time


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)


def test_what_old_disks_have_lost_is_noticed(seed: int) -> None:
    has_loss = False
    for number in range(20 * WORLDS):  # about one world in fifteen loses something
        world = lived(WORLDS * seed + number)
        world.check_witnesses()
        has_loss = has_loss or bool(world.lost())
        if has_loss and number >= WORLDS - 1:
            break
    assert has_loss, "without a loss this shows nothing"


@pytest.mark.parametrize(
    "seed",
    [
        243,  # the newest sign of a term is the witness, also when a later leader shows an earlier place of that term
        1167,  # the leader crashed 40 ms after it had acknowledged, before any other member knew of it
    ],
)
def test_seeds_that_failed_once_hold(seed: int) -> None:
    lived(seed).check_witnesses()


def test_where_no_disk_was_put_back_nobody_speaks_of_a_loss(seed: int) -> None:
    for number in range(6):
        lived(WORLDS * seed + number, put_back=False).check_witnesses()


def test_a_planted_silence_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bug as it was: nobody compares what the others say with the own log, and what is committed is given up."""
    monkeypatch.setattr(core.Core, "_is_conflicting", lambda *_given: False)
    monkeypatch.setattr(core.Core, "is_missing", lambda *_given: False)
    assert any(world.lost() and not world.noticed for world in map(lived, (SILENT_SEED, *range(200))))


def returned_late() -> raft_world.Node:
    """The member that alone holds what was acknowledged, back once the others have removed that part of their log."""
    world = old_disk_world.World(2, 3)
    world.clients(40.0)
    world.run(2.0)
    kept, *others = world.nodes.values()
    copies = {node.name: copy.deepcopy(node.disk) for node in others}
    world.run(5.0)
    held = kept.core.log_summary().committed.index
    for node in (kept, *others):
        node.crash()
    for node in others:
        node.disk = copies[node.name]
        node.start()
    world.restored = True
    while min(node.core.log.prev.index for node in others) <= held:
        assert world.now < 30.0, "the others go on without it"
        world.run(world.now + 1.0)
    kept.start()
    world.run(world.now + 3.0)
    return kept


def test_a_member_gives_nothing_up_that_others_have_lost_and_compacted() -> None:
    kept = returned_late()
    assert kept.core.is_isolated, "it refuses by name"
    assert kept.world.installs == 0


def test_a_snapshot_that_nobody_compares_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bug as it was: a term is known only while its entry is in memory."""
    monkeypatch.setattr(log.Log, "past_term", log.Log.term_at)
    monkeypatch.setattr(core.Core, "would_discard_committed", lambda *_given: False)
    assert returned_late().world.installs
