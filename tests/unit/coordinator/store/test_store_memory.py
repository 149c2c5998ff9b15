"""A member keeps no needless copies of its values, and still rejects every damaged snapshot."""

import sys
import tracemalloc
import types

import msgspec
import pytest

from coordinator.store import commands, history, image, mvcc
from coordinator.store.backends.raft import log, machine, member, messages
from coordinator.store.backends.raft.disk import files, journal, snapshot, transfer
from tests.support import conditions, store_disk, store_writer
from tests.unit.coordinator.store.running_member import CLUSTER, Running
from tiercast import errors
from tiercast.common import limits

HEADER = snapshot.Header(snapshot.FORMAT, CLUSTER, log.Position(7, 1), ("m",))
NAME = snapshot.file_name(7)


def put(key, value):
    return commands.Txn(success=(commands.put(b"/%d" % key, value),))


def with_values(values, state=None):
    state = state or mvcc.State()
    for key, value in enumerate(values):
        state, _ = mvcc.apply(state, put(key, value))
    return state


async def commit(running, key, value):
    proposal = await running.member.propose(commands.encode(put(key, value)))
    await proposal.accepted
    await proposal.result


def apply_in_a_cluster(encoded_commands):
    """Return the log and the state of a member of three that has applied the commands."""
    raft_log = log.Log(log.NOTHING)
    identity = journal.Identity(CLUSTER, "a", ("a", "b", "c"))
    opened = types.SimpleNamespace(state=mvcc.State(), raft_log=raft_log, identity=identity)
    applier = machine.StateMachine(opened, store_writer.RealClock())
    for index, data in enumerate(encoded_commands, 1):
        raft_log.append([log.Entry(index, 1, log.COMMAND, data)])
        applier.commit(raft_log.between(index, index))
    return raft_log, applier.replica.state


def test_the_log_of_a_cluster_keeps_no_second_copy_of_large_values():
    tracemalloc.start()
    try:
        raft_log, state = apply_in_a_cluster(commands.encode(put(key, bytes(100_000))) for key in range(100))
        used_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert len(raft_log.entries) == 100
    assert used_bytes < 1.1 * state.size_bytes


@pytest.mark.parametrize(("operations", "value_bytes"), [(0, 0), (1, 100), (100, 1000), (5, 1_000_000)])
def test_entries_with_small_operations_and_very_large_entries_are_not_encoded_again(operations, value_bytes):
    puts = tuple(commands.put(b"/%d" % key, bytes(value_bytes)) for key in range(operations))
    data = commands.encode(commands.Txn(success=puts))
    raft_log, _state = apply_in_a_cluster([data])
    assert raft_log.entries[0].data is data


def test_a_follower_gets_the_original_entries_after_their_values_were_overwritten():
    values = (b"a" * 50_000, b"small", b"b" * 50_000, b"c" * 50_000)
    encoded = [commands.encode(put(0, value)) for value in values]
    raft_log, _state = apply_in_a_cluster(encoded)
    entries = tuple(log.Entry(index, 1, log.COMMAND, data) for index, data in enumerate(encoded, 1))
    assert raft_log.entries == raft_log.between(1, 4) == entries
    assert raft_log.batch(1, 120_000, 10) == entries[:3]
    assert raft_log.size_bytes(2, 4) == sum(map(len, encoded[1:]))
    assert raft_log.compaction_index(4, 10, 60_000) == 3
    assert (raft_log.last, raft_log.term_starts(4)) == (log.Position(4, 1), (log.NOTHING, log.Position(1, 1)))


def test_an_entry_from_a_version_with_another_encoding_stays_as_it_is():
    operation = [1, b"/0", bytes(50_000), 0, "a later field"]
    data = msgspec.msgpack.encode([1, [1, [], [operation], [], None]])
    raft_log, state = apply_in_a_cluster([data])
    assert state.keys.get(b"/0").value == bytes(50_000)
    assert raft_log.entries[0].data == data


@pytest.mark.parametrize(("index", "term"), [(1, 1), (2, 1), (3, 2), (4, 1)])
def test_sharing_an_entry_that_has_left_the_log_changes_nothing(index, term):
    kept = log.Entry(3, 1, log.COMMAND, b"kept")
    raft_log = log.Log(log.Position(2, 1), [kept])
    raft_log.share_values(log.Entry(index, term, log.COMMAND, b"gone"), lambda: b"gone")
    assert raft_log.entries == (kept,)


