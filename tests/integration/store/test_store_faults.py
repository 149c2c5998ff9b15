"""Tests a member whose disk fails, fills up or corrupts data: the error is defined, and no acknowledged write is lost.

The device mapper is not available everywhere, so the tests shut down a file system while a process uses it. The kernel
then fails the process's syncs with EIO.
"""

import asyncio
import pathlib
import random
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from coordinator.mic import startup
from coordinator.runtime.store import files
from coordinator.state import high_water_mark
from coordinator.store import commands
from coordinator.store.backends.raft import member
from tests.support import builders, conditions, loop_disk, mic_world, store_writer
from tiercast import errors
from tiercast_core.host import disk as disks

pytestmark = [pytest.mark.integration, pytest.mark.anyio, pytest.mark.real_timeouts("store")]

DAMAGES = 24  # per file
LAST = 60


@pytest.fixture
def disk(tmp_path: pathlib.Path) -> Iterator[loop_disk.LoopDisk]:
    made = loop_disk.LoopDisk(tmp_path, 32)
    yield made
    made.throw_away()


@pytest.mark.root
async def test_disk_error_stops_the_process_and_loses_no_acknowledged_write(
    disk: loop_disk.LoopDisk,
) -> None:
    argv = [sys.executable, "-m", "tests.support.store_writer", str(disk.path / "store"), "0"]
    writer = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert writer.stdout is not None
    acknowledged = [int(writer.stdout.readline()) for _ in range(200)]
    conditions.stopped([writer.pid])
    disk.cut()
    writer.send_signal(signal.SIGCONT)
    _out, stderr = writer.communicate(timeout=90)
    assert writer.returncode == 70
    assert "exiting because the store has failed" in stderr
    assert "Input/output error" in stderr
    disk.power_on()
    assert await store_writer.missing(disk.path / "store", acknowledged) == []


@pytest.mark.root
async def test_coordinator_reports_an_unwritable_disk_and_resumes_once_it_is_writable(
    disk: loop_disk.LoopDisk,
) -> None:
    world = mic_world.World()
    root = disks.DirectoryDisk(disk.path / "state")
    ballast = disk.path / "ballast"
    fill(ballast)
    memory = startup.LocalState(high_water_mark.HighWater(root), world.seed, None)
    with pytest.raises(errors.NoSpaceError, match="does not become the leader") as refused:
        await startup.open_mic(world.means, world.store, memory)
    assert "free some space" in refused.value.hint
    assert root.read(high_water_mark.NAME) is None
    ballast.unlink()
    memory = startup.LocalState(high_water_mark.HighWater(root), world.seed, None)
    opened = await startup.open_mic(world.means, world.store, memory)
    assert opened.ctx.leadership is not None
    issued = root.read(high_water_mark.NAME)
    assert issued is not None
    await opened.ctx.expect_revision()
    subprocess.run(["mount", "-o", "remount,ro", str(disk.path)], check=True)
    code, _ = await world.apply(opened, builders.document())
    assert code == "no_space", "also where the next mark was written before the disk became read-only"
    assert opened.step_down_reason is None, "it goes on to serve what there is"
    subprocess.run(["mount", "-o", "remount,rw", str(disk.path)], check=True)
    code, answer = await world.apply(opened, builders.document())
    assert (code, answer["version"]) == ("", [1, 2])
    assert root.read(high_water_mark.NAME) != issued


def fill(ballast: pathlib.Path) -> None:
    with ballast.open("wb", buffering=0) as file:
        for size in (1 << 20, 1 << 12, 1):
            try:
                while file.write(bytes(size)):
                    pass
            except OSError:
                continue


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """Create the files of a member that has a snapshot followed by two journal files."""
    made = tmp_path_factory.mktemp("damaged") / "store"

    async def fill_it() -> None:
        async with await store_writer.opened(made, create=True) as store:
            for number in range(LAST):
                txn = commands.Txn(success=(commands.put(store_writer.key(number), store_writer.value(number)),))
                await store.commit(txn)
                if number == LAST // 2:
                    await store.take_snapshot()
            store._member.opened.writer.start_new_file()
            await store.commit(commands.Txn(success=(commands.put(b"/last", b""),)))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member, "KEEP_ENTRIES", 10)
        asyncio.run(fill_it())
    names = [path.name for path in made.iterdir()]
    assert sum(name.startswith("journal-") for name in names) == 2
    assert sum(name.startswith("snapshot-") for name in names) == 1
    return made


def files_of(made: pathlib.Path) -> list[str]:
    return sorted(path.name for path in made.iterdir() if path.name != "lock")


@pytest.mark.parametrize("torn", [False, True], ids=["a bit flipped", "torn off"])
@pytest.mark.parametrize("which", [0, 1, 2])
def test_damage_to_any_file_of_a_member_is_rejected_or_harmless(
    directory: pathlib.Path, tmp_path: pathlib.Path, which: int, torn: bool, seed: int
) -> None:
    source = random.Random(seed)
    name = files_of(directory)[which]
    whole = (directory / name).read_bytes()
    used = len(whole.rstrip(b"\0"))
    whole_image, _none = looked(directory)
    refused = 0
    for number in range(DAMAGES):
        damaged = tmp_path / f"{number}"
        shutil.copytree(directory, damaged)
        at = source.randrange(used)
        data = bytearray(whole[:at] if torn else whole)
        if not torn:
            data[at] ^= 1 << source.randrange(8)
        (damaged / name).write_bytes(data)
        image, problem = looked(damaged)
        if problem is not None:
            refused += 1
            assert any(word in problem.message for word in ("journal-", "snapshot-", "do not line up"))
            assert problem.hint
        else:
            # Only the last entry followed the last sync, so a process killed at that point may not have acknowledged
            # it.
            assert image in (whole_image, whole_image - {b"/last"}), f"byte {at} of {name}"
            assert name == files_of(directory)[1], "only the newest file of the journal has an end that may be torn"
        shutil.rmtree(damaged)
    assert refused or name == files_of(directory)[1]


def looked(directory: pathlib.Path) -> tuple[set[bytes], errors.DamagedError | None]:
    """Return the member's keys, or the reason why it cannot be opened."""
    try:
        with files.lock_directory(directory) as held:
            return {item.key for item in files.read(held, store_writer.CLUSTER).items}, None
    except errors.DamagedError as problem:
        return set(), problem
