"""A member that starts again with an empty disk keeps the promises of its lost disk, even if that disk returns."""

import pytest

from coordinator.store.backends.raft import core, messages
from coordinator.store.backends.raft.disk import journal
from tests.support import emptied_member_world, world_seeds

FAULTS_S = 20.0
QUIET_S = 10.0


@pytest.fixture(autouse=True)
def small_files_and_terms(monkeypatch):
    """Random steps between terms would hide most double votes."""
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)
    monkeypatch.setattr(core, "MAX_TERM_STEP", 1)


def live(world):
    world.clients(FAULTS_S)
    world.after(1.0, lambda: world.faults(FAULTS_S))
    world.run(FAULTS_S)
    settle(world)


def settle(world):
    world.heal()
    world.run(world.now + QUIET_S / 2)
    before = len(world.done)
    world.clients(world.now + 2)
    world.run(world.now + QUIET_S / 2)
    assert len(world.done) > before, "the group accepts writes again"
    world.check_end()


@pytest.mark.parametrize("number", world_seeds.sweep(range(24), 8))
def test_raft_holds_while_members_are_emptied_and_replaced(number, seed, request):
    played = world_seeds.world(seed, number)
    world = emptied_member_world.World(played, (3, 3, 5)[played % 3], crash_rate=0.3)
    try:
        live(world)
    except AssertionError as problem:
        world_seeds.fail(played, problem, world.story, f".venv/bin/pytest '{request.node.nodeid}' --seed {seed}")


def run_until(world, condition):
    deadline = world.now + 30
    while not condition():
        assert world.now < deadline, "the story is stuck"
        world.run(world.now + 0.001)


def started(size=3):
    """Return a group with a fast network, its leader and its followers."""
    world = emptied_member_world.World(1, size)
    world.latency = (0.001, 0.002)
    run_until(world, lambda: all(node.core.commit for node in world.nodes.values()))
    leader, *followers = sorted(world.nodes.values(), key=lambda node: node.core.leader_state is None)
    return world, leader, *followers


def keep_only(world, *pairs):
    allowed = {(one.name, other.name) for pair in pairs for one, other in (pair, pair[::-1])}
    world.blocked = {(one, other) for one in world.names for other in world.names} - allowed


def meet_a_deposed_leader():
    """The successor has committed a write with the member that then loses its store."""
    world, deposed, successor, lost = started()
    keep_only(world, (successor, lost))
    successor.enqueue_input(messages.Received(deposed.name, messages.TimeoutNow(deposed.core.term)))
    run_until(world, lambda: successor.core.leader_state is not None)
    world.write(successor, 1)
    run_until(world, lambda: world.done)
    keep_only(world, (deposed, world.rejoin(lost.name)))
    world.write(deposed, 2)
    world.run(world.now + 3)
    settle(world)


def meet_a_second_candidate():
    """One follower has won a term with the member that then loses its store. The former leader wants the same term."""
    world, former, winner, lost = started()
    keep_only(world, (winner, lost))
    winner.enqueue_input(messages.Received(former.name, messages.TimeoutNow(former.core.term)))
    run_until(world, lambda: winner.core.leader_state is not None)
    emptied = world.rejoin(lost.name)
    world.promised_terms.clear()  # the story is about the vote, which comes after an acknowledgement
    keep_only(world, (former, emptied))
    world.run(world.now + 1)
    former.crash()
    former.start()
    world.run(world.now + 3)
    settle(world)


def meet_the_old_disk():
    """The old disk forms a majority with a member that has not learned of the replacement."""
    world, informed, uninformed, old = started()
    world.is_informed = lambda machine: machine is informed
    new = world.replace(old.name)
    world.run(world.now + 1)
    world.separated = {frozenset((one, other)) for one in (informed, new) for other in (uninformed, old)}
    world.clients(world.now + 5)
    world.run(world.now + 5)
    settle(world)


@pytest.mark.parametrize("story", [meet_a_deposed_leader, meet_a_second_candidate, meet_the_old_disk])
def test_an_emptied_member_keeps_the_promises_of_its_lost_disk(story):
    story()


@pytest.mark.parametrize(
    ("story", "fault"),
    [(meet_a_deposed_leader, "acknowledged a deposed leader"), (meet_a_second_candidate, "voted twice|two leaders")],
)
def test_the_simulation_notices_a_member_that_does_not_ask_for_the_terms(story, fault, monkeypatch):
    monkeypatch.setattr(core.Core, "awaited_members", ())
    with pytest.raises(AssertionError, match=fault):
        story()


def test_the_simulation_notices_a_term_from_a_member_that_still_accepts_the_old_disk(monkeypatch):
    monkeypatch.setattr(emptied_member_world.World, "accepts_greeting", lambda *_given: True)
    with pytest.raises(AssertionError, match=r"two|missed|lacks|deposed"):
        meet_the_old_disk()


def test_an_emptied_member_of_five_waits_for_every_other_member():
    world, _leader, absent, lost, *_others = started(5)
    absent.crash()
    emptied = world.rejoin(lost.name)
    world.run(world.now + 3)
    assert (emptied.core.awaited_members, emptied.applied) == ((absent.name,), 0)
    world.rejoin(absent.name)
    settle(world)
