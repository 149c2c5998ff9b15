"""Tests the journal and snapshots on a disk that loses unsynced data, rejects writes and corrupts bytes."""

import pathlib
import random
from collections.abc import Iterator

import pytest

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, journal, records, recovery, snapshot
from tests.support import store_disk
from tiercast import errors
from tiercast_core import names

CLUSTER = names.ClusterId("c1")
IDENTITY = journal.Identity(CLUSTER, "m1", ("m1",))


def entry(index: int, data: bytes = b"", term: int = 1) -> log.Entry:
    return log.Entry(index, term, log.COMMAND, data or b"entry %d" % index)


def command(index: int) -> log.Entry:
    key = b"/k/%d" % index
    return entry(index, commands.encode(commands.Txn(success=(commands.put(key, b"v" * index * 40),))))


def begun(disk: store_disk.FakeFiles) -> tuple[journal.Journal, journal.JournalContent]:
    recovery.create_member(disk, IDENTITY, store_disk.SeededRandom(1))
    return journal.open_journal(disk, store_disk.SeededRandom(2))


def written(disk: store_disk.FakeFiles, batches: int, *, size: int = 1) -> journal.Journal:
    """Write a journal in synced batches of `size` entries."""
    writer, _found = begun(disk)
    for batch in range(batches):
        writer.append(1, "m1", None, [entry(batch * size + at + 1) for at in range(size)])
        writer.sync()
    return writer


def flip(disk: store_disk.FakeFiles, name: str, at: int) -> None:
    def rot(data: bytearray) -> None:
        data[at] ^= 0x40

    disk.change(name, rot)


def found(disk: store_disk.FakeFiles) -> journal.JournalContent:
    return journal.open_journal(disk, store_disk.SeededRandom(3))[1]


def journal_name(disk: store_disk.FakeFiles) -> str:
    return [name for name in disk.names() if name.startswith(journal.PREFIX)][-1]


def test_entries_term_and_vote_survive_reopening() -> None:
    disk = store_disk.FakeFiles()
    written(disk, 3).append(2, "m1", None, [])
    recovered = found(disk)
    assert [e.index for e in recovered.raft_log.entries] == [1, 2, 3]
    assert (recovered.term, recovered.vote, recovered.identity) == (2, "m1", IDENTITY)


def test_truncation_removes_the_suffix_and_new_entries_replace_it() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 3)
    writer.append(2, None, log.Position(1, 1), [entry(2, b"other", 2)])
    writer.sync()
    assert [(e.index, e.data) for e in found(disk).raft_log.entries] == [(1, b"entry 1"), (2, b"other")]


@pytest.mark.parametrize("seed", range(20))
def test_torn_batch_of_many_records_is_truncated_and_not_reported_as_damage(seed: int) -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 2, size=3)
    writer.append(1, "m1", None, [entry(7 + at, bytes([at]) * 700) for at in range(8)])
    disk.power_cut(random.Random(seed))
    recovered = found(disk)
    assert len(recovered.raft_log.entries) >= 6
    assert [e.index for e in recovered.raft_log.entries] == list(range(1, len(recovered.raft_log.entries) + 1))


def test_every_flipped_byte_before_the_last_batch_is_refused() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 4)
    name = journal_name(disk)
    good = disk.read(name)
    writer.append(1, "m1", None, [entry(5)])
    writer.sync()
    end = len(good.rstrip(b"\0"))
    for at in range(end):
        flip(disk, name, at)
        with pytest.raises(errors.DamagedError):
            journal.check(disk)
        flip(disk, name, at)
    assert len(journal.check(disk).raft_log.entries) == 5


def test_value_that_contains_a_journal_does_not_make_a_torn_tail_count_as_damage() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 3)
    copy = disk.read(journal_name(disk)).rstrip(b"\0")
    writer.append(1, "m1", None, [entry(4, copy * 3)])
    name = journal_name(disk)
    disk.change(name, lambda data: data.__setitem__(len(copy) + 3, data[len(copy) + 3] ^ 1))
    assert len(found(disk).raft_log.entries) == 3


def test_a_full_disk_refuses_before_anything_is_written_and_recovers() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 1)
    disk.full = True
    big = 4 * journal.RESERVE_BYTES
    assert not writer.has_space(big)
    with pytest.raises(errors.NoSpaceError):
        writer.reserve(big)
    writer.append(2, "m1", None, [])  # there is still space for a vote
    writer.sync()
    disk.full = False
    writer.reserve(big)
    writer.append(2, "m1", None, [entry(2, b"x" * big, 2)])
    writer.sync()
    assert len(found(disk).raft_log.entries) == 2


