"""Tests a running member whose disk fails, fills up or is locked by another process."""

import asyncio  # noqa: TID251 the backends are asyncio's
import contextlib
import pathlib
import threading
from collections.abc import Iterator

import pytest

from coordinator.store import commands, mvcc
from coordinator.store.backends import raft
from coordinator.store.backends.raft import log, machine, member, pending
from coordinator.store.backends.raft.disk import journal, recovery, snapshot
from tests.support import conditions, store_disk, store_writer
from tests.unit.coordinator.store.running_member import CLUSTER, Running, put
from tiercast import errors
from tiercast_core import names

pytestmark = pytest.mark.anyio


async def test_a_failing_sync_stops_the_member_and_the_outcome_is_unknown() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    assert isinstance(await running.commit(1), mvcc.Applied)
    disk.failing_sync = True
    with pytest.raises(errors.UnknownOutcomeError):
        await running.commit(2)
    assert [type(stop) for stop in running.stops] == [OSError]
    disk.failing_sync = False
    with pytest.raises(errors.DamagedError):
        await running.commit(3)
    with pytest.raises(errors.DamagedError):
        await running.member.barrier()
    await running.member.close()


async def test_other_tasks_run_while_a_long_journal_is_replayed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "REPLAY_ENTRIES", 5)
    disk = store_disk.FakeFiles()
    running = Running(disk)
    for number in range(30):
        await running.commit(number)
    await running.member.close()
    restarted, seen = Running(disk).member, set()
    while restarted.state.revision < 30:
        seen.add(restarted.state.revision)
        await asyncio.sleep(0)
    await restarted.close()
    assert len(seen) >= 6


@pytest.mark.parametrize(("operations", "replayed"), [(9, 1), (8, 4)])
async def test_the_operations_of_large_transactions_count_towards_the_next_snapshot(monkeypatch, operations, replayed):
    monkeypatch.setattr(member, "SNAPSHOT_ENTRIES", 30)
    disk = store_disk.FakeFiles()
    running = Running(disk)
    overwrite = commands.Txn(success=tuple(commands.put(b"/k%d" % number, b"v") for number in range(operations)))
    for _ in range(4):
        await (await running.member.propose(commands.encode(overwrite))).result
        if running.member._snapshot is not None:
            await running.member._snapshot
    await running.member.close()
    assert 4 - recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(2)).state.revision == replayed


async def test_writes_are_rejected_without_effect_while_the_disk_is_full() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    await running.commit(1)
    disk.full = True
    refused = 0
    for number in range(2, 6):
        try:
            proposal = await running.member.propose(put(number) + bytes(1024 * 1024))
            await proposal.accepted
        except errors.NoSpaceError:
            refused += 1
    assert refused >= 2
    assert running.stops == []
    disk.full = False
    assert isinstance(await running.commit(9), mvcc.Applied)
    await running.member.close()


async def test_snapshot_that_fails_on_a_full_disk_releases_its_space_for_the_journal() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    await running.commit(1)
    disk.full_after = 2
    with pytest.raises(OSError, match="full"):
        await running.member.snapshot_now()
    assert not [name for name in disk.names() if name.endswith(snapshot.UNFINISHED)]
    assert isinstance(await running.commit(2), mvcc.Applied)
    disk.full_after, disk.full = None, False
    await running.member.snapshot_now()
    assert running.stops == []
    await running.member.close()


async def test_journal_file_keeps_growing_if_a_full_disk_prevents_rotation() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    await running.commit(1)
    disk.full = True
    running.member.opened.writer.start_new_file()
    assert isinstance(await running.commit(2), mvcc.Applied)
    assert running.stops == []
    await running.member.close()
    disk.full = False
    last = recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(4)).raft_log.entries[-1]
    assert last.data == put(2)


async def test_many_writers_share_one_sync() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    await running.commit(0)
    before = disk.acts
    await asyncio.gather(*(running.commit(number) for number in range(100)))
    assert disk.acts - before < 20
    await running.member.close()


async def test_command_above_the_supported_feature_level_stops_the_member() -> None:
    running = Running(store_disk.FakeFiles())
    data = bytearray(put(1))
    data[1] = commands.LEVEL + 1
    proposal = await running.member.propose(bytes(data))
    with pytest.raises(errors.UnknownOutcomeError):
        await proposal.result
    assert [type(stop) for stop in running.stops] == [commands.AboveLevelError]
    await running.member.close()


