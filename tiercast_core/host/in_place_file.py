"""Overwrites parts of an existing file. Implements `effects.InPlaceFile`.

Invariant: `is_current` is false if other users can access the file, if the file has a second name, or if its path now
leads elsewhere.
"""

import os
import stat
import weakref

_MODE = stat.S_IFREG | stat.S_IRUSR | stat.S_IWUSR
_FLAGS = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class InPlaceFile:
    """A file that stays open for as long as this object exists."""

    def __init__(self, directory: int, name: str, path: str) -> None:
        """Open the file `name` in the open `directory`. `path` is the file's full path. Raises `OSError` on failure."""
        self._descriptor = os.open(name, _FLAGS, dir_fd=directory)
        weakref.finalize(self, os.close, self._descriptor)
        status = os.fstat(self._descriptor)
        self._path = path
        self._expected = (status.st_dev, status.st_ino, status.st_size, _MODE, 1, os.geteuid())

    def is_current(self) -> bool:
        """Return whether the path still leads to this file, and the file is private, writable and of the same size."""
        try:
            status = os.lstat(self._path)
        except FileNotFoundError, NotADirectoryError:
            return False
        actual = (status.st_dev, status.st_ino, status.st_size, status.st_mode, status.st_nlink, status.st_uid)
        return actual == self._expected and os.access(self._path, os.W_OK)  # the path may be mounted read-only now

    def write(self, offset: int, data: bytes) -> None:
        write_all(self._descriptor, data, offset)

    def sync(self) -> None:
        os.fdatasync(self._descriptor)


def write_all(descriptor: int, data: bytes, offset: int = 0) -> None:
    """Write all of the data to an open file, by default at its beginning."""
    remaining = memoryview(data)
    while remaining:
        written = os.pwrite(descriptor, remaining, offset)
        offset, remaining = offset + written, remaining[written:]
