"""Gives one process exclusive use of a directory. The lock is advisory, and the kernel releases it when the process
exits for any reason.

Both a lock file and the directory itself are locked. The lock on the directory keeps systemd-tmpfiles from deleting
old files there (see "Age" in tmpfiles.d(5)).
"""

import contextlib
import fcntl
import os
import pathlib
import types
from typing import Self

from tiercast import errors

FILE = "lock"


class DirectoryLock:
    """A lock that is held from construction until `release` or until the process exits. Child processes do not
    inherit it.
    """

    def __init__(self, directory: str | pathlib.Path) -> None:
        """Acquire the lock. Raises `InUseError` with the id of the process that holds it."""
        path = pathlib.Path(directory) / FILE
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(self._descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
            os.close(self._descriptor)
            hint = "stop that process with `tiercast server stop`, or specify another directory with --dir"
            raise errors.InUseError(f"{directory} is in use by process {holder}", hint=hint) from None
        os.ftruncate(self._descriptor, 0)
        os.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0)
        self._shield = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        with contextlib.suppress(OSError):
            fcntl.flock(self._shield, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def release(self) -> None:
        """Release the lock. The lock file stays, because removing it would let two processes hold the lock."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            os.close(self._shield)
            self._descriptor = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        traceback: types.TracebackType | None,
    ) -> None:
        self.release()


def holder_pid(directory: str | pathlib.Path) -> int | None:
    """Return the id of the process that holds the directory's lock, or None if no process does. The function never
    takes the lock, because that could make a starting server fail.
    """
    try:
        recorded_pid = (pathlib.Path(directory) / FILE).read_text(encoding="ascii").strip()
        lock_lines = pathlib.Path("/proc/locks").read_text(encoding="ascii").splitlines()
    except OSError, ValueError:
        return None
    holders = (line.split()[4] for line in lock_lines if " FLOCK " in line and "->" not in line)
    is_held = recorded_pid in holders and _may_have_open(recorded_pid, pathlib.Path(directory) / FILE)
    return int(recorded_pid) if is_held else None


def _may_have_open(pid: str, file: pathlib.Path) -> bool:
    """Return False if a process is known not to have a file open. A copied lock file names the original's holder."""
    try:
        for descriptor in pathlib.Path("/proc", pid, "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                if descriptor.samefile(file):
                    return True
    except OSError:  # the process belongs to another user
        return True
    return False
