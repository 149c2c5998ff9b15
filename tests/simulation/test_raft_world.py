"""The Raft core, its journal and its snapshots in a world that crashes, loses, repeats, reorders, parts and tears."""

import pytest

from coordinator.store.backends.raft import leadership, messages
from coordinator.store.backends.raft.disk import journal, transfer
from tests.simulation.raft_runs import live, lived, made
from tests.support import raft_world, world_seeds

SEGMENT_BYTES = 6000  # a journal goes on in a new file every second or so, whatever it holds then


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Room is promised in small steps here: the made-up disk copies a file whenever it is synced."""
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)


@pytest.mark.parametrize("number", world_seeds.sweep(range(40), 12))
def test_nothing_acknowledged_is_lost_and_every_property_of_raft_holds(
    number: int, seed: int, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    if number % 2:
        monkeypatch.setattr(journal, "SEGMENT_BYTES", SEGMENT_BYTES)
    played = world_seeds.world(seed, number)
    world = made(played)
    try:
        live(world)
    except AssertionError as problem:
        again = f".venv/bin/pytest '{request.node.nodeid}' --seed {seed}"
        world_seeds.fail(played, problem, world.story, again)


def test_seeds_that_failed_once_with_small_files_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "SEGMENT_BYTES", SEGMENT_BYTES)
    lived(6067)  # a journal went on in a new file with a tail that was cut there, and a snapshot took the files before


@pytest.mark.parametrize(
    "seed",
    [
        1010,  # a snapshot arrived whose tail stood in a file of the journal that went later
        1346,  # a member woke up as the leader of a term that was long over
    ],
)
def test_seeds_that_failed_once_hold(seed: int) -> None:
    lived(seed)


def test_the_simulation_notices_a_read_that_only_an_earlier_response_confirms(monkeypatch: pytest.MonkeyPatch) -> None:
    """The fault is planted in the rounds that go to only some of the followers, so the simulation must reach those."""
    start_round = leadership.LeaderState._start_round

    def trust_the_fastest(self, commit):
        outputs = start_round(self, commit)
        for member in self._fastest:
            self.others[member].round = self._round
        return outputs

    monkeypatch.setattr(leadership.LeaderState, "_start_round", trust_the_fastest)
    with pytest.raises(AssertionError, match="not confirmed by a majority"):
        lived(1)


def test_a_seed_gives_the_same_life_twice() -> None:
    one, other = lived(7), lived(7)
    assert one.log == other.log
    assert one.done == other.done
    assert one.leaders == other.leaders


def test_a_snapshot_is_installed_after_entries_that_are_committed_along_with_it() -> None:
    """An old append arrives with the last chunk: the snapshot replaces the state after the entries before its end."""
    world = raft_world.World(1, size=3)
    world.clients(10.0)
    world.run(3.0)
    leader = next(node for node in world.nodes.values() if node.core.leader_state is not None)
    behind = next(node for node in world.nodes.values() if node is not leader)
    world.blocked |= {(leader.name, behind.name), (behind.name, leader.name)}
    world.run(5.0)
    last, term = behind.core.log.last, leader.core.term
    chunk = transfer.SnapshotSender(leader.disk, 1 << 20).read_chunk(messages.SendChunk(behind.name, term, 0, None))
    assert chunk is not None
    assert chunk.last
    assert chunk.end.index > last.index + 2
    entries = (world.log[last.index + 1], world.log[last.index + 2])
    behind.paused = True
    behind.enqueue_input(messages.Received(leader.name, chunk))
    behind.enqueue_input(messages.Received(leader.name, messages.AppendEntries(term, last, entries, last.index + 2, 0)))
    behind.paused = False
    behind.process_inputs()
    world.run(5.1)
    assert behind.applied == chunk.end.index