def test_a_torn_tail_on_a_full_disk_leaves_room_for_term_and_vote(tmp_path: pathlib.Path) -> None:
    disk = files.DiskFiles(tmp_path)
    recovery.create_member(disk, IDENTITY, store_disk.SeededRandom(1))
    writer, _found = journal.open_journal(disk, store_disk.SeededRandom(2))
    writer.append(1, "m1", None, [entry(1)])
    writer.sync()
    writer.close()
    name = journal_name(disk)
    whole = (tmp_path / name).read_bytes()
    end = len(whole.rstrip(b"\0"))
    (tmp_path / name).write_bytes(whole[:end] + b"torn" + whole[end + 4 :])

    writer, recovered = journal.open_journal(disk, store_disk.SeededRandom(3))
    assert [one.index for one in recovered.raft_log.entries] == [1]
    assert writer.has_space(0)
    assert (tmp_path / name).read_bytes() == whole
    writer.close()
    disk.close()


def test_a_full_disk_does_not_stop_a_journal_from_growing_past_its_usual_size() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 1)
    disk.full = True
    writer.start_new_file()
    writer.append(1, "m1", None, [entry(2)])
    writer.sync()
    assert len(found(disk).raft_log.entries) == 2


def test_files_covered_by_a_snapshot_are_removed_and_the_rest_is_readable() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 3)
    writer.start_new_file()
    writer.append(1, "m1", None, [entry(4)])
    writer.sync()
    writer.drop_before(2)
    assert len(found(disk).raft_log.entries) == 4
    writer.drop_before(3)
    recovered = found(disk)
    assert recovered.raft_log.prev == log.Position(3, 1)
    assert [e.index for e in recovered.raft_log.entries] == [4]


def test_gap_between_journal_files_is_rejected() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 2)
    writer.start_new_file()
    writer.append(1, "m1", None, [entry(3)])
    writer.sync()
    middle = journal_name(disk)
    writer.start_new_file()
    disk.remove(middle)
    with pytest.raises(errors.DamagedError, match="missing"):
        journal.check(disk)


def test_a_snapshot_without_its_journal_is_rejected_even_in_create_mode() -> None:
    disk = store_disk.FakeFiles()
    snapshot.write(disk, *_snapshot(5))
    with pytest.raises(errors.DamagedError, match="its journal is missing"):
        recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(1))
    with pytest.raises(errors.DamagedError, match="its journal is missing"):
        recovery.create_member(disk, IDENTITY, store_disk.SeededRandom(1))


def test_a_journal_that_ends_before_its_snapshot_is_refused() -> None:
    disk = store_disk.FakeFiles()
    written(disk, 3)
    snapshot.write(disk, *_snapshot(5))
    with pytest.raises(errors.DamagedError, match="do not line up"):
        recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(1))


def test_a_store_of_another_cluster_is_refused() -> None:
    disk = store_disk.FakeFiles()
    written(disk, 1)
    with pytest.raises(errors.IdentityError):
        recovery.open_member(disk, names.ClusterId("c2"), store_disk.SeededRandom(1))


def test_empty_directory_is_not_opened_as_a_member() -> None:
    with pytest.raises(errors.NotFoundError):
        recovery.open_member(store_disk.FakeFiles(), CLUSTER, store_disk.SeededRandom(1))


def test_every_flipped_byte_of_a_snapshot_is_found() -> None:
    disk = store_disk.FakeFiles()
    header, pieces = _snapshot(3)
    snapshot.write(disk, header, pieces)
    name = snapshot.newest_name(disk)
    assert name is not None
    whole = disk.read(name)
    for at in range(len(whole)):
        rotten = whole[:at] + bytes([whole[at] ^ 8]) + whole[at + 1 :]
        with pytest.raises(errors.DamagedError):
            snapshot.decode(name, rotten)
    for size in range(len(whole)):
        with pytest.raises(errors.DamagedError):
            snapshot.decode(name, whole[:size])
    assert snapshot.decode(name, whole).header == header


def test_two_stores_cannot_lock_the_same_directory(tmp_path: pathlib.Path) -> None:
    first = files.DiskFiles(tmp_path)
    with pytest.raises(errors.InUseError):
        files.DiskFiles(tmp_path)
    first.close()
    files.DiskFiles(tmp_path).close()


def _snapshot(index: int) -> tuple[snapshot.Header, Iterator[bytes]]:
    state = mvcc.State()
    for at in range(1, index + 1):
        state, _result = mvcc.apply(state, commands.decode(command(at).data))
    header = snapshot.Header(snapshot.FORMAT, CLUSTER, log.Position(index, 1), ("m1",))
    return header, snapshot.encode(header, state)


