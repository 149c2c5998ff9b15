"""Tests periodic snapshots: a file with its final name is complete, and only the most recent files are kept."""

import pathlib

import anyio
import pytest

from coordinator.runtime.store import snapshots
from tests.support import mic_world
from tiercast import errors


class Store:
    def __init__(self) -> None:
        self.revision = 0
        self.failures = 0

    async def snapshot(self, target: pathlib.Path) -> int:
        if self.failures:
            self.failures -= 1
            raise errors.NoQuorumError("no majority")
        with target.open("xb") as file:
            file.write(b"%d" % self.revision)
        return self.revision


def test_recent_snapshots_are_kept_and_a_partial_file_does_not_block_the_next(tmp_path: pathlib.Path) -> None:
    async def main() -> None:
        store, directory = Store(), tmp_path / snapshots.DIRECTORY
        for store.revision in (8, 9, 10, 10, 11):
            await snapshots.save(store, directory)
            (directory / "part").write_bytes(b"torn")
        kept = sorted(one.read_bytes() for one in directory.glob("store-*"))
        assert kept == [b"10", b"11", b"9"]

    anyio.run(main)


def test_failed_periodic_snapshot_is_retried_at_the_next_interval(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "FIRST_S", 0.0)
    monkeypatch.setattr(snapshots, "EVERY_S", 0.01)

    async def main() -> None:
        store = Store()
        store.failures = 2
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(snapshots.save_periodically, store, tmp_path)
            await mic_world.until(lambda: list(tmp_path.glob("snapshots/store-*")))
            tasks.cancel_scope.cancel()
        assert store.failures == 0

    anyio.run(main)
