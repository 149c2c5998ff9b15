"""A file watch wakes its owner for changes of its file, and for nothing else."""

import contextlib

import anyio
import pytest

from nodeagent.supervision import file_watch
from tiercast.common import atomic_file
from tiercast_core.support import syscalls

pytestmark = pytest.mark.anyio
NEVER_S = 3600.0


def replace(folder, name="db.grant"):
    atomic_file.replace(folder, name, b"new", durable=False)


@pytest.mark.parametrize("change", [replace, lambda folder: (folder / "db.grant").unlink()])
async def test_a_change_between_two_waits_ends_the_second_wait(tmp_path, change):
    replace(tmp_path)
    with (
        contextlib.closing(file_watch.FileWatch(tmp_path / "db.grant", NEVER_S)) as watch,
        anyio.fail_after(60),
    ):
        await watch.wait(NEVER_S)  # the owner must read the file once more after the watch has begun
        change(tmp_path)
        await watch.wait(NEVER_S)


async def test_other_files_wake_nobody(tmp_path):
    with contextlib.closing(file_watch.FileWatch(tmp_path / "db.grant", 0.001)) as watch:
        await watch.wait(NEVER_S)
        replace(tmp_path, "db.state")
        with anyio.move_on_after(0.1) as waiting:
            await watch.wait(NEVER_S)
    assert waiting.cancelled_caught


async def test_a_folder_is_polled_until_it_exists(tmp_path):
    folder = tmp_path / "active"
    with contextlib.closing(file_watch.FileWatch(folder / "db.grant", 0.001)) as watch, anyio.fail_after(60):
        await watch.wait(NEVER_S)
        folder.mkdir()
        await watch.wait(NEVER_S)
        replace(folder)
        await watch.wait(NEVER_S)


async def test_the_file_is_polled_if_the_kernel_has_no_more_watches(tmp_path, monkeypatch):
    def deny():
        raise OSError(24, "Too many open files")

    monkeypatch.setattr(syscalls, "inotify_init", deny)
    with (
        contextlib.closing(file_watch.FileWatch(tmp_path / "db.grant", 0.001)) as watch,
        anyio.fail_after(60),
    ):
        for _ in range(3):
            await watch.wait(NEVER_S)
