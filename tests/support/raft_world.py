"""Seeded simulation of the Raft core: members with disks that tear writes, and a network that delays, loses and
reorders messages.

It runs the production code: core, journal, snapshot, recovery, transfer. Only time, messages and the disk are
simulated. Every step is checked: one leader per term, matching logs, leaders with all committed entries, one order of
application, no acknowledged write lost, no read that misses an earlier acknowledged write, and no read
before a majority has received a message that the leader sent after the read began.
"""

import functools
import heapq
import itertools
import random
from collections.abc import Callable, Sequence

import msgspec

from coordinator.store import commands, image, mvcc
from coordinator.store.backends.raft import announcements, catching_up, commit_notes, core, log, messages
from coordinator.store.backends.raft.disk import journal, recovery, snapshot, transfer
from tests.support import store_disk
from tiercast_core import names

CLUSTER = names.ClusterId("world")
SNAPSHOT_EVERY = 25
CHUNK_BYTES = 2000
_MESSAGE: msgspec.msgpack.Decoder[messages.Message] = msgspec.msgpack.Decoder(messages.Message)


class Read(msgspec.Struct, frozen=True):
    """A requested read barrier, and the writes that had been acknowledged by then."""

    acknowledged: int
    at: float
    newest: bytes = b""
    """The write that was acknowledged last."""
    following: int = 0
    """The number of reads that the client makes directly afterwards. They go to only some of the followers."""


Batch = tuple[list[messages.Output], list[messages.Persist]]
"""Outputs of the core, and those that are being written to disk."""


