"""Extends `raft_world` with one more fault: a member's disk is restored from an old copy.

Raft guarantees nothing in that case, so a loss is not a violation here. The simulation checks that every loss is
detected: either a member reports entries that the others lack, or the log contradicts a position that the servers have
recorded.
"""

import copy
import itertools
from collections.abc import Callable

from coordinator.store.backends.raft import catching_up, lost_commits, messages
from tests.support import raft_world

SHOWN_S = 1.0  # interval at which the store's position is published to the servers
GREETS_S = 0.3
WITNESSED_S = 1.5


class World(raft_world.World):
    """A Raft simulation in which disks are restored from old copies."""

    def __init__(self, seed: int, size: int, *, put_back: bool = True) -> None:
        """Without `put_back`, no disk is restored, and every Raft invariant holds as usual."""
        self.put_back = put_back
        self.copies: dict[str, object] = {}
        self.restored = False
        self.summaries_sent: set[tuple[str, str, int]] = set()
        self.summary_received_at: dict[tuple[str, str], float] = {}
        """When a member sent its log summary to another member."""
        self.shown: dict[int, tuple[float, lost_commits.port.CommitPoint]] = {}
        """The newest position of each term, as the servers record it."""
        self.broken = ""
        """The first Raft invariant that was violated."""
        self.noticed: dict[str, str] = {}
        super().__init__(seed, size)
        self.repeat(GREETS_S, self.greet)
        self.repeat(SHOWN_S, self.show)

    def repeat(self, every: float, act: Callable[[], None]) -> None:
        def repeat() -> None:
            act()
            self.after(every, repeat)

        self.after(every * self.source.random(), repeat)

    # The work of the I/O layers in production.

    def greet(self) -> None:
        """Reconnect after a start, and exchange log summaries. Members that are catching up query a leader."""
        up = [node for node in self.nodes.values() if node.up]
        for one, other in itertools.permutations(up, 2):
            self.meet(one, other)
        for node in up:
            if node.core.is_isolated:
                self.noticed.setdefault("holds what the others lack", node.name)
            leader = self.nodes.get(node.core.leader or "")
            if not node.core.may_vote and leader is not None and leader.core.leader_state is not None:
                self.catch_up(node, leader)

    def meet(self, one: raft_world.Node, other: raft_world.Node) -> None:
        link = (one.name, other.name, one.incarnation * 1000 + other.incarnation)
        if link not in self.summaries_sent and link[:2] not in self.blocked:
            self.summaries_sent.add(link)
            other.log_summaries[one.name] = one.core.log_summary()
            self.summary_received_at[other.name, one.name] = self.now
            other.enqueue_input(messages.LogSummaryReceived(one.name, one.core.log_summary()))

    def arrive(self, sender: str, to: str, message: messages.Message) -> None:
        """The log summary is the first message on a connection."""
        if self.nodes[sender].up and self.nodes[to].up:
            self.meet(self.nodes[sender], self.nodes[to])
        super().arrive(sender, to, message)

    def catch_up(self, node: raft_world.Node, leader: raft_world.Node) -> None:
        confirmed = leader.core.leader_state.has_quorum(leader.clock - 0.2) and not leader.paused
        own_term = leader.core.log.term_at(leader.core.commit) == leader.core.term
        if confirmed and own_term and node.applied >= leader.core.commit:
            catching_up.remove_marker(node.disk)
            node.enqueue_input(messages.CaughtUp())

    def show(self) -> None:
        """Publish the active coordinator's heartbeat, which every server keeps."""
        for node in self.nodes.values():
            if node.up and node.core.leader_state is not None and node.core.leader_state.has_quorum(node.clock - 0.5):
                point = lost_commits.commit_point(node.core, "")
                known = self.shown.get(point.term)
                if known is None or known[1].index < point.index:
                    self.shown[point.term] = self.now, point

    # The fault.

    def faults(self, until: float) -> None:
        """Occasionally copy the disk of a stopped member, or restore the disk from its last copy."""
        node = self.nodes[self.source.choice(self.names)]
        if self.put_back and node.up and self.now < until and self.source.random() < 0.25:
            node.crash()
            held = self.copies.get(node.name)
            if held is None or self.source.random() < 0.3:
                self.copies[node.name] = copy.deepcopy(node.disk)
            else:
                node.disk = copy.deepcopy(held)
                self.story.append((self.now, f"fault: the disk of {node.name} is put back from a copy"))
                self.restored = True
            self.after(self.source.uniform(0.1, 3), lambda: None if node.up else node.start())
        super().faults(until)

    # The checks.

    def committed(self, entry: object, term: int) -> None:
        self.tried(lambda: raft_world.World.committed(self, entry, term))

    def has_read(self, node: raft_world.Node, read: raft_world.Read) -> None:
        self.tried(lambda: raft_world.World.has_read(self, node, read))
        claims = {
            other: text
            for other, text in node.log_summaries.items()
            if self.summary_received_at[node.name, other] <= read.at
        }
        shown = [point for at, point in self.shown.values() if at <= read.at]
        for reported in lost_commits.find_missing(node.core, claims, shown):
            self.noticed.setdefault(reported, node.name)

    def elected(self, node: raft_world.Node, term: int) -> None:
        self.tried(lambda: raft_world.World.elected(self, node, term))

    def tried(self, check: Callable[[], None]) -> None:
        try:
            check()
        except AssertionError as problem:
            if not self.restored:
                raise
            self.broken = self.broken or f"{self.now:.1f} s: {problem}"

    def lost(self) -> list[bytes]:
        """Return the acknowledged writes that no leader has.

        Only writes that servers had time to record before a fault count.
        """
        leaders = [node for node in self.nodes.values() if node.up and node.core.leader_state is not None]
        held = {key for node in leaders for key, _item in node.state.keys.pairs()}
        witnessed = [
            data
            for data, at in self.done.items()
            if not any(at <= problem <= at + WITNESSED_S for problem in self.fault_times)
        ]
        return [data for data in witnessed if raft_world.key_of(data) not in held]

    def check_witnesses(self) -> None:
        """Check after the faults that every loss was detected. If no disk was restored, no loss may be reported."""
        lost = self.lost()
        for node in self.nodes.values():
            if node.core.is_isolated:
                self.noticed.setdefault("holds what the others lack", node.name)
        assert self.noticed or not lost, f"{len(lost)} acknowledged changes are gone, unnoticed ({self.broken})"
        assert self.restored or not self.noticed, f"a false alarm: {self.noticed}"
