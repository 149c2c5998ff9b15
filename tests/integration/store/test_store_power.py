"""The store on a real ext4: power cuts, kills, a full disk, and the pause of a snapshot. Never on tmpfs."""

import asyncio
import contextlib
import itertools
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from coordinator.store import commands
from coordinator.store.backends import raft
from tests.support import conditions, loop_disk, store_writer
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.anyio, pytest.mark.real_timeouts("store")]

ROUNDS = 10
ACKNOWLEDGED_PER_ROUND = 400
PAUSE_S = 0.25
TRIES = 12


@pytest.fixture
def disk(tmp_path: pathlib.Path) -> Iterator[loop_disk.LoopDisk]:
    made = loop_disk.LoopDisk(tmp_path, 64)
    yield made
    made.throw_away()


class Writer:
    """A process that writes until it is killed."""

    def __init__(self, directory: pathlib.Path, start: int) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.store_writer", str(directory), str(start)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )

    def read(self, count: int) -> list[int]:
        """Return at least the given number of acknowledged writes."""
        assert self.process.stdout is not None
        return [int(line) for line in itertools.islice(self.process.stdout, count)]

    def kill(self) -> list[int]:
        """Kill the process, and return its remaining acknowledged writes."""
        self.process.send_signal(signal.SIGKILL)
        assert self.process.stdout is not None
        rest = self.process.stdout.read().split("\n")
        self.process.wait()
        self.process.stdout.close()
        return [int(line) for line in rest[:-1]]


@pytest.mark.root
@pytest.mark.system
async def test_power_cuts_lose_nothing_that_was_acknowledged(disk: loop_disk.LoopDisk) -> None:
    acknowledged: list[int] = []
    for round_ in range(ROUNDS):
        writer = Writer(disk.path / "store", round_ * 1_000_000)
        acknowledged += writer.read(ACKNOWLEDGED_PER_ROUND + 83 * round_)
        conditions.stopped([writer.process.pid])
        disk.cut()
        acknowledged += writer.kill()
        disk.power_on()
        assert await store_writer.missing(disk.path / "store", acknowledged) == []
    assert len(acknowledged) >= ROUNDS * ACKNOWLEDGED_PER_ROUND


async def test_kills_lose_nothing_that_was_acknowledged(tmp_path: pathlib.Path) -> None:
    acknowledged: list[int] = []
    for round_ in range(5):
        writer = Writer(tmp_path / "store", round_ * 1_000_000)
        acknowledged += writer.read(ACKNOWLEDGED_PER_ROUND + 57 * round_)
        acknowledged += writer.kill()
        assert await store_writer.missing(tmp_path / "store", acknowledged) == []


def fill(ballast: pathlib.Path) -> None:
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 20))


@pytest.mark.root
async def test_full_disk_rejects_writes_and_the_store_recovers_automatically(
    disk: loop_disk.LoopDisk,
) -> None:
    store = await store_writer.opened(disk.path / "store", create=True)
    ballast = disk.path / "ballast"
    fill(ballast)
    big = commands.Txn(success=tuple(commands.put(b"/%d" % at, bytes(1 << 20)) for at in range(4)))
    with pytest.raises(errors.NoSpaceError):
        await store.commit(big)
    assert await store.get(b"/0") is None
    ballast.unlink()
    result = await conditions.eventually(lambda: store.commit(big), pause_s=0.05, ignoring=(errors.NoSpaceError,))
    assert result.succeeded
    await store.close()
    async with await store_writer.opened(disk.path / "store", create=False) as again:
        assert (await again.status()).revision == 1


async def test_snapshot_of_50_mb_does_not_block_the_event_loop(tmp_path: pathlib.Path) -> None:
    async with await store_writer.opened(tmp_path / "store", create=True) as store:
        for at in range(50):
            puts = tuple(commands.put(b"/%d/%d" % (at, k), bytes(1024)) for k in range(1024))
            await store.commit(commands.Txn(success=puts))
        pauses = [await pause_of_a_snapshot(store)]
        while min(pauses) >= PAUSE_S and len(pauses) < TRIES:  # the machine has pauses of its own
            pauses.append(await pause_of_a_snapshot(store))
        assert min(pauses) < PAUSE_S, pauses


async def pause_of_a_snapshot(store: raft.RaftStore) -> float:
    """Return the longest stall of the event loop during a snapshot. Commits continue at the speed of the disk."""
    worst = 0.0
    snapshot = asyncio.ensure_future(store.take_snapshot())

    async def write() -> None:
        while not snapshot.done():
            await store.commit(commands.Txn(success=(commands.put(b"/x", b""),)))

    writing = asyncio.ensure_future(write())
    while not snapshot.done():
        before = time.monotonic()
        await asyncio.sleep(0)
        worst = max(worst, time.monotonic() - before)
    await asyncio.gather(snapshot, writing)
    return worst
