"""The Raft simulation with members that compare their contents, and with faults that change one member's state."""

import msgspec

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import comparison, messages
from tests.support import raft_world

TIMES_S = {"TICK_S": 0.2, "INTERVAL_S": 1.0, "AFTER_CHANGE_S": 0.3, "REPEAT_S": 0.5, "TIMEOUT_S": 2.0}
"""Replace the product's times, so that comparisons overlap with every kind of fault."""


def _first_item(state):
    return next(item for _key, item in state.keys.pairs())


def wrong_key(state):
    item = _first_item(state)
    changed = msgspec.structs.replace(item, value=item.value + b"?")
    return msgspec.structs.replace(state, keys=state.keys.replace(item.key, changed))


def missing_key(state):
    return msgspec.structs.replace(state, keys=state.keys.remove(_first_item(state).key))


def extra_key(state):
    item = msgspec.structs.replace(_first_item(state), key=b"/extra")
    return msgspec.structs.replace(state, keys=state.keys.insert(item.key, item))


def wrong_lease(state):
    key, lease = next(state.leases.pairs())
    return msgspec.structs.replace(state, leases=state.leases.replace(key, mvcc.Lease(lease.ttl_s + 1)))


FAULTS = (wrong_key, missing_key, extra_key, wrong_lease)


class Node(raft_world.Node):
    """Does what `comparing.Comparer` does in production."""

    def start(self):
        super().start()
        self.comparison = comparison.Comparison(self.core, self.world.names)
        self.computation = None
        self.is_captured = False
        self.world.after(0.0, lambda: self.world.connect(self))
        self.tick(self.incarnation)

    @property
    def digest_format(self):
        return self.world.formats.get(self.name, comparison.FORMAT)

    def crash(self):
        super().crash()
        for other in self.world.nodes.values():
            other.comparison.on_connection(self.name, 0, self.clock)

    def tick(self, incarnation):
        if self.up and incarnation == self.incarnation:
            if not self.paused and self.digest_format == comparison.FORMAT:
                self.carry_out(self.comparison.tick(self.clock))
            self.world.after(comparison.TICK_S, lambda: self.tick(incarnation))

    def carry_out(self, outputs):
        for output in outputs:
            match output:
                case comparison.Deliver(to, frame):
                    self.world.send_frame(self, self.world.nodes[to], frame)
                case comparison.Compute():
                    self.computation, self.is_captured = output, False
                    self.capture()
                case _:
                    self.world.results.add(self.comparison.result)
                    self.enqueue_input(output)

    def capture(self):
        computation = self.computation
        if computation is None or self.is_captured or self.applied < computation.index:
            return
        self.is_captured = True
        digest = list(comparison.hash_in_steps(self.state))[-1] if self.applied == computation.index else b""

        def finish():
            if self.up and self.computation is computation:
                self.carry_out(self.comparison.on_digest(digest, self.clock))

        self.world.after(self.world.source.uniform(0.0, 0.3), finish)

    def apply(self, entries):
        for entry in entries:
            super().apply((entry,))
            self.capture()

    def save_chunk(self, sender, chunk):
        super().save_chunk(sender, chunk)
        self.capture()

    def perform(self, outputs):
        if any(isinstance(output, messages.LeaderChanged) for output in outputs):
            self.comparison.on_leader_changed(self.clock)
        super().perform(outputs)


class World(raft_world.World):
    node_type = Node

    def __init__(self, seed, size, formats=None):
        self.formats = formats or {}
        """The members of other releases, with their digest formats."""
        self.results = set()
        """Every result that any member has held."""
        self.is_planted = False
        super().__init__(seed, size)

    def connect(self, node):
        for other in self.nodes.values():
            if other is not node and other.up and node.up:
                other.comparison.on_connection(node.name, node.digest_format, self.now)
                node.comparison.on_connection(other.name, other.digest_format, self.now)

    def send_frame(self, sender, receiver, frame):
        assert receiver.digest_format == comparison.FORMAT, "a member of another release got a frame"

        def arrive():
            if receiver.up and not receiver.paused and (sender.name, receiver.name) not in self.blocked:
                receiver.carry_out(receiver.comparison.on_frame(sender.name, frame, self.now))

        for _copy in range(1 + (self.source.random() < self.duplication)):
            if self.source.random() >= self.loss:
                self.after(self.source.uniform(*self.latency), arrive)

    def write(self, node, count):
        super().write(node, count)
        if self.source.random() < 0.2:
            ticket = next(self._numbers)
            node.proposals[ticket] = data = commands.encode(commands.LeaseGrant(float(ticket)))
            node.enqueue_input(messages.Propose(((ticket, data),)))

    def acknowledged(self, data):
        if isinstance(commands.decode(data), commands.Txn):
            super().acknowledged(data)

    def has_read(self, node, read):
        if not self.is_planted:
            super().has_read(node, read)

    def plant(self, node, fault):
        self.is_planted, node.state = True, fault(node.state)

    def leader(self):
        (node,) = (node for node in self.nodes.values() if node.up and node.core.leader_state is not None)
        return node

    def followers(self):
        return [node for node in self.nodes.values() if node.up and node.core.leader_state is None]

    def work(self, duration_s):
        """Let clients work for this long, and return whether any write was acknowledged."""
        before = len(self.done)
        self.clients(self.now + duration_s)
        self.run(self.now + duration_s)
        return len(self.done) > before

    def reported(self):
        """Return the members that any result has named."""
        return {member for result in self.results for member in result.differing}