class Node:
    """One simulated member: the equivalent of `member.Member`, without the event loop."""

    defers_elections = False

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.disk = store_disk.FakeFiles()
        self.up = False
        self.paused = False
        self.incarnation = 0
        identity = journal.Identity(CLUSTER, name, world.names)
        recovery.create_member(self.disk, identity, store_disk.SeededRandom(world.source.getrandbits(32)))

    def start(self) -> None:
        source = store_disk.SeededRandom(self.world.source.getrandbits(32))
        opened = recovery.open_member(self.disk, CLUSTER, source)
        self.opened = opened
        self.up, self.busy = True, False
        self.incarnation += 1
        self.state = opened.state
        self.applied = self.snapshot_at = opened.raft_log.prev.index
        self.core = core.Core(
            self.name,
            opened.identity.members,
            opened.raft_log,
            (opened.term, opened.vote),
            lambda: source.uniform(0, 0.1 if self.world.similar_timeouts else 1),
        )
        self.core.persisted_commit, self.core.may_vote = (
            opened.committed,
            not catching_up.is_marked(self.disk),
        )
        self.core.lost_position = catching_up.lost_log_end(self.disk)
        self.core.defers_elections = self.defers_elections
        self.notes = commit_notes.CommitIndexSchedule(opened.committed, alone=False)
        self.incoming = transfer.SnapshotReceiver(self.disk)
        self.outgoing = transfer.SnapshotSender(self.disk, CHUNK_BYTES)
        self.inbox: list[messages.Input] = []
        self.log_summaries: dict[str, messages.LogSummary] = {}
        self.proposals: dict[int, bytes] = {}
        self.waiting: dict[int, tuple[int, bytes]] = {}
        self.reads: dict[int, Read] = {}
        self.delayed: dict[str, messages.AppendEntries] = {}
        self.core.start(self.clock)
        self.set_timer()

    @property
    def clock(self) -> float:
        """Return the time on this member's own clock."""
        return self.world.now

    def until(self, deadline: float) -> float:
        """Return the real seconds until this member's clock reaches the given time."""
        return deadline - self.clock

    def filter_inputs(self, inbox: list[messages.Input]) -> list[messages.Input]:
        """Return the inputs for which the disk has space."""
        return inbox

    def send(self, to: str, message: messages.Message) -> None:
        self.world.send(self.name, to, message)

    def send_or_delay(self, output: messages.Send) -> None:
        """Delay and combine messages as `announcements.Sender` does."""
        message = output.message
        if (earlier := self.delayed.pop(output.to, None)) is not None:
            if (combined := announcements.combine(earlier, output)) is None:
                self.send(output.to, earlier)
            message = combined or message
        if output.may_wait:
            self.delayed[output.to] = message
            self.world.after(announcements.DELAY_S, functools.partial(self.send_delayed, output.to))
        else:
            self.send(output.to, message)

    def send_delayed(self, to: str) -> None:
        if self.up and to in self.delayed:
            self.send(to, self.delayed.pop(to))

    def crash(self) -> None:
        self.up = False
        self.world.fault_times.append(self.world.now)
        self.disk.power_cut(self.world.source)

    def enqueue_input(self, event: messages.Input) -> None:
        if not self.up:
            return
        if self.busy and not self.paused and isinstance(event, messages.Received):
            self.core.record_arrival(event, self.clock)
        self.inbox.append(event)
        self.process_inputs()

    def start_read(self, ticket: int) -> None:
        """As in production, a read reaches the core at once, even while the disk is busy."""
        self.handle_at_once(messages.Read(ticket))

    def handle_at_once(self, event: messages.Input) -> None:
        outputs = self.core.handle(event, self.clock)
        assert not any(isinstance(output, messages.Persist) for output in outputs)
        for output in outputs:
            if isinstance(output, messages.Send) and output.early:
                self.send_or_delay(output)
        self.perform(outputs)

    def process_inputs(self) -> None:
        if not self.busy:
            batch = self.start_batch()
            if batch is not None:
                self.finish_batch(*batch)

    def start_batch(self) -> Batch | None:
        """Pass waiting inputs to the core, and start writing its outputs."""
        if not self.up or self.paused or not self.inbox:
            return None
        inbox, self.inbox = self.filter_inputs(self.inbox), []
        outputs = [o for event in inbox for o in self.core.handle(event, self.clock)]
        for output in outputs:
            if isinstance(output, messages.Send) and output.early:
                self.send_or_delay(output)
        written = [o for o in outputs if isinstance(o, messages.Persist)]
        for persist in written:
            self.opened.writer.append(persist.term, persist.vote, persist.cut, persist.entries)
        committed = self.notes.take_index(self.core.commit, self.state.revision) if written else 0
        if committed:
            self.opened.writer.write_commit_index(committed)
        return outputs, written

    def finish_batch(self, outputs: list[messages.Output], written: list[messages.Persist]) -> None:
        if not written:
            self.perform(outputs)
            self.set_timer()
            return
        self.busy = True
        if self.core.speeds.has_recent_slow_sync:
            count = messages.count_independent(outputs)
            self.perform(outputs[:count])
            outputs = outputs[count:]
        self.sync_started = self.clock
        self.start_sync(functools.partial(self.synced, self.incarnation, outputs, written))
        self.set_timer()

    def start_sync(self, on_synced: Callable[[], None]) -> None:
        self.world.after(self.world.disk_delay(), on_synced)

    def synced(self, incarnation: int, outputs: list[messages.Output], written: list[messages.Persist]) -> None:
        if incarnation != self.incarnation or not self.up:
            return
        self.opened.writer.sync()
        self.busy = False
        self.core.record_sync(self.clock - self.sync_started, self.clock)
        last = next((p.entries[-1].position for p in reversed(written) if p.entries), None)
        if last is not None:
            outputs += self.core.handle(messages.Persisted(last), self.clock)
        alone = any(isinstance(output, messages.SaveChunk) for output in outputs)
        following = None if alone else self.start_batch()
        self.perform(outputs)
        if following is None:
            self.maybe_snapshot()
        self.set_timer()
        if following is not None:
            self.finish_batch(*following)
        self.process_inputs()

    def perform(self, outputs: Sequence[messages.Output]) -> None:  # noqa: C901 one line per kind of output
        for output in outputs:
            match output:
                case messages.Send(early=False):
                    self.send_or_delay(self.core.with_current_times(output))
                case messages.SendChunk(to):
                    for chunk in self.outgoing.read_chunks(output):
                        self.send(to, chunk)
                case messages.Commit(entries):
                    self.apply(entries)
                case messages.Accepted(ticket, position):
                    self.waiting[position.index] = (position.term, self.proposals.pop(ticket))
                case messages.Declined(ticket):
                    self.decline(ticket)
                    self.reads.pop(ticket, None)
                case messages.ReadReady(ticket, index):
                    self.read(self.reads.pop(ticket), index)
                case messages.CatchUp():
                    self.record_catch_up(self.incarnation)
                case messages.LeaderChanged(term, _leader, True):
                    self.world.elected(self, term)
                case _:
                    pass
        # As in production, snapshot chunks are saved after the entries that are committed in the same step.
        for saved in [output for output in outputs if isinstance(output, messages.SaveChunk)]:
            self.save_chunk(saved.sender, saved.chunk)

    def decline(self, ticket: int) -> None:
        data = self.proposals.pop(ticket, None)
        if data is not None:
            self.world.declined.add(data)

    def record_catch_up(self, incarnation: int) -> None:
        """The member does not vote until it has caught up. On a full disk, that is recorded once there is space."""
        if incarnation != self.incarnation or not self.up or self.core.may_vote:
            return
        try:
            catching_up.write_marker(self.disk, self.core.lost_position)
        except OSError:
            self.world.after(catching_up.RETRY_S, lambda: self.record_catch_up(incarnation))

    def apply(self, entries: Sequence[log.Entry]) -> None:
        for entry in entries:
            assert entry.index == self.applied + 1
            self.world.committed(entry, self.core.term)
            if entry.kind == log.COMMAND:
                self.state, _result = mvcc.apply(self.state, commands.decode(entry.data))
                if entry.index % 2:  # as if the command had large values
                    self.core.log.share_values(entry, lambda data=entry.data: data)
            self.applied = entry.index
            waiting = self.waiting.pop(entry.index, None)
            if waiting is not None and waiting[0] == entry.term:
                self.world.acknowledged(waiting[1])

    def read(self, read: Read, index: int) -> None:
        assert index <= self.applied, "a leader has applied what it has committed"
        self.world.has_read(self, read)
        if read.following:
            self.world.after(0.0, lambda: self.world.request_read(self, read.following - 1))

    def save_chunk(self, sender: str, chunk: messages.InstallSnapshot) -> None:
        saved = self.incoming.save_chunk(self.core.term, chunk)
        if isinstance(saved, messages.InstallResponse):
            self.send(sender, saved)
        elif saved is not None and saved.header.end.index > self.core.commit:
            end, terms = saved.header.end, saved.header.terms
            if self.core.would_discard_committed(sender, end, terms):
                return
            raft_log = log.Log(self.core.log.prev, self.core.log.entries)
            raft_log.replace(end)
            transfer.install(self.disk, self.opened.writer, end, raft_log.last)
            self.state, self.applied = saved.state, end.index
            self.perform(self.core.handle(messages.SnapshotInstalled(sender, end, terms), self.clock))
            self.world.installs += 1

    def maybe_snapshot(self) -> None:
        if self.applied - self.snapshot_at < SNAPSHOT_EVERY:
            return
        self.snapshot_at = self.applied
        term = self.core.log.term_at(self.applied)
        assert term is not None
        end = log.Position(self.applied, term)
        terms = self.core.log.term_starts(end.index)
        header = snapshot.Header(snapshot.FORMAT, CLUSTER, end, self.world.names, terms)
        snapshot.write(self.disk, header, snapshot.encode(header, self.state))
        self.opened.writer.start_new_file()
        self.opened.writer.drop_before(end.index)
        snapshot.drop_before(self.disk, end.index)
        self.core.handle(messages.Snapshotted(max(end.index - 3, self.core.log.prev.index)), self.clock)

    def set_timer(self) -> None:
        incarnation, deadline = self.incarnation, self.core.deadline

        def fire() -> None:
            if incarnation != self.incarnation or not self.up or self.core.deadline > self.clock:
                return
            if self.busy and not self.paused and self.core.leader_state is not None:
                self.handle_at_once(messages.Tick(self.clock - self.sync_started))  # as in production
                self.set_timer()
            else:
                self.enqueue_input(messages.Tick())

        if deadline < float("inf"):
            self.world.after(max(self.until(deadline), 0) + 1e-6, fire)