def test_loading_a_snapshot_needs_little_more_than_its_values(tmp_path):
    directory, state = files.DiskFiles(tmp_path), with_values([bytes(100_000)] * 100)
    snapshot.write(directory, HEADER, snapshot.encode(HEADER, state))
    tracemalloc.start()
    try:
        loaded = snapshot.load(directory, NAME)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        directory.close()
    assert peak_bytes < 1.2 * state.size_bytes
    assert list(image.encode(loaded.state)) == list(image.encode(state))
    assert loaded.chunks == len(list(image.encode(state)))


@pytest.mark.parametrize("read", [snapshot.load, snapshot.verify])
def test_a_file_with_a_flipped_missing_or_added_byte_is_rejected(tmp_path, read):
    whole, directory = b"".join(snapshot.encode(HEADER, with_values([b"a", b"b"]))), files.DiskFiles(tmp_path)
    flipped = [whole[:at] + bytes([whole[at] ^ 128]) + whole[at + 1 :] for at in range(len(whole))]
    for data in (*flipped, *(whole[:size] for size in range(len(whole))), whole + b"\0"):
        (tmp_path / NAME).write_bytes(data)
        with pytest.raises(errors.DamagedError):
            read(directory, NAME)
    (tmp_path / NAME).write_bytes(whole)
    read(directory, NAME)
    directory.close()


def test_a_received_snapshot_shares_only_the_items_that_have_not_changed():
    old = with_values([b"written again", b"same"])
    new = with_values([b"written again"], old)
    chunk = messages.InstallSnapshot(1, HEADER.end, 0, b"".join(snapshot.encode(HEADER, new)), True)
    received = transfer.SnapshotReceiver(store_disk.FakeFiles(), lambda: old).save_chunk(1, chunk).state
    assert list(received.keys.pairs()) == list(new.keys.pairs())
    assert received.keys.get(b"/1") is old.keys.get(b"/1")


@pytest.mark.anyio
async def test_a_value_from_the_start_is_freed_when_it_has_left_the_history(monkeypatch):
    monkeypatch.setattr(history, "BLOCK", 2)
    monkeypatch.setattr(limits, "STORE_HISTORY_BYTES", 4 * history.EVENT_BYTES)
    disk = store_disk.FakeFiles()
    running = Running(disk)
    await commit(running, 0, b"from the start")
    await running.member.snapshot_now()
    await running.member.close()
    running = Running(disk)
    value, unshared = running.member.state.keys.get(b"/0").value, bytes(10)
    for _ in range(12):
        await commit(running, 0, b"later")
    assert sys.getrefcount(value) == sys.getrefcount(unshared)
    await running.member.close()


@pytest.mark.anyio
async def test_the_journal_from_before_a_restart_counts_towards_the_next_snapshot(monkeypatch):
    monkeypatch.setattr(member, "SNAPSHOT_BYTES", 10_000)
    disk = store_disk.FakeFiles()
    for key in range(2):
        assert snapshot.newest_name(disk) is None
        running = Running(disk)
        await commit(running, key, bytes(6000))
        if key:
            await conditions.eventually(lambda: snapshot.newest_name(disk), "a snapshot")
        await running.member.close()


@pytest.mark.anyio
async def test_two_batches_in_one_turn_of_the_event_loop_start_only_one_snapshot(monkeypatch):
    """A second snapshot would wait for the first, and keep every value that is overwritten in the meantime."""
    running, written = Running(store_disk.FakeFiles()), []
    await commit(running, 0, bytes(6000))
    monkeypatch.setattr(member, "SNAPSHOT_BYTES", 5000)
    monkeypatch.setattr(snapshot, "write", lambda _directory, header, _chunks: written.append(header))
    for _batch in range(2):
        running.member._consider_snapshot()
    await running.member.close()
    assert len(written) == 1


@pytest.mark.anyio
async def test_the_log_for_a_follower_that_is_catching_up_may_grow_with_the_state(monkeypatch):
    running, inputs = Running(store_disk.FakeFiles()), []
    await commit(running, 0, bytes(6000))
    with monkeypatch.context() as patch:
        patch.setattr(running.member, "enqueue_input", inputs.append)
        await running.member.snapshot_now()
    assert inputs[-1].catch_up_bytes > 64 * 1024 * 1024 + 6000
    await running.member.close()
