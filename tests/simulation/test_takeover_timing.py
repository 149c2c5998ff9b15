"""The failure detector beside the real Raft core: when a standby would take over from the active coordinator."""

import pytest

from coordinator.store.backends.raft import liveness, messages
from coordinator.store.backends.raft.disk import journal
from tests.support import raft_world
from tiercast.common import limits

STEP_S = 0.05


@pytest.fixture(autouse=True)
def small_files(monkeypatch):
    """The simulated disk copies a file whenever the file is synced."""
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)


class Node(raft_world.Node):
    """A member that feeds its detector as `member.Member` does. A paused member reads its frames when it resumes."""

    def start(self):
        self.liveness = liveness.Liveness(name for name in self.world.names if name != self.name)
        super().start()
        self.connect(connected=True)

    def crash(self):
        super().crash()
        self.connect(connected=False)

    def connect(self, *, connected):
        for other in self.world.nodes.values():
            if other is not self and other.up:
                other.liveness.connection_changed(self.name, connected=connected)

    def filter_inputs(self, inbox):
        for given in inbox:
            if isinstance(given, messages.Received):
                self.liveness.record_contact(given.sender, self.clock)
        return inbox

    def perform(self, outputs):
        for output in outputs:
            if isinstance(output, messages.LeaderChanged):
                self.liveness.leader_changed(output.leader, self.clock, leading=output.leading)
        super().perform(outputs)


class World(raft_world.World):
    node_type = Node

    def __init__(self, seed):
        super().__init__(seed, size=(3, 5)[seed % 2])
        self.similar_timeouts = False
        self.heal()
        self.run(5.0)

    def member(self, *, leading):
        return next(node for node in self.nodes.values() if (node.core.leader_state is not None) == leading)

    def until_failed(self, node, limit_s):
        """Return the seconds until a running member declares the node failed, or None."""
        began = self.now
        while self.now < began + limit_s:
            self.run(self.now + STEP_S)
            running = [other for other in self.nodes.values() if other.up and not other.paused]
            if any(other.liveness.has_failed(node.name, self.now) for other in running):
                return self.now - began
        return None


@pytest.mark.parametrize("leading", [True, False])
@pytest.mark.parametrize("fault", ["killed", "frozen", "cut off"])
def test_a_failed_member_is_noticed_long_before_its_lease_expires(fault, leading):
    times_s = []
    for seed in range(7):
        world = World(seed)
        node = world.member(leading=leading)
        if fault == "killed":
            node.crash()
        elif fault == "frozen":
            world.pause(node, 60.0)
        else:
            world.blocked |= {pair for name in world.names for pair in ((name, node.name), (node.name, name))}
        times_s.append(world.until_failed(node, limits.LEASE_TTL_S))
    assert None not in times_s
    assert sorted(times_s)[len(times_s) // 2] <= (1.2 if fault == "killed" else 1.6)


@pytest.mark.parametrize("seed", range(2))
def test_a_member_that_keeps_pausing_is_given_more_time_until_it_has_been_steady_for_a_minute(seed):
    world = World(seed)
    node = world.member(leading=False)
    for pause_s in (0.8, 2.0, 3.0, 4.0, 2.5):
        world.pause(node, pause_s)
        assert world.until_failed(node, pause_s + 2.0) is None
    assert world.until_failed(node, liveness.REMEMBERED_S) is None
    world.pause(node, 60.0)
    assert world.until_failed(node, 2.0) is not None


@pytest.mark.parametrize("pause_s", [1.0, 1.4, 3.0, 20.0])
@pytest.mark.parametrize("everyone", [True, False])
def test_a_member_does_not_blame_another_one_for_its_own_pause(everyone, pause_s):
    for seed in range(4):
        world = World(seed)
        healthy = world.member(leading=False)
        for node in world.nodes.values() if everyone else [world.member(leading=True)]:
            world.pause(node, pause_s + world.source.uniform(0, 0.1))
        assert world.until_failed(healthy, pause_s + 5.0) is None
