"""Lets clients that have no context find a running `tiercast dev`.

Each development server keeps a locked file with its connection settings beside the contexts file. The kernel releases
the lock when the server dies, so a file without a lock is stale. A file counts only if it is private to this user.
"""

import contextlib
import os
import pathlib
import stat
import tempfile
import time
from collections.abc import Iterator

import msgspec

from tiercast.connection import contexts

try:
    import fcntl
except ImportError:  # on Windows, where no server runs
    _HAS_LOCKS = False
else:
    _HAS_LOCKS = True

_INFIX = ".dev-"
_FILE_BYTES = 64 * 1024  # a file has about 1 KiB


def find(contexts_file: pathlib.Path) -> contexts.Context | None:
    """Return the settings of the development server that has been running longest, or None. A server that only runs
    for one command comes after the others.
    """
    for file in _files(contexts_file) if _HAS_LOCKS else ():
        with contextlib.suppress(OSError, ValueError):
            if content := _read_if_locked(file):
                return msgspec.json.decode(content, type=contexts.Context)
    return None


@contextlib.contextmanager
def announce(contexts_file: pathlib.Path, system: contexts.Context, *, runs_command: bool) -> Iterator[None]:
    """Let `find` return a server until the context ends, and remove stale files. Raises `OSError` on failure."""
    for file in _files(contexts_file):
        with contextlib.suppress(OSError):
            if _read_if_locked(file) is None:
                file.unlink()
    folder = contexts_file.parent
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = folder / f"{contexts_file.name}{_INFIX}{runs_command:d}-{time.monotonic_ns():020d}"
    descriptor, unfinished = tempfile.mkstemp(dir=folder)
    with os.fdopen(descriptor, "wb") as stream:
        try:
            fcntl.flock(stream, fcntl.LOCK_EX)
            stream.write(msgspec.json.encode(system))
            stream.flush()
            pathlib.Path(unfinished).rename(file)
            yield
        finally:
            pathlib.Path(unfinished).unlink(missing_ok=True)
            file.unlink(missing_ok=True)


def _files(contexts_file: pathlib.Path) -> list[pathlib.Path]:
    try:
        return sorted(one for one in contexts_file.parent.iterdir() if one.name.startswith(contexts_file.name + _INFIX))
    except OSError:
        return []


def _read_if_locked(file: pathlib.Path) -> bytes | None:
    """Return a file's content, or None if the file is stale. Raises `OSError` unless it is a private, regular file."""
    with os.fdopen(os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as stream:
        status = os.fstat(stream.fileno())
        if not stat.S_ISREG(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
            raise PermissionError(f"{file} is not private to this user")
        try:
            fcntl.flock(stream, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return stream.read(_FILE_BYTES)
    return None