async def test_an_entry_that_cannot_be_read_stops_the_member_and_is_never_skipped() -> None:
    for strange in (b"", b"\x92\x01\x92\x63\x01", put(1)[:-1]):
        running = Running(store_disk.FakeFiles())
        proposal = await running.member.propose(strange)
        with pytest.raises(errors.UnknownOutcomeError):
            await proposal.result
        assert [type(stop) for stop in running.stops] == [commands.AboveLevelError]
        assert "cannot read entry" in str(running.stops[0])
        await running.member.close()


async def test_the_feature_level_rises_on_request_and_a_copy_for_older_versions_is_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    while running.member.state.level < commands.LEVEL:
        await running.commit(7)
    with pytest.raises(errors.RefusedError, match="the highest that this version supports"):
        await running.member.levels.prepare_upgrade()
    await running.member.close()
    released = commands.LEVEL
    monkeypatch.setattr(commands, "LEVEL", released + 1)
    running = Running(disk)
    await running.commit(8)
    assert running.member.state.level == released, "the first day can be taken back"
    raising = await running.member.levels.prepare_upgrade()
    await (await running.member.propose(commands.encode(raising))).result
    assert running.member.state.level == released + 1
    await running.commit(9)
    await running.member.snapshot_now()
    await running.member.close()
    monkeypatch.undo()
    with pytest.raises(commands.AboveLevelError, match="supports only up to level"):
        Running(disk)
    name = f"{snapshot.BEFORE_LEVEL}{released + 1}"
    kept = snapshot.decode(name, disk.read(name)).state
    assert kept.level == released
    assert kept.keys.get(b"/k").value == b"8"


async def open_store(directory: pathlib.Path, *, create: bool = False, cluster: str = "c1") -> raft.RaftStore:
    return await raft.open_store(
        directory,
        cluster=names.ClusterId(cluster),
        clock=store_writer.RealClock(),
        random=store_disk.SeededRandom(5),
        create=create,
    )


async def test_a_store_is_opened_by_one_process_of_its_cluster_and_made_only_on_request(
    tmp_path: pathlib.Path,
) -> None:
    with pytest.raises(errors.NotFoundError):
        await open_store(tmp_path / "s")
    store = await open_store(tmp_path / "s", create=True)
    assert store.is_empty
    with pytest.raises(errors.InUseError):
        await open_store(tmp_path / "s")
    await store.commit(commands.Txn(success=(commands.put(b"/k", b""),)))
    await store.close()
    await store.close()
    with pytest.raises(errors.IdentityError):
        await open_store(tmp_path / "s", cluster="c2")
    async with await open_store(tmp_path / "s", create=True) as again:
        assert not again.is_empty


async def test_snapshot_is_complete_and_an_export_cannot_be_opened_by_accident(
    tmp_path: pathlib.Path,
) -> None:
    async with await open_store(tmp_path / "s", create=True) as store:
        for number in range(30):
            await store.commit(commands.Txn(success=(commands.put(b"/k/%d" % number, b"v"),)))
        await store.take_snapshot()
        await store.commit(commands.Txn(success=(commands.put(b"/after", b"v"),)))
        assert await store.snapshot(tmp_path / "export") == 31
        with pytest.raises(FileExistsError):
            await store.snapshot(tmp_path / "export")
    async with await open_store(tmp_path / "s") as store:
        scan = await store.scan(b"/")
        assert (len(scan.items), scan.revision) == (31, 31)
        assert (await store.check()).findings == ()


async def test_a_sealed_store_refuses_everything_but_reading(tmp_path: pathlib.Path) -> None:
    async with await open_store(tmp_path / "s", create=True) as store:
        await store.commit(commands.Txn(success=(commands.put(b"/k", b""),)))
        assert await store.seal(("a", "b", "c")) == 1
        with pytest.raises(errors.NoQuorumError):  # so that the caller turns to the new group
            await store.commit(commands.Txn(success=(commands.put(b"/k", b""),)))
        assert await store.get(b"/k") is not None
        assert (await store.status()).sealed


async def test_consecutive_snapshots_do_not_remove_each_others_files(
    tmp_path: pathlib.Path,
) -> None:
    async with await open_store(tmp_path / "s", create=True) as store:
        await store.commit(commands.Txn(success=(commands.put(b"/k", bytes(100_000)),)))

        async def write() -> None:
            for number in range(20):
                await store.commit(commands.Txn(success=(commands.put(b"/n/%d" % number, b"v"),)))

        await asyncio.gather(write(), *(store.take_snapshot() for _ in range(20)))
        assert (await store.check()).findings == ()
    async with await open_store(tmp_path / "s") as store:
        assert len((await store.scan(b"/n/")).items) == 20


