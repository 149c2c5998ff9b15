"""The server agent notices a full disk, and notices when it has space again."""

import errno
import os

import anyio
import pytest

from nodeagent.servershell.monitoring import full_disk
from tests.support.conditions import eventually
from tiercast.common import settings

pytestmark = pytest.mark.anyio


async def test_an_exceeded_quota_is_reported_after_a_failed_write_until_a_large_entry_fits(tmp_path, monkeypatch):
    reported, attempts, quota_bytes = [], [], full_disk.FULL_BYTES

    def allocate(_descriptor, _offset, size_bytes):
        attempts.append(size_bytes)
        if size_bytes > quota_bytes:
            raise OSError(errno.EDQUOT, "disk quota exceeded")

    monkeypatch.setattr(os, "posix_fallocate", allocate)
    monkeypatch.setattr(full_disk, "CHECK_S", 0.01)
    monitor = full_disk.FullDiskMonitor(settings.ServerDirectoryLayout(tmp_path), reported.append)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(monitor.run)
        monitor.report_failed_write()
        await eventually(lambda: len(attempts) > 2)
        (mount,) = reported
        assert tmp_path.resolve().is_relative_to(mount)
        quota_bytes = full_disk.RECOVERED_BYTES
        await eventually(lambda: reported == [mount, ""])
        tasks.cancel_scope.cancel()
    assert list(tmp_path.iterdir()) == []
