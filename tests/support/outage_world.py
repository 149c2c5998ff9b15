"""Extends `raft_world` with outages of machines and networks.

The outages are full disks, long packet loss, clock drift, and simultaneous power failures of any members. With
`put_back`, disks are also restored from old copies. Raft then guarantees less, so the checks of `old_disk_world` apply.
"""

import errno
from collections.abc import Iterable

from coordinator.store.backends.raft import disk_space, messages, proposal_queue
from tests.support import old_disk_world, raft_world
from tiercast import errors

FULL_S = (0.5, 8.0)
SILENT_S = (2.0, 8.0)
AWAY_S = (0.05, 3.0)
ALONE = 0.4
"""The share of outages that affect only the leader."""
BOTH = 0.7
EVERY_S = (0.5, 4.0)
CUTS = 3
STEP_S = 0.0005
SERVED = 5
SERVED_S = 3.0
"""During this time, a leader runs out of disk space and another leader is elected."""
RATES = (0.6, 1.6)
"""The range of clock speeds. Real clocks differ by less than a thousandth."""


class Node(raft_world.Node):
    """A member with a disk of limited size and its own clock."""

    def __init__(self, world: World, name: str) -> None:
        self.began = world.clocks.uniform(0, 1e6)
        self.rate = world.clocks.uniform(*RATES)
        self.full_until = 0.0
        super().__init__(world, name)

    @property
    def clock(self) -> float:
        return self.began + self.world.now * self.rate

    def until(self, deadline: float) -> float:
        return (deadline - self.clock) / self.rate

    def start(self) -> None:
        self.disk.full = self.world.now < self.full_until
        super().start()
        self.disk_space = disk_space.DiskSpace(self.opened.writer, alone=False)

    def filter_inputs(self, inbox: list[messages.Input]) -> list[messages.Input]:
        """Drop or reject the inputs for which the disk has no space, as `member` does."""
        self.disk.full = self.world.now < self.full_until
        received = [one for one in inbox if not isinstance(one, messages.Propose)]
        size = sum(map(proposal_queue.received_bytes, received))
        received = self.reserve_space(size) + self.disk_space.filter_inputs(received, size, self.core.term)
        requests = [item for one in inbox if isinstance(one, messages.Propose) for item in one.items]
        return [*received, messages.Propose(self.admitted(requests))] if requests else received

    def admitted(self, requests: list[tuple[int, bytes]]) -> tuple[tuple[int, bytes], ...]:
        """The commands that the leader accepts."""
        for reported in self.reserve_space(sum(len(data) + proposal_queue.ENTRY_BYTES for _ticket, data in requests)):
            self.core.full = reported.full  # the consequences are handled at the next heartbeat
        passed, size = [], 0
        for ticket, data in requests:
            needed = size + len(data) + proposal_queue.ENTRY_BYTES
            refusal = self.disk_space.error_if_no_space(data, needed, self.core, self.clock)
            if refusal is None:
                size = needed
                passed.append((ticket, data))
                continue
            self.world.turned_away += 1
            self.world.refusals.append(refusal)
            self.decline(ticket)
        return tuple(passed)

    def reserve_space(self, size_bytes: int) -> list[messages.DiskSpaceChanged]:
        if self.disk_space.needs_reservation(size_bytes, self.clock):
            self.disk_space.reserve(size_bytes, self.clock)
        return [] if self.disk_space.full == self.core.full else [messages.DiskSpaceChanged(self.disk_space.full)]

    def maybe_snapshot(self) -> None:
        try:
            super().maybe_snapshot()
        except OSError as problem:
            if problem.errno != errno.ENOSPC:  # it is resent, as in production
                raise


