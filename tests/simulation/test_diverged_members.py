"""Members compare their contents: each planted difference is found, and nothing else raises the alarm."""

import pytest

from coordinator.store.backends.raft import comparison, messages
from coordinator.store.backends.raft.disk import journal
from tests.simulation import raft_runs
from tests.support import comparing_world, world_seeds


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)
    for name, value in comparing_world.TIMES_S.items():
        monkeypatch.setattr(comparison, name, value)


def working(seed=1, size=3, formats=None):
    world = comparing_world.World(seed, size, formats)
    world.heal()
    assert world.work(3.0)
    return world


def results(world):
    return {(node.comparison.result.differing, node.comparison.result.has_majority) for node in world.nodes.values()}


@pytest.mark.parametrize("number", world_seeds.sweep(range(60), 4))
def test_no_run_without_a_planted_fault_raises_the_alarm(number, seed):
    formats = {1: {"m0": 0}, 2: {"m0": comparison.FORMAT + 1}}.get(number % 4)
    world = comparing_world.World(world_seeds.world(seed, number), (3, 3, 5)[number % 3], formats)
    raft_runs.live(world)
    assert not world.reported()
    assert world.results or formats, "no comparison has ended"


@pytest.mark.parametrize("fault", comparing_world.FAULTS)
@pytest.mark.parametrize(("size", "is_leader"), [(3, True), (3, False), (5, True)])
def test_a_planted_fault_is_found_and_its_member_does_not_lead(fault, size, is_leader, seed):
    world = working(world_seeds.world(seed, size + is_leader), size)
    victim = world.leader() if is_leader else world.followers()[0]
    world.plant(victim, fault)
    assert world.work(4.0)
    assert results(world) == {((victim.name,), True)}
    assert world.reported() == {victim.name}
    leader = world.leader()
    assert leader is not victim
    leader.enqueue_input(messages.TransferLeadership(victim.name))
    world.run(world.now + 0.5)
    assert world.leader() is leader
    assert victim.applied == leader.applied


def test_a_difference_that_is_gone_at_the_second_comparison_is_not_reported(monkeypatch):
    world = working()
    victim, on_digest = world.followers()[0], comparison.Comparison.on_digest
    wrong = [b"wrong"]
    monkeypatch.setattr(
        victim.comparison,
        "on_digest",
        lambda digest, now: on_digest(victim.comparison, wrong.pop() if wrong else digest, now),
    )
    world.work(4.0)
    assert not wrong
    assert not world.reported()


def test_a_diverged_member_votes_and_leads_if_no_other_member_can():
    world = working()
    leader, (victim, intact) = world.leader(), world.followers()
    world.plant(victim, comparing_world.wrong_key)
    world.work(4.0)
    intact.crash()
    assert world.work(0.3), "the diverged member completes the majority"
    leader.crash()
    intact.start()  # its log is too short to win
    world.run(world.now + 6.0)
    assert world.leader() is victim
    assert world.work(1.0)
    assert world.reported() == {victim.name}


def test_an_intact_member_wins_the_election_after_the_leader_has_failed():
    for seed in range(4):
        world = working(seed)
        leader, (victim, intact) = world.leader(), world.followers()
        world.plant(victim, comparing_world.extra_key)
        world.run(world.now + 4.0)
        leader.crash()
        world.run(world.now + 2.0)
        assert world.leader() is intact


def test_without_a_majority_the_leader_stays_and_the_store_keeps_working():
    world = working()
    leader, followers = world.leader(), world.followers()
    world.plant(followers[0], comparing_world.wrong_key)
    world.plant(followers[1], comparing_world.extra_key)
    assert world.work(4.0)
    assert results(world) == {(world.names, False)}
    assert world.leader() is leader


def test_a_member_stays_reported_while_it_is_offline_and_until_it_agrees():
    world = working()
    victim = world.followers()[0]
    world.plant(victim, comparing_world.missing_key)
    world.work(4.0)
    victim.crash()
    world.work(4.0)  # long enough for the member to need a snapshot, which repairs it
    assert world.leader().comparison.result.diverged == (victim.name,)
    victim.start()
    world.work(4.0)
    assert results(world) == {((), True)}


def test_a_standby_replaces_a_diverged_coordinator_only_shortly_after_a_comparison():
    world = working()
    leader, (victim, intact) = world.leader(), world.followers()
    world.plant(victim, comparing_world.wrong_lease)
    world.work(4.0)
    assert leader.comparison.should_take_over_from(victim.name, world.now)
    assert not leader.comparison.should_take_over_from(victim.name, world.now + comparison.TAKEOVER_S)
    assert not leader.comparison.should_take_over_from(intact.name, world.now)
    assert not intact.comparison.should_take_over_from(victim.name, world.now)
