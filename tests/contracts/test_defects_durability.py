"""Tests that after a kill, a power cut or a corrupt byte, the store keeps all acknowledged data or fails to open."""

import pathlib
import subprocess
import sys
from collections.abc import Iterator

import pytest

from coordinator.store.backends.raft import log
from tests.contracts import defects, groups, machines, stores
from tests.support import loop_disk
from tiercast import errors

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),  # pysyncobj leaves files open
]

ACKNOWLEDGED = 400
KILLS = 4


@pytest.fixture
def disk(tmp_path: pathlib.Path) -> Iterator[loop_disk.LoopDisk]:
    disk = loop_disk.LoopDisk(tmp_path, 64)
    yield disk
    disk.throw_away()


@pytest.mark.root
async def test_acknowledged_writes_survive_a_power_cut(side: str, disk: loop_disk.LoopDisk) -> None:
    writer = stores.Writer(stores.SIDES[side], disk.path / "store", 0)
    acknowledged = writer.read(ACKNOWLEDGED)
    writer.stop()
    disk.cut()
    acknowledged += writer.kill()
    assert len(acknowledged) >= ACKNOWLEDGED
    disk.power_on()
    with defects.fails_on_pysyncobj():
        assert await stores.SIDES[side].missing(disk.path / "store", acknowledged) == []


async def test_acknowledged_writes_survive_kills_during_snapshots(side: str, tmp_path: pathlib.Path) -> None:
    acknowledged: list[int] = []
    for kill in range(KILLS):
        writer = stores.Writer(stores.SIDES[side], tmp_path / "store", kill * 1_000_000)
        acknowledged += writer.read(ACKNOWLEDGED + 57 * kill)
        acknowledged += writer.kill()
        assert len(acknowledged) >= ACKNOWLEDGED
        with defects.fails_on_pysyncobj():
            assert await stores.SIDES[side].missing(tmp_path / "store", acknowledged) == []


@pytest.mark.root
def test_a_vote_survives_a_power_cut(side: str, disk: loop_disk.LoopDisk) -> None:
    member = machines.MemberFactory(side, disk.path / "member")
    member().receive_append("m2", 1, log.NOTHING, (1,), 0)
    member.close()
    disk.sync()
    assert vote_in_subprocess(side, member.directory) == "yes"
    disk.cut()
    disk.power_on()
    try:
        restarted = member()
        with defects.fails_on_pysyncobj():
            assert not restarted.grants_vote("m3", 5, log.Position(1, 1))
    finally:
        member.close()


def vote_in_subprocess(side: str, directory: pathlib.Path) -> str:
    """Request a vote for m2 in term 5 from a member in a separate process."""
    argv = [sys.executable, "-m", machines.__name__, side, str(directory), "m2", "5"]
    return subprocess.run(argv, stdout=subprocess.PIPE, check=True, text=True).stdout


def read_files(directory: pathlib.Path) -> dict[pathlib.Path, bytes]:
    return {path: path.read_bytes() for path in sorted(directory.iterdir())}


def corrupt_changed_bytes(before: dict[pathlib.Path, bytes], after: dict[pathlib.Path, bytes]) -> None:
    """Invert every byte on disk that differs between `before` and `after`."""
    for path, written in after.items():
        old = before.get(path, b"").ljust(len(written), b"\0")
        changed = [offset for offset, (was, now) in enumerate(zip(old, written, strict=False)) if was != now]
        with path.open("r+b") as file:
            for offset in changed:
                file.seek(offset)
                file.write(bytes((written[offset] ^ 0xFF,)))


def test_a_member_with_a_corrupt_vote_record_does_not_vote_twice(member: machines.MemberFactory) -> None:
    voter = member()
    before = read_files(member.directory)
    assert voter.grants_vote("m2", 5, log.NOTHING)
    after = read_files(member.directory)
    voter.receive_append("m2", 5, log.NOTHING, (5,), 0)
    member.close()
    corrupt_changed_bytes(before, after)
    try:
        restarted = member()
    except errors.DamagedError:
        return
    with defects.fails_on_pysyncobj():
        assert not restarted.grants_vote("m3", 5, log.Position(9, 5))


async def test_a_corrupt_value_on_disk_is_never_returned(side: str, tmp_path: pathlib.Path) -> None:
    opening, value = stores.SIDES[side].opening, b"precious-and-found-restarted-by-its-bytes"
    async with await opening(tmp_path / "store") as store:
        await stores.put(store, b"/k", value)
        await stores.put(store, b"/later")
    corrupt = value.replace(b"p", b"q")
    for path in (tmp_path / "store").iterdir():
        path.write_bytes(path.read_bytes().replace(value, corrupt))
    if await stores.open_error(stores.SIDES[side], tmp_path / "store") is not None:
        return
    async with await opening(tmp_path / "store") as store:
        item = await store.get(b"/k")
        with defects.fails_on_pysyncobj():
            assert item is not None
            assert item.value == value


async def test_a_store_with_a_snapshot_but_no_journal_fails_to_open(side: str, tmp_path: pathlib.Path) -> None:
    operations = stores.SIDES[side]
    async with await operations.opening(tmp_path / "store") as store:
        for number in range(5):
            await stores.put(store, b"/%d" % number)
        await operations.snapshot(store)
        await stores.put(store, b"/after the snapshot")
    for path in (tmp_path / "store").glob(operations.journal_pattern):
        path.unlink()
    with defects.fails_on_pysyncobj():
        assert isinstance(await stores.open_error(operations, tmp_path / "store"), errors.DamagedError)


async def test_a_member_of_a_group_cannot_be_opened_as_a_single_member(side: str, tmp_path: pathlib.Path) -> None:
    operations = stores.SIDES[side]
    await operations.create_group_member(tmp_path / "m1")
    with defects.fails_on_pysyncobj():
        assert isinstance(await stores.open_error(operations, tmp_path / "m1"), errors.IdentityError)


async def test_a_member_with_an_empty_disk_fails_to_start(side: str, tmp_path: pathlib.Path) -> None:
    operations = stores.SIDES[side]
    await operations.create_group_member(tmp_path / "m1")
    assert await stores.startup_error(operations.start_group_member(tmp_path / "m1")) is None
    for path in (tmp_path / "m1").iterdir():
        path.unlink()
    with defects.fails_on_pysyncobj():
        assert isinstance(
            await stores.startup_error(operations.start_group_member(tmp_path / "m1")), errors.NotFoundError
        )


async def test_a_newer_version_reads_the_log_of_an_older_version(
    side: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    operations = stores.SIDES[side]
    async with await operations.opening(tmp_path / "store") as store:
        await stores.put(store, b"/k", b"kept")
    operations.upgrade(monkeypatch)
    async with await operations.opening(tmp_path / "store") as store:
        with defects.fails_on_pysyncobj():
            assert await groups.read(store, b"/k") == b"kept"
