"""Keeps some disk space in reserve, so that a server can start after a reboot with a full disk.

A start writes many small files, such as the boot counter and the records of the worker processes. The reserve consists
of several files, so that it holds inodes too. Each start uses only what it needs, because whatever has filled the disk
may take the rest before the next reboot.
"""

import contextlib
import os
import pathlib

from nodeagent.servershell.monitoring import full_disk

FOLDER = "reserve"
FILES, FILE_BYTES = 64, 64 * 1024
NEEDED_FILES = 16
"""The part of the reserve that one start may use."""
PLENTY_BYTES, PLENTY_INODES = 64 * 1024 * 1024, 1024
"""The reserve is filled only if this much is free."""


def release(root: pathlib.Path) -> bool:
    """Give up a part of the reserve if the disk is full. Return whether that was necessary and possible."""
    try:
        files = sorted((root / FOLDER).iterdir())[:NEEDED_FILES]
        if not files or not full_disk.rejects_write(root / FOLDER, NEEDED_FILES * FILE_BYTES):
            return False
        for file in files:
            file.unlink()
    except OSError:
        return False
    return True


def refill_if_space(root: pathlib.Path) -> None:
    """Complete the reserve if the disk has plenty of space. This function blocks."""
    with contextlib.suppress(OSError):
        missing = [path for number in range(FILES) if not (path := root / FOLDER / str(number)).exists()]
        if missing and _has_plenty_of_space(root):
            (root / FOLDER).mkdir(mode=0o700, exist_ok=True)
            for path in missing:
                with path.open("wb") as file:
                    os.posix_fallocate(file.fileno(), 0, FILE_BYTES)


def _has_plenty_of_space(root: pathlib.Path) -> bool:
    disk = os.statvfs(root)
    return disk.f_bavail * disk.f_frsize >= PLENTY_BYTES and (not disk.f_files or disk.f_favail >= PLENTY_INODES)
