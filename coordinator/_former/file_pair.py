"""Keeps the released class `FilePair`, which replaces a small file. Tiercast itself must not import this module.

The file's previous version is kept as a second file. Each write overwrites that second file and then swaps the two
files.

Invariants:

- A write is as durable as one by `disk.DirectoryDisk.write`.
- The previous version is never overwritten if other users can access it, or if its directory has been moved.
"""

import contextlib
import ctypes
import os
import pathlib
import stat
import weakref

from coordinator.host.in_place_file import write_all

_MODE = stat.S_IFREG | stat.S_IRUSR | stat.S_IWUSR
_FLAGS = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_RENAMEAT2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
_RENAME_EXCHANGE = 2


class FilePair:
    """A file and its previous version, in the same directory."""

    def __init__(self, directory: int, path: pathlib.Path, former: str) -> None:
        """Open the file at `path` and its previous version `former` in the open `directory`. Raises `OSError` if
        either is missing.
        """
        self._former_name, self._name, self._former_path = former, path.name, str(path.with_name(former))
        opened: list[int] = []
        self.close = weakref.finalize(self, _close, opened)
        """Release the descriptors; a second call has no effect."""
        opened.append(os.dup(directory))
        opened.append(os.open(former, _FLAGS, dir_fd=directory))
        opened.append(os.open(path.name, _FLAGS, dir_fd=directory))
        self._directory, self._former, self._newest = opened
        self._files = {file: _device_and_inode(os.fstat(file)) for file in opened[1:]}

    def write(self, data: bytes) -> bool:
        """Replace the file durably. Return False, leaving the file unchanged, if the two versions cannot be
        swapped. Raises `OSError` on failure.
        """
        size = self._reusable_previous_size()
        if size is None:
            return False
        write_all(self._former, data)
        if size > len(data):
            os.ftruncate(self._former, len(data))
        os.fdatasync(self._former)
        if not swap_file_names(self._directory, self._former_name, self._name):
            return False
        self._former, self._newest = self._newest, self._former
        os.fsync(self._directory)
        return True

    def discard_previous(self) -> None:
        """Delete the file's previous version after a failed write, to free its disk space, and close the
        descriptors.
        """
        with contextlib.suppress(OSError):
            os.unlink(self._former_name, dir_fd=self._directory)
        self.close()

    def _reusable_previous_size(self) -> int | None:
        """Return the size of the file's previous version, or None if that version must not be overwritten.
        Overwriting is not allowed if the previous version has been replaced, is read-only or is accessible to other
        users.
        """
        try:
            status = os.lstat(self._former_path)
        except (FileNotFoundError, NotADirectoryError):
            return None
        is_same = _device_and_inode(status) == self._files[self._former]
        is_private = (status.st_mode, status.st_nlink, status.st_uid) == (_MODE, 1, os.geteuid())
        return status.st_size if is_same and is_private and os.access(self._former_path, os.W_OK) else None


def _device_and_inode(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _close(descriptors: list[int]) -> None:
    while descriptors:
        os.close(descriptors.pop())


def swap_file_names(directory: int, one: str, other: str) -> bool:
    """Swap the names of two files atomically. Return False if either file is missing or the file system does not
    support the swap.
    """
    arguments = (directory, os.fsencode(one), directory, os.fsencode(other))
    return _RENAMEAT2 is not None and _RENAMEAT2(*arguments, _RENAME_EXCHANGE) == 0