class World(old_disk_world.World):
    """A Raft simulation with outages. They use a separate random source, so a seed's other faults stay the same."""

    node_type = Node

    def __init__(self, seed: int, size: int, *, put_back: bool = False) -> None:
        self.clocks = raft_world.random.Random(seed)
        self.outages = raft_world.random.Random(~seed)
        self.reads_answered = 0
        self.turned_away = 0
        """How often a disk was full."""
        self.refusals: list[errors.TiercastError] = []
        """The responses to the clients that requested changes during that time."""
        self.silent: set[tuple[str, str]] = set()
        super().__init__(seed, size, put_back=put_back)

    def arrive(self, sender: str, to: str, message: messages.Message) -> None:
        if (sender, to) not in self.silent:
            super().arrive(sender, to, message)

    def heal(self) -> None:
        self.silent.clear()
        for node in self.nodes.values():
            node.full_until = 0.0
        super().heal()

    def faults(self, until: float) -> None:
        if not self.story:
            self.outage(until)
        super().faults(until)

    def outage(self, until: float) -> None:
        """Inject one outage after another until the given time. Each outage ends automatically."""
        if self.now >= until:
            return
        draw = self.outages
        some = draw.sample(self.names, draw.randint(1, len(self.names)))
        leading = [node.name for node in self.nodes.values() if node.up and node.core.leader_state is not None]
        if leading and draw.random() < ALONE:
            some = leading[-1:]
        kind = draw.choice((self.fill, self.fall_silent, self.cut_power))
        self.story.append((self.now, f"fault: {kind.__name__} at {', '.join(some)}"))
        kind(some)
        self.after(draw.uniform(*EVERY_S), lambda: self.outage(until))

    def fill(self, some: Iterable[str]) -> None:
        """Make the disks of these members full for a while."""
        for name in some:
            self.nodes[name].full_until = self.now + self.outages.uniform(*FULL_S)

    def fall_silent(self, some: Iterable[str]) -> None:
        """Drop the packets to these members, and often from them, without notifying either end of a connection."""
        self.fault_times.append(self.now)
        for name in some:
            pairs = {(other, name) for other in self.names if other != name}
            if self.outages.random() < BOTH:
                pairs |= {(name, other) for other, _name in pairs}
            self.silent |= pairs
            self.after(self.outages.uniform(*SILENT_S), lambda pairs=pairs: self.silent.difference_update(pairs))

    def cut_power(self, some: Iterable[str]) -> None:
        """Cut the power of these members simultaneously. Each disk keeps synced data and any part of the rest."""
        for name in some:
            node = self.nodes[name]
            if node.up:
                node.crash()
                self.after(self.outages.uniform(*AWAY_S), lambda node=node: None if node.up else node.start())

    # Checks on the idle group, after all faults.

    def run_out_of_room(self) -> None:
        """Fill the leader's disk first and then all disks, for the duration of the check."""
        first = self.leader()
        first.full_until = float("inf")
        self.goes_on("while the disk of one member is full")
        assert self.leader() is not first, "a member with a full disk leads while others have room"
        for node in self.nodes.values():
            node.full_until = float("inf")
        self.fail_without_room()
        done = -1
        for _ in range(SERVED):  # until the previously reserved space is used up
            done, self.refusals, reads = len(self.done), [], self.reads_answered
            self.serve()
            if len(self.done) == done:
                break
        assert len(self.done) == done, "nothing is acknowledged without room"
        assert self.reads_answered > reads, "full disks refuse changes, not reads"
        kinds = {type(refusal) for refusal in self.refusals}
        assert kinds == {errors.NoSpaceError}, f"where all disks are full, that is said: {kinds}"
        for node in self.nodes.values():
            node.full_until = 0.0
        self.goes_on("once there is room")

    def fail_without_room(self) -> None:
        """Repeatedly cut all members' power while one is writing. A leader must then be elected on full disks."""
        for _ in range(CUTS):
            self.clients(self.now + SERVED_S)
            self.run(self.now + self.outages.uniform(0.5, SERVED_S))
            until = self.now + SERVED_S
            while self.now < until and not any(node.busy for node in self.nodes.values()):
                self.run(self.now + STEP_S)
            for node in self.nodes.values():
                node.crash()
                node.start()
        self.run(self.now + 2 * SERVED_S)

    def leader(self) -> Node:
        (leading,) = (node for node in self.nodes.values() if node.core.leader_state is not None)
        return leading

    def goes_on(self, when: str) -> None:
        self.serve()
        done = len(self.done)
        self.serve()
        assert len(self.done) > done, f"changes go on {when}"

    def serve(self) -> None:
        """Let clients send requests for a while, and check that they get responses."""
        self.clients(self.now + SERVED_S)
        self.run(self.now + SERVED_S + 1.0)

    def has_read(self, node: raft_world.Node, read: raft_world.Read) -> None:
        self.reads_answered += 1
        super().has_read(node, read)