def key_of(data: bytes) -> bytes:
    """The key that a client's write puts."""
    command = commands.decode(data)
    assert isinstance(command, commands.Txn)
    put = command.success[0]
    assert isinstance(put, commands.Put)
    return put.key


FAULTS = (
    *("crash", "crash", "crash"),
    *(
        "cut off",
        "cut off from some",
        "loss and repetition",
        "slow disks",
        "pause",
        "resign",
        "all links back",
    ),
)
"""The faults by number. The last fault also applies to all higher numbers."""
CUTS = {3, 4, 7}


class World:
    """Time, network, clients, faults and checks of one seed."""

    node_type = Node

    def __init__(self, seed: int, size: int) -> None:
        self.source = random.Random(seed)
        self.now = 0.0
        self.installs = 0
        self.commits = 0
        self.loss = 0.0
        self.duplication = 0.0
        self.slow = 0.0
        # Slow networks make elections long, so that crashes happen during them; equal timeouts make votes split.
        self.latency = self.source.choice(((0.001, 0.01), (0.01, 0.1), (0.05, 0.25)))
        self.similar_timeouts = self.source.random() < 0.5
        self.blocked: set[tuple[str, str]] = set()
        self.delivered: dict[tuple[str, str], float] = {}
        """For each sender and receiver, when the newest `AppendEntries` that has arrived was sent."""
        self.names = tuple(f"m{at}" for at in range(size))
        self.log: dict[int, log.Entry] = {}
        self.commit_terms: dict[int, int] = {}
        self.leaders: dict[int, tuple[str, int]] = {}
        self.done: dict[bytes, float] = {}
        self.fault_times: list[float] = []
        """When a member crashed, paused or was partitioned.

        No server may have seen the writes that it had just acknowledged.
        """
        self.story: list[tuple[float, str]] = []
        """The events with their times, for troubleshooting a failure."""
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._numbers = itertools.count(1)
        self.declined: set[bytes] = set()
        """The writes that were reported to clients as not applied."""
        self.nodes = {name: self.node_type(self, name) for name in self.names}
        for node in self.nodes.values():
            node.start()

    # Time and network.

    def after(self, delay: float, act: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._order), act))

    def run(self, until: float) -> None:
        while self._events and self._events[0][0] <= until:
            self.now, _order, act = heapq.heappop(self._events)
            act()
        self.now = until

    def disk_delay(self) -> float:
        return self.source.uniform(0.0002, 0.003) + (0.4 if self.source.random() < self.slow else 0.0)

    def send(self, sender: str, to: str, message: messages.Message) -> None:
        if self.source.random() < 0.02:
            message = _MESSAGE.decode(msgspec.msgpack.encode(message))
        for _copy in range(1 + (self.source.random() < self.duplication)):
            if self.source.random() < self.loss:
                continue
            delay = self.source.uniform(*self.latency) * (10 if self.source.random() < self.duplication else 1)
            self.after(delay, functools.partial(self.deliver, sender, to, message, self.now))

    def deliver(self, sender: str, to: str, message: messages.Message, sent_at: float) -> None:
        if isinstance(message, messages.AppendEntries) and (sender, to) not in self.blocked:
            self.delivered[sender, to] = max(sent_at, self.delivered.get((sender, to), 0.0))
        self.arrive(sender, to, message)

    def arrive(self, sender: str, to: str, message: messages.Message) -> None:
        if (sender, to) not in self.blocked:
            self.nodes[to].enqueue_input(messages.Received(sender, message))

    # Clients.

    def clients(self, until: float) -> None:
        """Write and read at random members until that time, more often at a leader."""
        node = self.nodes[self.source.choice(self.names)]
        leading = [n for n in self.nodes.values() if n.up and n.core.leader_state is not None]
        if leading and self.source.random() < 0.8:
            node = self.source.choice(leading)
        if node.up and not node.paused:
            if self.source.random() < 0.7:
                self.write(node, self.source.randrange(1, 4))
            else:
                self.request_read(node, following=self.source.randrange(4))
        if self.now < until:
            self.after(self.source.expovariate(1 / 0.05), lambda: self.clients(until))

    def write(self, node: Node, count: int) -> None:
        items = []
        for _ in range(count):
            number = next(self._numbers)
            put = commands.put(b"/n/%06d" % number, bytes(number % 200))
            data = commands.encode(commands.Txn(success=(put,)))
            node.proposals[number] = data
            items.append((number, data))
        node.enqueue_input(messages.Propose(tuple(items)))

    def request_read(self, node: Node, following: int = 0) -> None:
        if node.up and not node.paused:
            ticket = next(self._numbers)
            node.reads[ticket] = Read(len(self.done), self.now, next(reversed(self.done), b""), following)
            node.start_read(ticket)

    # Faults.

    def faults(self, until: float) -> None:
        """Inject one fault after another until the given time."""
        source = self.source
        if self.now >= until:
            return
        leading = [n.name for n in self.nodes.values() if n.up and n.core.leader_state is not None]
        name = source.choice(leading) if leading and source.random() < 0.5 else source.choice(self.names)
        node = self.nodes[name]
        others = [n for n in self.names if n != name]
        kind = source.randrange(12)
        self.story.append((self.now, f"fault: {FAULTS[min(kind, len(FAULTS) - 1)]} at {name}"))
        if kind in CUTS:
            self.fault_times.append(self.now)
        if kind <= 2 and node.up:
            node.crash()
            away = source.choice((source.uniform(0.001, 0.1), source.uniform(0.1, 2)))
            self.after(away, lambda: None if node.up else node.start())
        elif kind == 3:
            self.blocked |= {(name, o) for o in others} | {(o, name) for o in others}
        elif kind == 4:
            self.blocked |= {(name, o) for o in others if source.random() < 0.7}
        elif kind == 5:
            self.loss, self.duplication = source.choice((0, 0.05, 0.2)), source.choice((0, 0.1, 0.3))
        elif kind == 6:
            self.slow = source.choice((0, 0.1))
        elif kind == 7 and node.up:
            self.pause(node, source.uniform(0.2, 2.5))
        elif kind == 8:
            node.enqueue_input(messages.TransferLeadership())
        else:
            self.blocked.clear()
        self.after(source.uniform(0.1, 1.2), lambda: self.faults(until))

    def pause(self, node: Node, length: float) -> None:
        node.paused = True

        def resume() -> None:
            node.paused = False
            node.process_inputs()

        self.after(length, resume)

    def heal(self) -> None:
        self.story.append((self.now, "the last fault heals"))
        self.blocked.clear()
        self.loss = self.duplication = self.slow = 0.0
        self.latency = (0.001, 0.01)
        for node in self.nodes.values():
            node.paused = False
            if not node.up:
                node.start()
            node.process_inputs()

    # Checks.

    def check_majority(self, node: Node, read: Read) -> None:
        """No clock and no earlier response can confirm a read."""
        reached = sum(self.delivered.get((node.name, other), -1.0) >= read.at for other in self.names)
        assert 1 + reached > len(self.names) // 2, "I10: a read was not confirmed by a majority"

    def has_read(self, node: Node, read: Read) -> None:
        self.check_majority(node, read)
        missed = bool(read.newest) and node.state.keys.get(key_of(read.newest)) is None
        missed = missed or len(node.state.keys) < read.acknowledged
        assert not missed, "I10: a read missed what was acknowledged before it"

    def committed(self, entry: log.Entry, term: int) -> None:
        self.commits += 1
        known = self.log.setdefault(entry.index, entry)
        self.commit_terms.setdefault(entry.index, term)
        assert known == entry, f"two entries were committed at {entry.index}"

    def acknowledged(self, data: bytes) -> None:
        self.done[data] = self.now

    def elected(self, node: Node, term: int) -> None:
        known = self.leaders.setdefault(term, (node.name, node.incarnation))
        assert known == (node.name, node.incarnation), f"two leaders in term {term}"
        raft_log = node.core.log
        for index, entry in self.log.items():
            # A suspended member may learn late that it won an older term, which need not have later entries.
            is_required = self.commit_terms[index] < term and index > raft_log.prev.index
            assert not is_required or raft_log.term_at(index) == entry.term, (
                f"the leader of term {term} lacks committed entry {index}"
            )
        self.check_logs()

    def check_logs(self) -> None:
        """Logs that agree on a position agree on everything before it."""
        for one, other in itertools.combinations(self.nodes.values(), 2):
            mine = {e.index: e for e in one.core.log.entries}
            same = False
            for entry in reversed(other.core.log.entries):
                own_entry = mine.get(entry.index)
                if own_entry is not None and (same or own_entry.term == entry.term):
                    same = True
                    assert own_entry == entry, f"logs differ below {entry.index}"

    def check_end(self) -> None:
        """After the faults: all members have the same content, and everything acknowledged."""
        self.check_logs()
        leaders = [n for n in self.nodes.values() if n.core.leader_state is not None]
        assert len(leaders) == 1, "one member leads"
        assert not any(node.reads for node in self.nodes.values()), "a read got no response"
        committed = {entry.data for entry in self.log.values()}
        assert set(self.done) <= committed, "I4: something acknowledged is gone"
        assert not self.declined & committed, "I13: something was done of which a client was told that it was not"
        images = [list(image.encode(n.state)) for n in self.nodes.values()]
        assert all(observed == images[0] for observed in images), "states differ"
        keys = {key for key, _item in leaders[0].state.keys.pairs()}
        assert len(keys) >= len(self.done)
