"""Extends `raft_world` with members that start again with an empty disk, as after `store rejoin` or a replacement.

A replaced machine may keep running with its old disk and its old key, or return later. Each member learns of a revoked
key at its own time. Connections and greetings follow the rules of `transport`, and a member catches up with a real read
barrier. Every invariant of Raft must hold, and no member may vote twice in a term or acknowledge a deposed leader.
"""

import functools
import itertools

from coordinator.store.backends.raft import catching_up, messages
from coordinator.store.backends.raft.disk import journal
from tests.support import raft_world, store_disk

DIAL_S = 0.15


class Machine(raft_world.Node):
    """One disk of a member, with its key."""

    def __init__(self, world, name):
        super().__init__(world, name)
        self.key = name
        self.known_revocations = 0
        """Stored outside the store, so it survives a crash and a `store rejoin`."""
        self.connections = set()
        """The accepted connections, as the sender and its incarnation."""
        self.step = None

    def start(self):
        self.connections, self.is_asking = set(), False
        super().start()
        self.step = self._current_step()

    def empty(self):
        self.disk = store_disk.FakeFiles()
        identity = journal.Identity(raft_world.CLUSTER, self.name, self.world.names)
        catching_up.recreate_member(self.disk, identity, store_disk.SeededRandom(self.world.source.getrandbits(32)))

    def rejects(self, other):
        return other.key in self.world.revoked_keys[: self.known_revocations]

    def send(self, to, message):
        self.world.transmit(self, to, message)

    def _current_step(self):
        return self.core.awaited_members, self.core.may_vote, self.known_revocations

    def set_timer(self):
        """Called after every batch, and so after every step of a replacement."""
        super().set_timer()
        if self.step not in {None, self._current_step()}:
            self.step = self._current_step()
            self.world.after_step(self)


