"""The store moves to other members in the world of `raft_world`: while the old group crashes, loses and parts, and
copies break.

The production core, journal, snapshots and copies run; only time, network and disks are made up.
"""

import msgspec
import pytest

from coordinator.store import commands, history, image, mvcc
from coordinator.store.backends.raft import copying, log, messages
from coordinator.store.backends.raft.disk import journal, recovery
from tests.support import raft_world, store_disk, world_seeds

FAULTS_S = 12.0
MOVES_S = 6.0
LIVES_S = 8.0
COPY_S = 0.02
_FRAME = msgspec.msgpack.Decoder(copying.BeginState | copying.StateChunk | copying.Entries)


class Copy:
    """One new member, whose process and connection may end at any moment."""

    def __init__(self, world: Old) -> None:
        self.world = world
        self.receiver = copying.CopyReceiver()
        self.sender: copying.CopySender | None = None
        self.by, self.incarnation = "", 0
        self.frames = self.begun = 0
        self.go_on()

    def go_on(self) -> None:
        source = self.world.source
        if not self.receiver.next_members:
            if source.random() < 0.01:
                self.receiver, self.sender = copying.CopyReceiver(), None
            for _ in range(source.randrange(1, 6)):
                self.step()
            self.world.after(COPY_S, self.go_on)

    def step(self) -> None:
        source = self.world.source
        if self.sender is None:
            up = [node for node in self.world.nodes.values() if node.up]
            if not up:
                return
            node = source.choice(up)
            self.by, self.incarnation, self.sender = (
                node.name,
                node.incarnation,
                copying.CopySender(self.receiver.position),
            )
        node = self.world.nodes[self.by]
        if not node.up or node.incarnation != self.incarnation:
            self.sender = None
            return
        frame = self.sender.next_frame(copying.Source(self.world.names, node.core.log, node.applied, node.state))
        if frame is None:
            self.sender = None if source.random() < 0.2 else self.sender
        elif source.random() < 0.03:
            self.sender = None  # the connection ends with the frame on its way
        else:
            self.frames += 1
            self.begun += isinstance(frame, copying.BeginState)
            self.receiver.apply_frame(_FRAME.decode(msgspec.msgpack.encode(frame)))


class Old(raft_world.World):
    """The group that ends."""

    def __init__(self, seed: int, size: int, following: tuple[str, ...]) -> None:
        self.following = following
        self.places: dict[bytes, int] = {}
        self.ended_at = float("inf")
        """The index of the seal."""
        super().__init__(seed, size)
        self.copies = [Copy(self) for _ in following]
        self.after(MOVES_S, self.end)

    def end(self) -> None:
        """As every MIC that finds the decision does, until the group has ended."""
        leading = [node for node in self.nodes.values() if node.up and node.core.leader_state is not None]
        if any(node.up and node.state.sealed for node in self.nodes.values()):
            return
        for node in leading:
            number = next(self._numbers)
            data = commands.encode(commands.Seal(self.following))
            node.proposals[number] = data
            node.enqueue_input(messages.Propose(((number, data),)))
        self.after(0.3, self.end)

    def committed(self, entry: log.Entry, term: int) -> None:
        super().committed(entry, term)
        self.places[entry.data] = entry.index
        if entry.kind == log.COMMAND and isinstance(commands.decode(entry.data), commands.Seal):
            self.ended_at = min(self.ended_at, entry.index)

    def acknowledged(self, data: bytes) -> None:
        """From the seal on, callers are refused."""
        if self.places[data] < self.ended_at:
            super().acknowledged(data)


def begun(seed: int, ended: list[mvcc.State], late: int, *, early: bool = False) -> raft_world.World:
    """The next group; its last `late` members begin a while after the others. With `early`, all members but the
    first run in the processes that have copied the store.
    """
    world = raft_world.World(seed, len(ended))
    for number, (node, state) in enumerate(zip(world.nodes.values(), ended, strict=True)):
        node.up, node.defers_elections = False, early and number > 0
        node.disk = store_disk.FakeFiles()
        identity = journal.Identity(raft_world.CLUSTER, node.name, world.names)
        random = store_disk.SeededRandom(seed + number)
        recovery.create_from_snapshot(node.disk, identity, random, copying.initial_snapshot(raft_world.CLUSTER, state))
        if number < len(ended) - late:
            node.start()
        else:
            world.after(LIVES_S / 2, node.start)
    return world


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)
    monkeypatch.setattr(image, "CHUNK_BYTES", 2000)