class Life:
    """Run a short store lifecycle (open, append, file rotation, compaction, snapshot), tracking acknowledged writes."""

    def __init__(self, disk: store_disk.FakeFiles) -> None:
        self.disk = disk
        self.promised = 0

    def run(self) -> None:
        if not journal.exists(self.disk):
            recovery.create_member(self.disk, IDENTITY, store_disk.SeededRandom(1))
        opened = recovery.open_member(self.disk, CLUSTER, store_disk.SeededRandom(2))
        state, index = opened.state, opened.raft_log.last.index
        for e in opened.raft_log.between(opened.raft_log.prev.index + 1, index):
            state, _result = mvcc.apply(state, commands.decode(e.data))
        writer = opened.writer
        for step in range(6):
            batch = [command(index + 1), command(index + 2)]
            writer.append(1, "m1", None, batch)
            writer.sync()
            index += 2
            self.promised = index
            for e in batch:
                state, _result = mvcc.apply(state, commands.decode(e.data))
            if step % 3 < 2:
                writer.start_new_file()
            else:
                header = snapshot.Header(snapshot.FORMAT, CLUSTER, log.Position(index, 1), ("m1",))
                snapshot.write(self.disk, header, snapshot.encode(header, state))
                writer.start_new_file()
                writer.drop_before(index)
                snapshot.drop_before(self.disk, index)


def _acts_of_a_life() -> int:
    disk = store_disk.FakeFiles()
    Life(disk).run()
    return disk.acts


@pytest.mark.parametrize("seed", range(6))
def test_power_failure_at_any_disk_operation_loses_no_acknowledged_write(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "RESERVE_BYTES", 4096)  # the fake disk copies a file on every sync
    monkeypatch.setattr(journal, "MARGIN_BYTES", 1024)
    points = _acts_of_a_life()
    assert points > 60
    for point in range(1, points + 1):
        disk = store_disk.FakeFiles()
        life = Life(disk)
        disk.stop_at = point
        with pytest.raises(store_disk.PowerCutError):
            life.run()
        disk.power_cut(random.Random(seed * 1000 + point))
        _check_life(disk, life.promised)


def _check_life(disk: store_disk.FakeFiles, promised: int) -> None:
    if not journal.exists(disk):
        assert promised == 0
        Life(disk).run()
        return
    opened = recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(4))
    last = opened.raft_log.last.index
    assert last >= promised
    state = opened.state
    for e in opened.raft_log.between(opened.raft_log.prev.index + 1, last):
        state, _result = mvcc.apply(state, commands.decode(e.data))
    assert state.revision == last
    opened.writer.close()
    Life(disk).run()


def test_record_is_valid_only_with_the_salt_of_its_file() -> None:
    record = records.Record(records.ENTRY, 4, 2, b"payload")
    data = records.encode(record, 7, 0)
    got = records.read(data, 0, 7)
    assert got is not None
    assert got.record == record
    assert records.read(data, 0, 8) is None


@pytest.mark.parametrize("seed", range(10))
def test_unsynced_records_of_a_killed_process_are_durable_after_reopening(seed: int) -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 2)
    writer.append(1, "m1", None, [entry(3, b"x" * 2000)])
    assert len(found(disk).raft_log.entries) == 3
    disk.power_cut(random.Random(seed))
    assert len(found(disk).raft_log.entries) == 3


def test_snapshot_that_kept_later_entries_is_replayed_after_their_file_was_removed() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 39)
    writer.start_new_file()
    writer.record_snapshot(log.Position(33, 1), log.Position(39, 1))
    writer.append(1, "m1", None, [entry(40), entry(41)])
    writer.sync()
    assert [e.index for e in found(disk).raft_log.entries] == list(range(34, 42))
    writer.drop_before(40)
    recovered = found(disk)
    assert (recovered.raft_log.prev, recovered.raft_log.last) == (log.Position(39, 1), log.Position(41, 1))


def test_truncation_is_replayed_after_the_files_with_the_truncated_entries_were_removed() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 9)
    writer.start_new_file()
    writer.append(1, "m1", None, [entry(10)])
    writer.sync()
    writer.start_new_file()
    writer.append(2, "m1", log.Position(6, 1), [entry(index, term=2) for index in range(7, 15)])
    writer.sync()
    writer.drop_before(9)
    assert len(disk.names()) == 2, "the file that begins behind entry 9 is the first now"
    recovered = found(disk)
    assert (recovered.raft_log.prev, recovered.raft_log.last) == (log.Position(6, 1), log.Position(14, 2))


def test_truncation_below_the_snapshot_is_reported_as_damage() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 9)
    writer.record_snapshot(log.Position(7, 1), log.Position(9, 1))
    writer.append(2, "m1", log.Position(6, 1), [entry(7, term=2)])
    writer.sync()
    with pytest.raises(errors.DamagedError, match="does not follow from the records before it"):
        found(disk)


def test_snapshot_that_kept_no_entries_resets_the_log() -> None:
    disk = store_disk.FakeFiles()
    writer = written(disk, 5)
    writer.record_snapshot(log.Position(9, 1), log.Position(9, 1))
    writer.append(1, "m1", None, [entry(10)])
    writer.sync()
    recovered = found(disk)
    assert (recovered.raft_log.prev, recovered.raft_log.last) == (log.Position(9, 1), log.Position(10, 1))