class World(raft_world.World):
    node_type = Machine

    def __init__(self, seed, size, crash_rate=0.0):
        """`crash_rate` is the probability that a machine crashes after a step of a replacement."""
        self.crash_rate = crash_rate
        self.revoked_keys = []
        self.old_machines = []
        self.votes, self.promised_terms, self.barriers = {}, {}, {}
        self.is_informed = lambda _machine: self.source.random() < 0.1
        self.separated = set()
        """Pairs of machines that cannot reach each other. `blocked` applies to all machines of two members."""
        self.catch_ups = 0
        super().__init__(seed, size)
        self._dial()

    @property
    def machines(self):
        return [*self.nodes.values(), *self.old_machines]

    # The transport.

    def _dial(self):
        running = [machine for machine in self.machines if machine.up and not machine.paused]
        for machine in running:
            if machine.known_revocations < len(self.revoked_keys) and self.is_informed(machine):
                machine.known_revocations += 1
                machine.set_timer()
            if not machine.core.may_vote and not machine.is_asking:
                self._ask_for_barrier(machine)
        for sender, receiver in itertools.permutations(running, 2):
            self._connect(sender, receiver)
        self.after(DIAL_S, self._dial)

    def _can_reach(self, sender, receiver):
        is_cut = (sender.name, receiver.name) in self.blocked or frozenset((sender, receiver)) in self.separated
        return receiver.up and sender.name != receiver.name and not is_cut and not receiver.rejects(sender)

    def _connect(self, sender, receiver):
        connection = sender, sender.incarnation
        if connection in receiver.connections or sender.rejects(receiver) or not self._can_reach(sender, receiver):
            return
        if not self.accepts_greeting(sender, receiver):
            return
        summary = sender.core.log_summary()
        if not summary.term:
            receiver.connections = {one for one in receiver.connections if one[0].name != sender.name}
        receiver.connections.add(connection)
        receiver.enqueue_input(messages.LogSummaryReceived(sender.name, summary))
        sender.enqueue_input(messages.Reconnected(receiver.name))

    def accepts_greeting(self, sender, receiver):
        return sender.known_revocations >= receiver.known_revocations or not receiver.core.awaited_members

    def transmit(self, sender, to, message):
        connection = sender, sender.incarnation
        for receiver in self.machines:
            if receiver.name == to and connection in receiver.connections and self.source.random() >= self.loss:
                delay = self.source.uniform(*self.latency) * (10 if self.source.random() < self.duplication else 1)
                self.after(
                    delay,
                    functools.partial(self._receive, connection, receiver, receiver.incarnation, message, self.now),
                )

    def _receive(self, connection, receiver, incarnation, message, sent_at):
        sender = connection[0]
        is_open = receiver.incarnation == incarnation and connection in receiver.connections
        if is_open and self._can_reach(sender, receiver):
            if isinstance(message, messages.AppendEntries):
                pair = sender.name, receiver.name
                self.delivered[pair] = max(sent_at, self.delivered.get(pair, 0.0))
            self._check_promises(sender, receiver, message)
            receiver.enqueue_input(messages.Received(sender.name, message))

    def _check_promises(self, sender, receiver, message):
        """Compare a vote or an acknowledgement with those that have arrived from the member's other disks."""
        if isinstance(message, messages.VoteResponse) and message.granted and not message.pre:
            candidate = self.votes.setdefault((sender.name, message.term), receiver.name)
            assert candidate == receiver.name, f"{sender.name} voted twice in term {message.term}"
        elif not (isinstance(message, messages.AppendResponse) and message.success):
            return
        promises = self.promised_terms.setdefault(sender.name, {})
        promises[sender] = max(message.term, promises.get(sender, 0))
        earlier = (term for machine, term in promises.items() if machine.incarnation < sender.incarnation)
        assert message.term >= max(earlier, default=0), f"{sender.name} acknowledged a deposed leader"

    # Catching up, as in `forwarding`.

    def _ask_for_barrier(self, machine):
        for leader in self.machines:
            is_connected = (machine, machine.incarnation) in leader.connections and self._can_reach(machine, leader)
            if leader.name == machine.core.leader and is_connected and not leader.paused:
                ticket = next(self._numbers)
                read = leader.reads[ticket] = raft_world.Read(len(self.done), self.now)
                self.barriers[id(read)] = read, machine, machine.incarnation
                leader.start_read(ticket)

    def has_read(self, node, read):
        super().has_read(node, read)
        _read, machine, incarnation = self.barriers.pop(id(read), (None, None, 0))
        if machine is not None and machine.incarnation == incarnation and not machine.is_asking:
            machine.is_asking = True
            self._finish_catch_up(machine, incarnation, node.applied)

    def _finish_catch_up(self, machine, incarnation, index):
        if not machine.up or machine.incarnation != incarnation:
            return
        if machine.applied < index:
            self.after(0.05, lambda: self._finish_catch_up(machine, incarnation, index))
            return
        catching_up.remove_marker(machine.disk)
        machine.enqueue_input(messages.CaughtUp())
        machine.is_asking = False
        self.catch_ups += 1

    # Faults.

    def rejoin(self, name):
        """Give a member an empty disk, and return the new machine. The old disk is gone."""
        old, new = self.nodes[name], Machine(self, name)
        if old.up:
            old.crash()
        old.start = lambda: None
        new.key, new.known_revocations, new.incarnation = old.key, old.known_revocations, old.incarnation + 1000
        return self._start_empty(new, f"{name} loses its store")

    def replace(self, name):
        """Give a member a new machine with a new key, and return it. The old machine keeps running."""
        old, new = self.nodes[name], Machine(self, name)
        self.old_machines.append(old)
        self.revoked_keys.append(old.key)
        new.key, new.known_revocations = f"{name}/{len(self.revoked_keys)}", len(self.revoked_keys)
        new.incarnation = old.incarnation + 1000
        return self._start_empty(new, f"{name} is replaced")

    def _start_empty(self, machine, event):
        self.story.append((self.now, f"fault: {event}"))
        self.nodes[machine.name] = machine
        machine.empty()
        machine.start()
        self.after_step(machine)
        return machine

    def after_step(self, machine):
        if self.source.random() < self.crash_rate:
            self.after(self.source.choice((0.0, 0.001, 0.05)), lambda: self._restart(machine))

    def _restart(self, machine):
        if machine.up:
            machine.crash()
            self.after(self.source.uniform(0.01, 0.5), lambda: None if machine.up else machine.start())

    def faults(self, until):
        """A minority of the members may be empty at one time."""
        name = self.source.choice(self.names)
        empty = {name} | {one.name for one in self.nodes.values() if catching_up.is_marked(one.disk)}
        if self.now < until and 2 * len(empty) < len(self.names) and self.source.random() < 0.3:
            self.source.choice((self.rejoin, self.replace))(name)
        if self.now < until and self.old_machines and self.source.random() < 0.5:
            old = self.source.choice(self.old_machines)
            self._restart(old)
            self.separated = {frozenset(self.source.sample(self.machines, 2)) for _ in self.names}
        for old in self.old_machines:
            if old.up and old.core.leader_state is not None:
                self.write(old, 1)
        super().faults(until)

    def heal(self):
        self.crash_rate, self.is_informed = 0.0, lambda _machine: True
        self.separated.clear()
        super().heal()

    def check_end(self):
        super().check_end()
        assert all(node.core.may_vote for node in self.nodes.values()), "a member has not caught up"
