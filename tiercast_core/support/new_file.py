"""Writes a new file for the user, such as a snapshot or an export, either completely or not at all."""

import contextlib
import errno
import os
import pathlib
from collections.abc import Iterator
from typing import BinaryIO

from tiercast import errors
from tiercast.common import redaction

PARTIAL = ".partial"
_DESCRIPTORS = pathlib.Path("/proc/self/fd")


@contextlib.contextmanager
def create(target: pathlib.Path) -> Iterator[BinaryIO]:
    """Create a file with mode 0600. The file is synced on success and deleted on error, so a partial file is
    never mistaken for a complete one.

    An existing file is never replaced. Raises `FileExistsError`, or `OSError` with the name of the file.
    """
    number = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(number, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException as problem:
        with contextlib.suppress(OSError):
            target.unlink()
        if isinstance(problem, OSError) and errors.lacking(problem) and problem.filename is None:
            problem.filename = str(target)
        raise


@contextlib.contextmanager
def create_export(target: pathlib.Path, hint_if_taken: str) -> Iterator[BinaryIO]:
    """Like `create`, but raises `InUseError` if the file exists, and `UsageError` if it cannot be written."""
    try:
        with create(target) as file:
            yield file
    except FileExistsError as problem:
        raise errors.InUseError(f"{target} already exists", hint=hint_if_taken) from problem
    except OSError as problem:
        if errors.lacking(problem):
            raise
        raise errors.UsageError(f"{target} cannot be written: {redaction.reason(problem)}") from problem


@contextlib.contextmanager
def create_atomically(target: pathlib.Path, suffix: str) -> Iterator[BinaryIO]:
    """Create a file that gets the name `target` only when it is complete and durable. Raises the errors of `create`.

    Until then the file has no name, so even a killed process leaves nothing behind. If the file system has no such
    files, the file has a visible name that ends in `suffix` and `PARTIAL`.
    """
    directory = os.open(target.absolute().parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if (number := _open_unnamed(directory)) is not None:
            with os.fdopen(number, "wb") as file:
                yield file
                file.flush()
                os.fsync(number)
                os.link(_DESCRIPTORS / str(number), target.name, dst_dir_fd=directory)
        else:
            partial = target.with_name(f"{target.name[:100]}.{suffix}{PARTIAL}")
            with create(partial) as file:
                yield file
            if os.path.lexists(target):
                partial.unlink()
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target))
            partial.rename(target)
        with contextlib.suppress(OSError):  # some network file systems cannot sync a directory
            os.fsync(directory)
    finally:
        os.close(directory)


def _open_unnamed(directory: int) -> int | None:
    if hasattr(os, "O_TMPFILE") and _DESCRIPTORS.is_dir():
        with contextlib.suppress(OSError):  # any other cause also stops the named file
            return os.open(".", os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600, dir_fd=directory)
    return None