@pytest.mark.parametrize("number", world_seeds.sweep(range(12), 4))
def test_a_move_loses_nothing_and_its_members_begin_alike(number: int, seed: int) -> None:
    played = world_seeds.world(seed, number)
    old_size, new_size = ((1, 1), (1, 3), (3, 1), (3, 5))[number % 4]
    old = Old(played, old_size, tuple(f"m{at}" for at in range(new_size)))
    old.clients(FAULTS_S)
    old.after(1.0, lambda: old.faults(FAULTS_S))
    old.run(FAULTS_S)
    old.heal()
    old.run(FAULTS_S + 5.0)
    kept = {raft_world.key_of(data) for data in old.done}
    assert kept
    assert all(copy.receiver.next_members == old.following for copy in old.copies), "every copy is whole"
    ended = [copy.receiver.state for copy in old.copies]
    ended += [node.state for node in old.nodes.values()]
    pictures = {b"".join(image.encode(state)) for state in ended if state is not None}
    assert len(pictures) == 1, "members would begin differently"
    states = [copy.receiver.state for copy in old.copies if copy.receiver.state is not None]
    following = begun(played + 1, states, late=1 if new_size > 1 else 0)
    following.clients(LIVES_S)
    following.run(LIVES_S)
    following.heal()
    following.run(LIVES_S + 3.0)
    assert following.done, "the next group takes writes"
    for node in following.nodes.values():
        assert kept <= {key for key, _item in node.state.keys.pairs()}, "something acknowledged is gone"


def _put(state: mvcc.State, past: history.History, key: bytes) -> mvcc.State:
    state, result = mvcc.apply(state, commands.Txn(success=(commands.put(key, b""),)))
    past.add(state, result.events, 0.0)
    return state


@pytest.mark.parametrize("number", world_seeds.sweep(range(12), 4))
def test_members_that_start_early_leave_the_lead_to_the_continuing_one(number: int, seed: int) -> None:
    """The early members then restart one at a time, as they pass to their coordinators."""
    state, _result = mvcc.apply(mvcc.State(), commands.Seal(("m0", "m1", "m2")))
    world = begun(world_seeds.world(seed, number), [state] * 3, late=0, early=True)
    world.clients(2 * LIVES_S)
    world.run(LIVES_S / 2)
    assert world.nodes["m0"].core.leader_state is not None
    for turn, node in enumerate(list(world.nodes.values())[1:], 2):
        node.crash()
        node.defers_elections = False
        world.after(0.2, node.start)
        world.run(turn * LIVES_S / 2)
    world.run(2 * LIVES_S + 3.0)
    assert {name for name, *_ in world.leaders.values()} == {"m0"}
    kept = {raft_world.key_of(data) for data in world.done}
    assert kept
    assert all(kept <= {key for key, _item in node.state.keys.pairs()} for node in world.nodes.values())


@pytest.mark.parametrize("before", [0, 1, history.BLOCK, history.BLOCK + 1])
@pytest.mark.parametrize("after", [0, 2])
def test_the_history_continues_across_a_move(before: int, after: int) -> None:
    state, old = mvcc.State(), history.History(mvcc.State())
    for number in range(before):
        state = _put(state, old, b"/old%d" % number)
    new = history.History(state)
    for number in range(after):
        state = _put(state, new, b"/new%d" % number)
    new.prepend(old)
    state = _put(state, new, b"/last")
    new.prepend(history.History(state))  # it does not end where this one begins
    for revision in range(1, state.revision + 1):
        assert len(new.keys_at(revision)) == revision
        changed_at = [events[0].item.mod_revision for events in new.changes_since(revision, b"/")]
        assert changed_at == [*range(revision, state.revision + 1)]