async def test_a_submission_is_finished_once_and_only_after_its_sync() -> None:
    disk = store_disk.FakeFiles()
    running, results = Running(disk), []
    await running.commit(1)
    running.member.submit(pending.Submission(put(2), results.append))
    assert results == []
    await running.commit(3)
    disk.failing_sync = True
    running.member.submit(pending.Submission(put(4), results.append))
    with pytest.raises(errors.UnknownOutcomeError):
        await running.commit(5)
    running.member.submit(pending.Submission(put(6), results.append))
    disk.failing_sync = False
    await running.member.close()
    assert [result and result.revision for result in results] == [2, None, 0]


@contextlib.contextmanager
def blocked_sync(running: Running) -> Iterator[None]:
    released, sync = threading.Event(), running.member.opened.writer.sync
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(running.member.opened.writer, "sync", lambda: released.wait() and sync())
        try:
            yield
        finally:
            released.set()


async def test_a_prepared_effect_is_invisible_until_its_entry_is_durable() -> None:
    running, results = Running(store_disk.FakeFiles()), []
    await running.commit(1)
    await conditions.eventually(lambda: running.member.state.level == commands.LEVEL)
    replica = running.member.machine.replica
    before, watch = replica.state, replica.open_watch(b"/k", 2)
    with blocked_sync(running):
        running.member.submit(pending.Submission(put(2), results.append))
        await conditions.eventually(lambda: running.member.machine._prepared)
        prepared = running.member.machine._prepared.after
        assert await running.member.barrier()
        assert (replica.state is before, before.keys.get(b"/k").value) == (True, b"1")
        assert (results, watch.revision, replica.hub.history.keys_at(2)) == ([], 1, None)
    assert [event.item.value for event in (await watch.next()).events] == [b"2"]
    assert (replica.state is prepared, [result.revision for result in results]) == (True, [2])
    await running.member.close()


@pytest.mark.parametrize("replacement", ["command", "no-op", "snapshot"])
async def test_a_prepared_effect_is_dropped_if_its_entry_is_replaced(replacement: str) -> None:
    disk, source = store_disk.FakeFiles(), store_disk.SeededRandom(1)
    recovery.create_member(disk, journal.Identity(CLUSTER, "m", ("m", "n", "o")), source)
    applier = machine.StateMachine(recovery.open_member(disk, CLUSTER, source), store_writer.RealClock())
    lost = commands.encode(commands.Txn(success=(commands.put(b"/lost", b""),)))
    applier.prepare(log.Entry(1, 1, log.COMMAND, lost))
    assert applier._prepared is not None
    if replacement == "no-op":
        applier.commit([log.Entry(1, 2, log.NOOP, b"")])
    elif replacement == "snapshot":
        applier.replace(log.Position(1, 2), mvcc.State())
    applier.commit([log.Entry(applier.applied + 1, 2, log.COMMAND, put(1))])
    state = applier.replica.state
    assert ([key for key, _item in state.keys.pairs()], state.revision, applier._prepared) == (
        [b"/k"],
        1,
        None,
    )


async def test_a_lease_that_is_due_during_a_slow_sync_causes_no_busy_loop() -> None:
    running = Running(store_disk.FakeFiles())
    await running.commit(1)
    await (await running.member.propose(commands.encode(commands.LeaseGrant(0.2)))).result
    with blocked_sync(running):
        await running.member.propose(put(2))
        await conditions.eventually(lambda: running.member._timer is None, "the timer rests", within_s=15)
    await conditions.eventually(lambda: not running.member.state.leases)
    await running.member.close()


async def test_a_single_member_keeps_no_applied_entries_in_memory_unless_its_store_is_being_copied() -> None:
    disk = store_disk.FakeFiles()
    running = Running(disk)
    raft_log = running.member.core.log
    for number in range(3 * member.DROP_ENTRIES):
        await running.commit(number)
    assert len(raft_log.entries) <= member.DROP_ENTRIES
    raft_log.min_retained_entries = member.KEEP_ENTRIES
    for number in range(3 * member.DROP_ENTRIES):
        await running.commit(number)
    assert len(raft_log.entries) >= 3 * member.DROP_ENTRIES
    await running.member.close()
    restarted = Running(disk).member
    await restarted.barrier_with_leader()
    assert restarted.state.revision == 6 * member.DROP_ENTRIES
    await restarted.close()
