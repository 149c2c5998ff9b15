"""Notices when the disk of one of the server's directories rejects writes, and when it accepts them again.

The free space only decides when to try a write, because it shows neither quotas nor the blocks that are kept for root.
Polling it covers the writes of the worker processes too.
"""

import errno
import os
import pathlib
import tempfile
from collections.abc import Callable, Sequence

import anyio
import anyio.to_thread

from tiercast.api import machine_facts
from tiercast.common import limits, settings
from tiercast_core.host import logs, ticks

CHECK_S = 5.0
FULL_BYTES = 64 * 1024
RECOVERED_BYTES = 2 * limits.OUTBOX_ENTRY_BYTES  # the gap keeps a nearly full disk from causing a stream of acks

_LOG = logs.Log("servershell")


class FullDiskMonitor:
    """Calls `on_changed` with the mount point of a full disk, and with an empty string when it has space again."""

    def __init__(self, layout: settings.ServerDirectoryLayout, on_changed: Callable[[str], None]) -> None:
        self._folders = (layout.root, layout.outbox, layout.published, layout.store, layout.state, layout.logs)
        self._on_changed = on_changed
        self._wake = anyio.Event()
        self._has_write_failed = False

    def report_failed_write(self) -> None:
        """Check the disks now instead of at the next poll."""
        self._has_write_failed = True
        self._wake.set()

    async def run(self) -> None:
        """Follow the disks until cancelled."""
        mount = ""
        while True:
            if mount:
                await ticks.sleep_until_tick(CHECK_S)
            else:
                await ticks.poll_until(lambda: any(map(_seems_full, self._folders)), CHECK_S, self._wake)
            size_bytes = RECOVERED_BYTES if mount or self._has_write_failed else FULL_BYTES
            self._wake, self._has_write_failed = anyio.Event(), False
            if (found := await anyio.to_thread.run_sync(_find_full_disk, self._folders, size_bytes)) != mount:
                if found:
                    _LOG.error("the disk is full", mount=found)
                else:
                    _LOG.info("the disk has space again", mount=mount)
                self._on_changed(mount := found)


def rejects_write(folder: pathlib.Path, size_bytes: int) -> bool:
    """Return whether a new file of this size fails for lack of space, inodes or quota. This function blocks."""
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            os.posix_fallocate(file.fileno(), 0, size_bytes)
    except OSError as error:
        return error.errno in {errno.ENOSPC, errno.EDQUOT}
    return False


def _seems_full(folder: pathlib.Path) -> bool:
    try:
        disk = os.statvfs(folder)
    except OSError:
        return False
    lacks_inodes = disk.f_files > 0 and not disk.f_favail
    return lacks_inodes or (disk.f_blocks > 0 and disk.f_bavail * disk.f_frsize < FULL_BYTES)


def _find_full_disk(folders: Sequence[pathlib.Path], size_bytes: int) -> str:
    """Return the mount point of the first folder that rejects a write, or an empty string."""
    for folder in folders:
        if rejects_write(folder, size_bytes):
            path = folder.resolve()
            mount = next(one for one in (path, *path.parents) if os.path.ismount(one))
            return str(mount).encode(errors="replace").decode()[: machine_facts.TEXT_CHARACTERS]
    return ""
